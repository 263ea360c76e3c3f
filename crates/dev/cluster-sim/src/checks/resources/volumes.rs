//! PersistentVolumes and their claims: bindings fit and last, and no data is given up while it is in use.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase as ClaimPhase,
    PersistentVolumePhase as VolumePhase, PersistentVolumeReclaimPolicy as Policy, Pod,
};
use isopod_api::view::storage::StorageClass;
use isopod_rules::classes::class_of;
use isopod_rules::labels;
use isopod_rules::pod::is_terminal;
use isopod_rules::volumes::{PROVISIONED_BY, SELECTED_NODE, claim_name, waits_for_pod};

use super::knowledge::Changes;
use super::predicates::{accepts, drops_finalizer, is_active, is_by_user, places};
use crate::checks::{Check, Verdict, require};
use crate::nodes::{CLASS_IMMEDIATE, CLASS_ZONAL};
use crate::world::{Occurrence, World, Write, describe};

const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

#[derive(Default)]
pub(super) struct Volumes {
    /// When a pod got its node.
    placed: Changes,
    /// When the deletion of a claim began.
    deleted: Changes,
    /// When the class or size of a claim changed.
    respecified: Changes,
    /// By name, when a user changed or removed a volume.
    edited: Changes,
}

impl Check for Volumes {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((old, Some(pod))) = write.of::<Pod>() {
            self.placed.note(pod.uid(), places(old, pod), world);
        } else if let Some((Some(old), new)) = write.of::<PersistentVolumeClaim>() {
            return self.claim_changed(old, new, write, world);
        } else if let Some((Some(old), new)) = write.of::<PersistentVolume>() {
            self.edited.note(old.name(), is_by_user(write), world);
            if !is_by_user(write) {
                return self.volume_changed(old, new, write, world);
            }
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        world.objects.all().try_for_each(|claim| claim_settled(claim, world))?;
        world.objects.all().try_for_each(|volume| volume_settled(volume, world))?;
        let pods = world.objects.all::<Pod>().filter(|pod| is_active(pod));
        pods.filter(|pod| accepts(pod.namespace(), "persistentvolumeclaims", world)).try_for_each(|pod| {
            let ephemeral = pod.spec().volumes().iter().filter(|volume| volume.ephemeral().is_set());
            ephemeral.filter_map(|volume| claim_name(pod.name(), volume)).try_for_each(|name| {
                let claim = world.objects.get::<PersistentVolumeClaim>(pod.namespace(), &name);
                require(claim.is_some(), "ephemeral-claim-exists", || {
                    format!("{} lacks {name}", describe(pod.json()))
                })
            })
        })
    }
}

impl Volumes {
    fn claim_changed(
        &mut self,
        old: &PersistentVolumeClaim,
        new: Option<&PersistentVolumeClaim>,
        write: &Write,
        world: &World,
    ) -> Verdict {
        let name = || describe(old.json());
        self.deleted.note(old.uid(), write.starts_deletion(), world);
        if drops_finalizer(write, CLAIM_PROTECTION) && !is_by_user(write) {
            // The controller lists pods after the deletion began, and not from a cache. A binding can only race with that.
            let seen = self.deleted.last(old.uid(), world).max(world.horizon());
            let user =
                users(old, world).find(|pod| !is_terminal(pod) && self.placed.last(pod.uid(), world) < seen);
            require(user.is_none(), "claim-outlives-its-pods", || {
                format!("{} is used by {}", name(), user.unwrap_or_default().name())
            })?;
        }
        let Some(new) = new else { return Ok(()) };
        let is_respecified =
            class_of(old) != class_of(new) || old.spec().resources() != new.spec().resources();
        self.respecified.note(new.uid(), is_respecified, world);
        let [before, after] = [old, new].map(|claim| claim.spec().volume_name());
        require(before.is_empty() || before == after, "claim-keeps-its-volume", name)?;
        let becomes = |phase| old.status().phase() != phase && new.status().phase() == phase;
        // The volume that a user has deleted before it was Bound is not protected.
        let volume =
            world.objects.get::<PersistentVolume>("", after).filter(|_| self.edited.is_known(after, world));
        let holder = volume.map(|volume| volume.spec().claim_ref());
        let is_misbound =
            becomes(ClaimPhase::Bound) && holder.is_some_and(|holder| holder.uid() != new.uid());
        require(!is_misbound, "one-claim-per-volume", || {
            format!("{} is Bound to {after} of {holder:?}", name())
        })
    }

    fn volume_changed(
        &self,
        old: &PersistentVolume,
        new: Option<&PersistentVolume>,
        write: &Write,
        world: &World,
    ) -> Verdict {
        let reclaims = write.starts_deletion() && old.metadata().owner_references().is_empty();
        let is_retained = old.spec().persistent_volume_reclaim_policy() == Policy::Retain;
        require(
            !(reclaims && is_retained && self.edited.is_known(old.name(), world)),
            "retained-volume-stays",
            || describe(old.json()),
        )?;
        if let Some(claim) = claim_of(old, world) {
            let detail = || format!("{} belongs to {}", old.name(), describe(claim.json()));
            let named = claim.spec().volume_name();
            if named.is_empty() || named == old.name() {
                let unprotects =
                    drops_finalizer(write, VOLUME_PROTECTION) && old.status().phase() == VolumePhase::Bound;
                let releases = !is_released(old) && new.is_some_and(is_released);
                require(!reclaims && !unprotects && !releases, "volume-outlives-its-claim", detail)?;
            }
            let is_kept = new.is_none_or(|new| new.spec().claim_ref().uid() == claim.uid());
            require(is_kept || named != old.name(), "volume-keeps-its-claim", detail)?;
        }
        let chosen = new.filter(|_| !old.spec().claim_ref().is_set()).and_then(|new| claim_of(new, world));
        let Some(claim) = chosen.filter(|claim| self.respecified.is_known(claim.uid(), world)) else {
            return Ok(());
        };
        // A volume that has lost its claimRef goes back to the claim that is bound to it, whose data it holds.
        let was_bound = claim.metadata().annotations().contains_key("pv.kubernetes.io/bind-completed");
        if was_bound && claim.spec().volume_name() == old.name() {
            return Ok(());
        }
        // A claim that names its volume is bound regardless of its selector.
        let is_selected = claim.spec().volume_name() == old.name() || selects(claim, old);
        require(fits(old, claim) && is_selected, "volume-fits-claim", || {
            format!("{} is bound to {}", old.name(), describe(claim.json()))
        })
    }
}

fn claim_settled(claim: &PersistentVolumeClaim, world: &World) -> Verdict {
    let (meta, phase) = (claim.metadata(), claim.status().phase());
    let state =
        || format!("{} is {phase}, with the volume {:?}", describe(claim.json()), claim.spec().volume_name());
    if meta.is_deleting() {
        let is_held = meta.finalizers().contains(CLAIM_PROTECTION);
        return require(
            !is_held || users(claim, world).next().is_some(),
            "unused-claim-is-unprotected",
            state,
        );
    }
    let volume = world.objects.get::<PersistentVolume>("", claim.spec().volume_name());
    let is_bound = volume.is_some_and(|volume| volume.spec().claim_ref().uid() == claim.uid());
    require(is_bound == (phase == ClaimPhase::Bound), "claim-phase-is-true", state)?;
    if let Some(volume) = volume.filter(|_| is_bound) {
        let (has, shown) = (volume.spec(), claim.status());
        let is_shown = has.access_modes().as_slice() == shown.access_modes().as_slice()
            && has.capacity().entry("storage").get() == shown.capacity().entry("storage").get();
        require(is_shown, "claim-describes-its-volume", state)?;
    }
    require(is_bound || !can_bind(claim, world), "claim-binds", state)
}

fn can_bind(claim: &PersistentVolumeClaim, world: &World) -> bool {
    let (spec, objects) = (claim.spec(), &world.objects);
    let class = objects.get::<StorageClass>("", class_of(claim).unwrap_or_default());
    let waits = class.is_some_and(waits_for_pod);
    let is_candidate = |volume: &PersistentVolume| {
        let holder = volume.spec().claim_ref();
        let is_reserved = (holder.namespace(), holder.name()) == (claim.namespace(), claim.name())
            && ["", claim.uid()].contains(&holder.uid());
        match spec.volume_name() {
            "" => is_reserved || (!holder.is_set() && !waits && selects(claim, volume)),
            name => name == volume.name() && (is_reserved || !holder.is_set()),
        }
    };
    let mut volumes = objects.all::<PersistentVolume>().filter(|volume| !volume.metadata().is_deleting());
    let selected =
        claim.metadata().annotations().get(SELECTED_NODE).and_then(|name| objects.get::<Node>("", name));
    let is_plain = spec.volume_name().is_empty() && !spec.selector().is_set() && !spec.data_source().is_set();
    volumes.any(|volume| is_candidate(volume) && fits(volume, claim))
        || (is_plain
            && class.is_some_and(|class| is_simulated(class.name()))
            && (!waits || selected.is_some()))
}

fn volume_settled(volume: &PersistentVolume, world: &World) -> Verdict {
    let (meta, spec, phase) = (volume.metadata(), volume.spec(), volume.status().phase());
    let state =
        || format!("{} is {phase}, with the claim {:?}", describe(volume.json()), spec.claim_ref().name());
    let is_dynamic = meta.annotations().contains_key(PROVISIONED_BY) && is_of_driver(volume);
    let is_disposable = is_dynamic && spec.persistent_volume_reclaim_policy() == Policy::Delete;
    let is_true = match claim_of(volume, world).map(|claim| claim.spec().volume_name()) {
        None if spec.claim_ref().uid().is_empty() => phase == VolumePhase::Available,
        None => is_released(volume),
        // The claim is to blame for an unfinished binding.
        Some("") => true,
        Some(name) if name == volume.name() => phase == VolumePhase::Bound,
        Some(_) => return require(is_released(volume), "one-volume-per-claim", state),
    };
    require(is_true, "volume-phase-is-true", state)?;
    require(
        !(is_disposable && is_released(volume)) || meta.is_deleting(),
        "released-volume-is-deleted",
        state,
    )?;
    let is_held = meta.is_deleting() && meta.finalizers().contains(VOLUME_PROTECTION);
    require(!is_held || phase == VolumePhase::Bound, "unbound-volume-is-unprotected", state)
}

/// The names of a pod's claims.
pub(super) fn claim_names(pod: &Pod) -> impl Iterator<Item = String> {
    pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.name(), volume))
}

/// Whether the simulated driver attaches and deletes a volume.
pub(super) fn is_of_driver(volume: &PersistentVolume) -> bool {
    volume.spec().csi().is_set() && is_simulated(volume.spec().storage_class_name())
}

fn is_simulated(class: &str) -> bool {
    [CLASS_IMMEDIATE, CLASS_ZONAL].contains(&class)
}

/// The scheduled pods that keep a claim. A pod that only waits for finalizers does not keep its ephemeral claims, since
/// it may be waiting for them.
fn users<'w>(claim: &'w PersistentVolumeClaim, world: &'w World) -> impl Iterator<Item = &'w Pod> {
    let near = world.objects.all::<Pod>().filter(|pod| pod.namespace() == claim.namespace());
    near.filter(|pod| !pod.spec().node_name().is_empty()).filter(|pod| {
        let owns = claim.controller_uid() == Some(pod.uid())
            && pod.metadata().deletion_grace_period_seconds() != Some(0);
        let mut volumes = pod.spec().volumes().iter().filter(|volume| owns || !volume.ephemeral().is_set());
        volumes.any(|volume| claim_name(pod.name(), volume).is_some_and(|name| name == claim.name()))
    })
}

fn claim_of<'w>(volume: &PersistentVolume, world: &'w World) -> Option<&'w PersistentVolumeClaim> {
    let holder = volume.spec().claim_ref();
    let claim = world.objects.get::<PersistentVolumeClaim>(holder.namespace(), holder.name());
    claim.filter(|claim| claim.uid() == holder.uid())
}

fn is_released(volume: &PersistentVolume) -> bool {
    matches!(volume.status().phase().get(), Some(VolumePhase::Released | VolumePhase::Failed))
}

fn fits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let (has, wants) = (volume.spec(), claim.spec());
    has.storage_class_name() == class_of(claim).unwrap_or_default()
        && has.capacity().entry("storage").get() >= wants.resources().requests().entry("storage").get()
        && has.volume_mode() == wants.volume_mode()
        && has.volume_attributes_class_name() == wants.volume_attributes_class_name()
        && wants.access_modes().iter().all(|mode| has.access_modes().as_slice().contains(mode))
}

fn selects(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    labels::matches(claim.spec().selector(), volume.metadata().labels())
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{Builder, claim, named, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    fn volume(size: &str) -> Builder {
        named("v")
            .spec(json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}}))
            .phase("Available")
    }

    fn bound(size: &str) -> Builder {
        volume(size).spec(json!({"claimRef": {"namespace": "d", "name": "c", "uid": "c"}}))
    }

    #[test]
    fn a_volume_must_fit_and_stay() {
        let (mut scene, binder) = (Scene::new(Volumes::default()), controller("persistent-volume-binder"));
        scene.put("PersistentVolumeClaim", claim("c"));
        scene.put("PersistentVolume", volume("1Mi"));
        assert_eq!(scene.settled(), "");
        assert_eq!(scene.write(binder.clone(), "PersistentVolume", bound("1Mi")), "volume-fits-claim");
        scene.put("PersistentVolume", volume("1Gi"));
        assert_eq!(scene.settled(), "claim-binds");
        assert_eq!(scene.write(binder.clone(), "PersistentVolume", bound("1Gi")), "");
        assert_eq!(
            scene.write(binder, "PersistentVolume", bound("1Gi").phase("Released")),
            "volume-outlives-its-claim"
        );
    }

    #[test]
    fn a_claim_stays_while_a_pod_uses_it() {
        let mut scene = Scene::new(Volumes::default());
        scene.put("PersistentVolumeClaim", claim("c").metadata(json!({"finalizers": [CLAIM_PROTECTION]})));
        scene.put(
            "Pod",
            pod("a").on("n0").spec(json!({"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]})),
        );
        scene.wait();
        let verdict = scene.remove(controller("pvc-protection-controller"), "PersistentVolumeClaim", "c");
        assert_eq!(verdict, "claim-outlives-its-pods");
    }
}
