//! A StatefulSet's PVCs are owned and deleted only as its retention policy asks.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::StatefulSet;
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_api::view::meta::OwnerReference;

use super::rules::Rules;
use super::sight::{Sight, insist};
use super::statefulset::ordinals;
use super::terms::{owns, split_ordinal};
use crate::checks::Verdict;
use crate::world::{World, Write};

const RULE: &str = "statefulset-claim-retention";

#[derive(Default)]
pub(super) struct Retention;

impl Rules for Retention {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let Some((old, _)) = write.of::<PersistentVolumeClaim>() else { return Ok(()) };
        let sight = Sight::new(write, world).forgetful();
        let owners = write.object().metadata().owner_references();
        if write.is_by("statefulset-controller") {
            insist(write, !write.starts_deletion(), RULE, || {
                "only the garbage collector deletes claims".into()
            })?;
            let had = |owner: &OwnerReference| {
                old.is_some_and(|old| old.meta().owner_references().iter().any(|it| it.uid() == owner.uid()))
            };
            for owner in owners.iter().filter(|owner| !had(owner)) {
                insist(write, may_own(sight, owner), RULE, || format!("{} must not own it", owner.name()))?;
            }
        } else if write.is_by("generic-garbage-collector") && write.starts_deletion() {
            let claim = write.object().metadata().name();
            for owner in owners.iter().filter(|owner| owner.kind() == "Pod") {
                insist(write, !is_retained(sight, claim, owner), RULE, || {
                    format!("the StatefulSet left {} as its owner", owner.name())
                })?;
            }
        }
        Ok(())
    }
}

/// Whether the claims of an ordinal are to be deleted with its pod.
fn is_scaled_away(set: &StatefulSet, ordinal: i64) -> bool {
    let policy = set.spec().persistent_volume_claim_retention_policy();
    policy.when_scaled() == "Delete" && !ordinals(set).contains(&ordinal)
}

fn may_own(sight: Sight<'_>, owner: &OwnerReference) -> bool {
    match (owner.kind(), split_ordinal(owner.name())) {
        ("StatefulSet", _) => sight.named(owner.name()).ever(|set: &StatefulSet| {
            set.spec().persistent_volume_claim_retention_policy().when_deleted() == "Delete"
        }),
        ("Pod", Some((set, ordinal))) => sight.named(set).ever(|set| is_scaled_away(set, ordinal)),
        _ => true,
    }
}

/// Whether a set has wanted to keep the claim of one of its pods for long enough to take it back from that pod.
fn is_retained(sight: Sight<'_>, claim: &str, owner: &OwnerReference) -> bool {
    let Some((name, ordinal)) = split_ordinal(owner.name()) else { return false };
    let pod = sight.named::<Pod>(owner.name());
    sight.named(name).always(|set: &StatefulSet| {
        let mut templates = set.spec().volume_claim_templates().iter();
        templates.any(|template| format!("{}-{}", template.name(), owner.name()) == claim)
            && !set.meta().is_deleting()
            && !is_scaled_away(set, ordinal)
            && pod.ever(|pod| pod.uid() == owner.uid())
            && !pod.ever(|pod| pod.uid() == owner.uid() && !owns(set, pod))
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, object, owned, pod, workload};
    use super::*;

    #[test]
    fn only_a_scaled_away_pod_takes_its_claim_with_it() {
        for (replicas, expected) in [(0, "ok"), (1, RULE)] {
            let spec = json!({
                "replicas": replicas,
                "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            });
            let set = workload("StatefulSet", "a", spec);
            let first = owned(&set, pod("a-0", json!({})));
            let claim = owned(&first, object("PersistentVolumeClaim", "data-a-0", json!({})));
            let mut trial = Trial::of::<Retention>(&[&set, &first]);
            assert_eq!(trial.by("statefulset-controller").put(&claim), expected);
            assert_eq!(trial.by("generic-garbage-collector").remove(&claim), expected);
        }
    }
}
