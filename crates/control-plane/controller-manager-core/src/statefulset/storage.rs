//! The PVCs of a StatefulSet: their creation, and the owner references that implement the retention policy.
//!
//! Only references to the set and to the claim's own pod are ever changed. A claim that refers to an earlier set or pod
//! of the same name is left to the garbage collector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::apps::StatefulSet;
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};

use super::{Pass, pod};
use crate::meta::{alive, controller_ref, reference};
use crate::plan::{Action, Event, Tail, Tolerate};

/// Names of the claims that pods of the set may use; what the caller looks up for the view.
pub fn claim_names(set: &StatefulSet, pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let spec = set.spec();
    let start = spec.ordinals().start();
    let wanted = start..start.saturating_add(spec.replicas().unwrap_or(1));
    let present = pods.iter().filter_map(|pod| pod::ordinal(set, pod));
    let templates = spec.volume_claim_templates();
    wanted
        .chain(present)
        .flat_map(|ordinal| templates.iter().map(move |template| pod::claim_name(set, template, ordinal)))
        .collect()
}

/// Whether a claim has the name of one of the set's claims.
pub fn uses_claim(set: &StatefulSet, claim: &str) -> bool {
    claim_ordinal(set, claim).is_some()
}

fn claim_ordinal(set: &StatefulSet, claim: &str) -> Option<i64> {
    let ordinal = claim.rsplit_once('-')?.1.parse::<i32>().ok()?.into();
    let mut templates = pod::claim_templates(set).iter();
    templates.any(|template| pod::claim_name(set, template, ordinal) == claim).then_some(ordinal)
}

/// Whether PVCs are deleted with the set, and with their pod on scale-down.
fn retention(set: &StatefulSet) -> (bool, bool) {
    let policy = set.spec().persistent_volume_claim_retention_policy();
    (policy.when_deleted() == "Delete", policy.when_scaled() == "Delete")
}

/// Whether the reference has the object's kind and name, whatever its UID.
fn names<K: BuiltInKind>(owner: &OwnerReference, object: &K) -> bool {
    owner.api_version() == K::GROUP_VERSION && owner.kind() == K::KIND_NAME && owner.name() == object.name()
}

/// Whether the claim refers to an earlier object of the same name.
fn has_stale_owner<K: BuiltInKind>(claim: &PersistentVolumeClaim, object: &K) -> bool {
    claim.owners().iter().any(|owner| names(owner, object) && owner.uid() != object.uid())
}

/// Whether something else decides when the claim is deleted, although the policy asks the set to.
fn has_conflict(set: &StatefulSet, pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let foreign = claim.controller().is_some_and(|owner| !names(owner, set) && !names(owner, pod));
    retention(set) != (false, false)
        && (foreign || has_stale_owner(claim, set) || has_stale_owner(claim, pod))
}

/// The claim with the owners that the retention policy asks for, or `None` if it needs no change.
pub(super) fn owned_claim(
    set: &StatefulSet,
    pod: &Pod,
    condemned: bool,
    claim: &PersistentVolumeClaim,
) -> Option<PersistentVolumeClaim> {
    if has_stale_owner(claim, set) || has_stale_owner(claim, pod) {
        return None;
    }
    let wanted = match retention(set) {
        _ if has_conflict(set, pod, claim) => None,
        (_, true) if condemned => Some(controller_ref(pod)),
        (true, _) => Some(controller_ref(set)),
        _ => None,
    };
    let (own, mut owners): (Vec<_>, Vec<_>) =
        claim.owners().iter().cloned().partition(|owner| names(owner, set) || names(owner, pod));
    let role = |owner: &OwnerReference| (owner.uid().to_owned(), owner.controller());
    if own.iter().map(role).eq(wanted.iter().map(role)) {
        return None;
    }
    owners.extend(wanted);
    let mut copy = claim.clone();
    copy.metadata_mut().set_or_omit(ObjectMeta::OWNER_REFERENCES, owners);
    Some(copy)
}

impl Pass<'_> {
    /// The claims of a pod that exist.
    fn claims_of(&self, pod: &Pod) -> Vec<&PersistentVolumeClaim> {
        let Some(ordinal) = pod::ordinal(self.set, pod) else { return Vec::new() };
        let names =
            pod::claim_templates(self.set).iter().map(|claim| pod::claim_name(self.set, claim, ordinal));
        names.filter_map(|name| self.claims.get(&name)).map(Arc::as_ref).collect()
    }

    /// Whether a claim of a pod that is about to be created still belongs to its scaled-down predecessor.
    pub(super) fn has_stale_claim(&self, pod: &Pod) -> bool {
        retention(self.set).1 && self.claims_of(pod).into_iter().any(|claim| has_stale_owner(claim, pod))
    }

    /// The name of a claim of the pod that is being deleted.
    pub(super) fn deleting_claim(&self, pod: &Pod) -> Option<&str> {
        self.claims_of(pod).into_iter().find(|claim| claim.deleting()).map(ApiObject::name)
    }

    /// Creations of the pod's missing claims.
    pub(super) fn create_claims(&self, pod: &Pod, ordinal: i64) -> Vec<Action> {
        let missing = pod::claims(self.set, ordinal)
            .into_iter()
            .filter(|claim| !self.claims.contains_key(claim.name()));
        let create = |claim: PersistentVolumeClaim| {
            let claim = owned_claim(self.set, pod, false, &claim).unwrap_or(claim);
            let (name, place) =
                (claim.name(), format!("Pod {} in StatefulSet {}", pod.name(), self.set.name()));
            let verb = super::event_verb("Create");
            let (ok, failed) = (
                format!("{verb} Claim {name} {place} success"),
                format!("{verb} Claim {name} for {place} failed error: "),
            );
            Action::create(&claim)
                .ok_event(Event::normal(reference(self.set), "SuccessfulCreate", ok))
                .err_event(Event::warning(reference(self.set), "FailedCreate", failed).tail(Tail::Error))
                .tolerating(Tolerate { already_exists: true, ..Tolerate::default() })
        };
        missing.map(create).collect()
    }

    /// Updates of the pod's claims whose owners do not match the retention policy.
    pub(super) fn repair_claims(&self, pod: &Pod, condemned: bool) -> Vec<Action> {
        let repaired =
            self.claims_of(pod).into_iter().filter_map(|claim| owned_claim(self.set, pod, condemned, claim));
        repaired.map(|claim| self.update_claim(pod, &claim)).collect()
    }

    /// Updates of the claims that would be deleted with an owner although the policy retains them.
    pub(super) fn release_claims(&self) -> Vec<Action> {
        let owned: Vec<_> = self.claims.values().filter(|claim| !claim.owners().is_empty()).collect();
        if owned.is_empty() {
            return Vec::new();
        }
        let wanted = self.replicas.iter().flatten().map(|pod| (pod.name(), (Arc::as_ref(pod), false)));
        let condemned = self.condemned.iter().map(|pod| (pod.name(), (Arc::as_ref(pod), true)));
        let pods: BTreeMap<&str, (&Pod, bool)> = wanted.chain(condemned).collect();
        owned.into_iter().filter_map(|claim| self.release_claim(claim, &pods)).collect()
    }

    /// `pods` has each pod by name, and whether it is condemned.
    fn release_claim(
        &self,
        claim: &PersistentVolumeClaim,
        pods: &BTreeMap<&str, (&Pod, bool)>,
    ) -> Option<Action> {
        let (with_set, with_pod) = retention(self.set);
        if with_set && claim.owners().iter().all(|owner| names(owner, self.set)) {
            return None;
        }
        let name = format!("{}-{}", self.set.name(), claim_ordinal(self.set, claim.name())?);
        let absent = Pod::named(self.set.namespace(), &name);
        let present = pods.get(name.as_str()).copied();
        let (pod, condemned) = present.unwrap_or((&absent, false));
        let is_obsolete = |owner: &OwnerReference| {
            (names(owner, self.set) && !with_set) || (names(owner, pod) && !(with_pod && condemned))
        };
        if !claim.owners().iter().any(is_obsolete) {
            return None;
        }
        let mut update = self.update_claim(pod, &owned_claim(self.set, pod, condemned, claim)?);
        update.on_ok.extend(present.map(|_| self.succeeded("Update", "SuccessfulUpdate", pod)));
        Some(update)
    }

    fn update_claim(&self, pod: &Pod, claim: &PersistentVolumeClaim) -> Action {
        let cause = format!("could not update claim {} for delete policy ownerRefs: ", claim.name());
        // If the cache is stale and the set is being deleted with orphaning, it must not adopt its PVCs again and have
        // them deleted with it.
        Action::update(claim).guarded(alive(self.set)).err_event(self.failed(
            "Update",
            "FailedUpdate",
            pod,
            &cause,
        ))
    }

    /// Warnings about the pod's claims for which the retention policy is ignored.
    pub(super) fn conflicts(&self, pod: &Pod) -> Vec<Event> {
        let warn = |claim: &PersistentVolumeClaim| {
            let text = format!(
                "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the \
                 retention policy is ignored for this claim",
                claim.name()
            );
            Event::warning(reference(self.set), "ConflictingController", text)
        };
        self.claims_of(pod).into_iter().filter(|claim| has_conflict(self.set, pod, claim)).map(warn).collect()
    }
}
