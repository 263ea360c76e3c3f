//! The order in which a StatefulSet creates, updates and deletes pods, and the revisions that they get.

use std::ops::Range;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{
    ControllerRevision, PodManagementPolicyType, StatefulSet, StatefulSetUpdateStrategyType,
};
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_rules::pod::is_terminal;

use super::rules::Rules;
use super::sight::{Objection, Sight, Versions, count, demand, insist};
use super::terms::{is_instance, owns, revision_of, rounded_up, serves, split_ordinal};
use crate::checks::Verdict;
use crate::world::{World, Write};

#[derive(Default)]
pub(super) struct Order;

impl Rules for Order {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if !write.is_by("statefulset-controller") {
            return Ok(());
        }
        let sight = Sight::new(write, world);
        if let Some((Some(old), Some(new))) = write.of::<StatefulSet>() {
            return completion(write, sight, old, new);
        }
        let Some((old, _)) = write.of::<Pod>() else { return Ok(()) };
        let pod = Pod::of(write.object());
        let ordinal = split_ordinal(pod.name()).map_or(-1, |(_, ordinal)| ordinal);
        if old.is_none() {
            sight.justify(|set| Step { sight, set, pod, ordinal }.creation())
        } else if write.starts_deletion() && !sight.subject().ever(is_terminal) {
            sight.justify(|set| Step { sight, set, pod, ordinal }.deletion())
        } else {
            Ok(())
        }
    }
}

/// The ordinals that should have a pod.
pub(super) fn ordinals(set: &StatefulSet) -> Range<i64> {
    let start = set.spec().ordinals().start();
    start..start + set.spec().replicas().unwrap_or(1)
}

/// Whether a set certainly has a revision. A user can delete one, and with it the memory of its template.
fn has_revision(sight: Sight<'_>, set: &StatefulSet, name: &str) -> bool {
    sight.forgetful().named(name).always(|it: &ControllerRevision| it.controller_uid() == Some(set.uid()))
}

/// The current revision advances only when no pod is left of it, or the partition would be lost, and all are available.
/// A missing pod is not available.
fn completion(write: &Write, sight: Sight<'_>, old: &StatefulSet, new: &StatefulSet) -> Verdict {
    let (was, is) = (old.status().current_revision(), new.status().current_revision());
    if was == is || !has_revision(sight, new, was) {
        return Ok(());
    }
    let strategy = new.spec().update_strategy();
    let is_partitioned = strategy.type_() != StatefulSetUpdateStrategyType::OnDelete
        && strategy.rolling_update().partition().unwrap_or(0) > 0;
    insist(write, !is_partitioned || !ordinals(new).is_empty(), "statefulset-completes-early", || {
        format!("it has no replicas, and its partition keeps the revision {was}")
    })?;
    let pods = sight.forgetful().all::<Pod>();
    let down = pods.fewest(|pod| owns(new, pod) && !serves(pod, new.spec().min_ready_seconds(), sight.now()));
    insist(write, down == 0, "statefulset-completes-early", || format!("{down} pods are unavailable"))?;
    let missing = count(ordinals(new)) - pods.most(|pod| owns(new, pod));
    insist(write, missing <= 0, "statefulset-completes-early", || format!("{missing} pods are missing"))?;
    let left = pods.fewest(|pod| owns(new, pod) && revision_of(pod) == was);
    insist(write, left == 0, "statefulset-completes-early", || format!("{left} pods have the revision {was}"))
}

/// The creation or deletion of a pod, under one version of its set.
struct Step<'w> {
    sight: Sight<'w>,
    set: &'w StatefulSet,
    pod: &'w Pod,
    ordinal: i64,
}

impl<'w> Step<'w> {
    fn pod_at(&self, ordinal: i64) -> Versions<'w, Pod> {
        self.sight.named(&format!("{}-{ordinal}", self.set.name()))
    }

    /// Whether the pod of an ordinal was certainly missing or unavailable.
    fn is_down(&self, ordinal: i64) -> bool {
        let min_ready = self.set.spec().min_ready_seconds();
        !self.pod_at(ordinal).ever(|pod| owns(self.set, pod) && serves(pod, min_ready, self.sight.now()))
    }

    /// Whether a pod was available at any time of the decision.
    fn is_up(&self, pod: &Pod) -> bool {
        owns(self.set, pod) && serves(pod, self.set.spec().min_ready_seconds(), self.sight.horizon())
    }

    fn is_ordered(&self) -> bool {
        self.set.spec().pod_management_policy() != PodManagementPolicyType::Parallel
    }

    fn is_rolling(&self) -> bool {
        self.set.spec().update_strategy().type_() != StatefulSetUpdateStrategyType::OnDelete
    }

    /// The partition counts from the first ordinal.
    fn is_below_partition(&self) -> bool {
        let partition = self.set.spec().update_strategy().rolling_update().partition().unwrap_or(0);
        self.is_rolling() && self.ordinal < ordinals(self.set).start + partition
    }

    /// The revision of the set's template, if its status is up to date.
    fn update_revision(&self) -> Option<&'w str> {
        let status = self.set.status();
        (status.observed_generation() == self.set.meta().generation()).then(|| status.update_revision())
    }

    fn creation(&self) -> Result<(), Objection> {
        let wanted = ordinals(self.set);
        demand(wanted.contains(&self.ordinal), "statefulset-creates-outside-range", || {
            format!("its ordinals are {wanted:?}")
        })?;
        let down = (wanted.start..self.ordinal).find(|lower| self.is_ordered() && self.is_down(*lower));
        demand(down.is_none(), "statefulset-creation-order", || {
            format!("the ordinal {down:?} is unavailable")
        })?;
        for template in self.set.spec().volume_claim_templates() {
            let name = format!("{}-{}", template.name(), self.pod.name());
            let exists =
                self.sight.named(&name).ever(|claim: &PersistentVolumeClaim| !claim.meta().is_deleting());
            let is_used =
                self.pod.spec().volumes().iter().any(|it| it.persistent_volume_claim().claim_name() == name);
            demand(exists && is_used, "statefulset-pod-without-claim", || format!("the pod lacks {name}"))?;
        }
        self.revision()
    }

    fn revision(&self) -> Result<(), Objection> {
        let (own, current) = (revision_of(self.pod), self.set.status().current_revision());
        let stored = self.sight.named::<ControllerRevision>(own);
        let is_mislabelled = stored.always(|it| !is_instance(self.pod, it.data()["spec"]["template"].view()));
        demand(!is_mislabelled, "pod-is-not-of-template", || format!("the revision {own} differs"))?;
        if self.is_below_partition() {
            let is_kept = own == current || !has_revision(self.sight, self.set, current);
            return demand(is_kept, "statefulset-partition", || format!("its current revision is {current}"));
        }
        // Without `rollingUpdate`, a pod that the update has not reached is recreated as it was.
        let may_stay = self.is_rolling() && !self.set.spec().update_strategy().rolling_update().is_set();
        let is_updated = is_instance(self.pod, self.set.spec().template());
        demand(is_updated || (may_stay && own == current), "pod-is-not-of-template", || {
            "its template differs".into()
        })
    }

    fn deletion(&self) -> Result<(), Objection> {
        let wanted = ordinals(self.set);
        if wanted.contains(&self.ordinal) {
            return self.update();
        }
        if !self.is_ordered() {
            return Ok(());
        }
        let is_higher = |pod: &Pod| {
            split_ordinal(pod.name())
                .is_some_and(|(_, other)| other > self.ordinal && !wanted.contains(&other))
        };
        let higher = self.sight.all::<Pod>().fewest(|pod| owns(self.set, pod) && is_higher(pod));
        demand(higher == 0, "statefulset-deletion-order", || format!("{higher} later pods still exist"))?;
        let down = wanted.clone().find(|other| self.is_down(*other));
        demand(down.is_none(), "statefulset-deletion-order", || {
            format!("the ordinal {down:?} is unavailable")
        })
    }

    fn update(&self) -> Result<(), Objection> {
        let victim = self.sight.subject::<Pod>();
        let is_outdated = victim.ever(|pod| Some(revision_of(pod)) != self.update_revision());
        demand(self.is_rolling() && is_outdated, "statefulset-deletes-good-pod", || {
            "it needs no update".into()
        })?;
        demand(!self.is_below_partition(), "statefulset-partition", || {
            "the pod is below the partition".into()
        })?;
        if !victim.always(|pod| self.is_up(pod)) {
            return Ok(());
        }
        let wanted = ordinals(self.set);
        let higher = self.ordinal + 1..wanted.end;
        let waits =
            |pod: &Pod| self.is_up(pod) && self.update_revision().is_some_and(|it| it != revision_of(pod));
        let skipped = higher.clone().find(|other| self.pod_at(*other).always(waits));
        demand(skipped.is_none(), "statefulset-update-order", || {
            format!("the ordinal {skipped:?} is outdated")
        })?;
        let limit = self.set.spec().update_strategy().rolling_update().max_unavailable();
        let limit = rounded_up(limit, wanted.end - wanted.start);
        // Without a budget, a Parallel set waits only for the pods that it has already updated.
        let watched = if limit.is_none() && !self.is_ordered() { higher } else { wanted };
        let (down, limit) = (count(watched.filter(|other| self.is_down(*other))), limit.unwrap_or(1).max(1));
        demand(down < limit, "statefulset-max-unavailable", || {
            format!("{down} pods are unavailable, of {limit} allowed")
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::trial::{Trial, object, owned, pod, workload};
    use super::*;

    /// A set with `existing` outdated pods, and the pods of the first three ordinals.
    fn trial(spec: Value, existing: usize) -> (Trial, [Value; 3]) {
        let set = workload("StatefulSet", "a", spec);
        let labels = json!({"metadata": {"labels": {"controller-revision-hash": "old"}}});
        let pods = ["a-0", "a-1", "a-2"].map(|name| owned(&set, pod(name, labels.clone())));
        let mut trial = Trial::of::<Order>(&[&set].into_iter().chain(&pods[..existing]).collect::<Vec<_>>());
        trial.patch(&set, json!({"metadata": {"generation": 1}, "status": {"observedGeneration": 1, "updateRevision": "new"}}));
        trial.wait(60).by("statefulset-controller");
        (trial, pods)
    }

    #[test]
    fn pods_are_created_in_order_and_after_their_claims() {
        let (mut ordered, pods) = trial(json!({"replicas": 3}), 0);
        assert_eq!(ordered.put(&pods[0]), "ok");
        assert_eq!(ordered.put(&pods[2]), "statefulset-creation-order");
        let (mut claiming, pods) =
            trial(json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}), 0);
        assert_eq!(claiming.put(&pods[0]), "statefulset-pod-without-claim");
    }

    #[test]
    fn an_update_is_not_complete_while_a_pod_is_missing() {
        for (replicas, expected) in [(1, "ok"), (2, "statefulset-completes-early")] {
            let mut set = workload("StatefulSet", "a", json!({"replicas": replicas}));
            set["status"] = json!({"currentRevision": "old"});
            let revision = owned(&set, object("ControllerRevision", "old", json!({})));
            let mut trial = Trial::of::<Order>(&[&set, &revision, &owned(&set, pod("a-0", json!({})))]);
            trial.by("statefulset-controller");
            assert_eq!(trial.patch(&set, json!({"status": {"currentRevision": "new"}})), expected);
        }
    }

    #[test]
    fn scaling_down_starts_at_the_highest_ordinal() {
        let (mut trial, pods) = trial(json!({"replicas": 1}), 3);
        assert_eq!(trial.remove(&pods[1]), "statefulset-deletion-order");
        assert_eq!(trial.remove(&pods[2]), "ok");
    }

    #[test]
    fn update_keeps_the_budget_and_the_partition() {
        let (mut trial, pods) =
            trial(json!({"replicas": 3, "updateStrategy": {"rollingUpdate": {"partition": 1}}}), 3);
        let verdicts = [2, 1, 0].map(|ordinal| trial.remove(&pods[ordinal]));
        assert_eq!(verdicts, ["ok", "statefulset-max-unavailable", "statefulset-partition"]);
    }
}
