//! What a Deployment may do to its ReplicaSets.
//!
//! The budgets are judged when a ReplicaSet is resized: `maxSurge` against the sizes, which the ReplicaSets' own rule
//! turns into pods, and `maxUnavailable` against the pods that are really available. Proportional scaling is exempt
//! from the first, since it spreads a new size over the ReplicaSets one write at a time.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::{Deployment, DeploymentStrategyType, ReplicaSet};
use isopod_api::view::core::{Pod, PodTemplateSpec};
use isopod_rules::pod::is_terminal;

use super::rules::Rules;
use super::sight::{AllVersions, Objection, Sight, Versions, demand, insist};
use super::terms::{is_active, is_same, owns, rounded_down, rounded_up, serves};
use crate::checks::Verdict;
use crate::world::{World, Write};

const REVISION: &str = "deployment.kubernetes.io/revision";
/// The Deployment's size when it last resized a ReplicaSet.
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";

#[derive(Default)]
pub(super) struct Rollouts;

impl Rules for Rollouts {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let Some((old, new)) = write.of::<ReplicaSet>().filter(|_| write.is_by("deployment-controller"))
        else {
            return Ok(());
        };
        let sight = Sight::new(write, world);
        let change = Change { sight, set: write.object().view(), sets: sight.all(), pods: sight.all() };
        let Some(new) = new.filter(|_| !write.starts_deletion()) else {
            return if write.starts_deletion() {
                sight.justify(|owner| change.cleanup(owner))
            } else {
                Ok(())
            };
        };
        let (was, is) = (old.map_or(0, revision), revision(new));
        insist(write, was <= is, "deployment-revision-falls", || format!("from {was} to {is}"))?;
        if was < is {
            change.numbering(write)?;
        }
        match old.map(size) {
            None => sight.justify(|owner| change.creation(owner).and_then(|()| change.growth(owner, 0))),
            Some(before) if before < size(new) => sight.justify(|owner| change.growth(owner, before)),
            Some(before) if before > size(new) => sight.justify(|owner| change.shrinkage(owner)),
            Some(_) => Ok(()),
        }
    }
}

/// A write of a ReplicaSet.
struct Change<'w> {
    sight: Sight<'w>,
    /// Its state after the write.
    set: &'w ReplicaSet,
    sets: AllVersions<'w, ReplicaSet>,
    pods: AllVersions<'w, Pod>,
}

impl<'w> Change<'w> {
    /// The other ReplicaSets that the Deployment certainly has.
    fn siblings(&self, owner: &Deployment) -> Vec<&Versions<'w, ReplicaSet>> {
        self.sets
            .iter()
            .filter(|seen| seen.always(|set| owns(owner, set) && !is_same(set, self.set)))
            .collect()
    }

    /// Whether the Deployment may be following a change of its size, instead of rolling out.
    fn is_scaling(&self, owner: &Deployment) -> bool {
        let is_behind =
            |set: &ReplicaSet| annotated(set, DESIRED).is_some_and(|desired| desired != wanted(owner));
        let sets = self.sight.forgetful().all::<ReplicaSet>();
        owner.spec().paused() || sets.most(|set| owns(owner, set) && size(set) > 0 && is_behind(set)) > 0
    }

    fn numbering(&self, write: &Write) -> Verdict {
        let (owner, number) = (self.set.controller_uid(), revision(self.set));
        let is_later = |set: &ReplicaSet| {
            owner.is_some()
                && set.controller_uid() == owner
                && !is_same(set, self.set)
                && revision(set) >= number
        };
        insist(write, self.sets.fewest(is_later) == 0, "deployment-revision-is-not-newest", || {
            format!("another ReplicaSet has revision {number} or a later one")
        })
    }

    fn creation(&self, owner: &Deployment) -> Result<(), Objection> {
        demand(!owner.spec().paused(), "deployment-rolls-while-paused", || "it is paused".into())?;
        demand(is_current(owner, self.set), "deployment-grows-old-template", || {
            "its template differs".into()
        })?;
        let has_twin = self.siblings(owner).iter().any(|seen| seen.always(|set| is_current(owner, set)));
        demand(!has_twin, "deployment-duplicates-replicaset", || {
            "it has a ReplicaSet of this template".into()
        })
    }

    fn growth(&self, owner: &Deployment, before: i64) -> Result<(), Objection> {
        let own = size(self.set);
        if own == 0 {
            return Ok(());
        }
        let siblings = self.siblings(owner);
        let others: i64 = siblings.iter().filter_map(|seen| seen.versions().map(size).min()).sum();
        if before == 0 && recreates(owner) {
            let is_old = |pod: &Pod| {
                siblings.iter().any(|seen| seen.always(|set| pod.controller_uid() == Some(set.uid())))
            };
            let left = self.pods.fewest(|pod| is_old(pod) && !is_terminal(pod));
            demand(others == 0 && left == 0, "deployment-recreate-overlaps", || {
                format!("its other ReplicaSets have the size {others}, and {left} pods")
            })?;
        }
        if before == 0 && owner.spec().paused() {
            demand(others == 0, "deployment-rolls-while-paused", || "it is paused".into())?;
        }
        let limit = wanted(owner) + budgets(owner).0;
        let is_within = if self.is_scaling(owner) {
            own <= limit
        } else {
            demand(is_current(owner, self.set), "deployment-grows-old-template", || {
                "its template differs".into()
            })?;
            own <= wanted(owner) && own + others <= limit
        };
        demand(is_within, "deployment-max-surge", || {
            format!(
                "the size {own} and {others} in other ReplicaSets exceed {} or {limit} in all",
                wanted(owner)
            )
        })
    }

    fn shrinkage(&self, owner: &Deployment) -> Result<(), Objection> {
        let own = size(self.set);
        // Scaling spares only the available pods that the ReplicaSet has reported.
        let is_reported =
            self.sight.subject().always(|set: &ReplicaSet| set.status().available_replicas() > own);
        if recreates(owner) || (self.is_scaling(owner) && !is_reported) {
            return Ok(());
        }
        // A ReplicaSet deletes its unavailable pods first. Its status may follow any recent `minReadySeconds`.
        let recent = self.sight.forgetful();
        let min_ready = |set: &ReplicaSet| -> Vec<i64> {
            let seen = recent.named::<ReplicaSet>(set.name());
            seen.versions().chain([set]).map(|set| set.spec().min_ready_seconds()).collect()
        };
        let longest = min_ready(self.set).into_iter().max().unwrap_or(0);
        if self.pods.fewest(|pod| owns(self.set, pod) && serves(pod, longest, self.sight.horizon())) <= own {
            return Ok(());
        }
        let kept = |seen: &Versions<'w, ReplicaSet>| {
            let set = seen.versions().filter(|set| owns(owner, *set)).max_by_key(|set| size(set))?;
            let shortest = min_ready(set).into_iter().min().unwrap_or(0);
            let available = self.pods.most(|pod| owns(set, pod) && serves(pod, shortest, self.sight.now()));
            Some(available.min(if is_same(set, self.set) { own } else { size(set) }))
        };
        let left: i64 = self.sets.iter().filter_map(kept).sum();
        let needed = wanted(owner) - budgets(owner).1;
        demand(left >= needed, "deployment-max-unavailable", || {
            format!("the size {own} leaves {left} available pods, and it needs {needed}")
        })
    }

    fn cleanup(&self, owner: &Deployment) -> Result<(), Objection> {
        let rule = "deployment-deletes-needed-replicaset";
        let is_empty = self.sight.subject().ever(|set| size(set) == 0)
            && self.pods.fewest(|pod| owns(self.set, pod) && is_active(pod)) == 0;
        demand(is_empty, rule, || "the ReplicaSet has pods".into())?;
        let is_only = self.sets.most(|set| owns(owner, set) && is_current(owner, set)) == 1;
        demand(!(is_current(owner, self.set) && is_only), rule, || {
            "the ReplicaSet is its current one".into()
        })?;
        let limit = owner.spec().revision_history_limit().unwrap_or(10);
        let old =
            self.sets.most(|set| owns(owner, set) && !set.meta().is_deleting() && !is_current(owner, set));
        demand(old > limit || !is_only, rule, || format!("it has {old} old ReplicaSets, and keeps {limit}"))
    }
}

fn size(set: &ReplicaSet) -> i64 {
    set.spec().replicas().unwrap_or(1)
}

fn wanted(deployment: &Deployment) -> i64 {
    deployment.spec().replicas().unwrap_or(1)
}

fn annotated(set: &ReplicaSet, annotation: &str) -> Option<i64> {
    set.meta().annotations().get(annotation)?.parse().ok()
}

fn revision(set: &ReplicaSet) -> i64 {
    annotated(set, REVISION).unwrap_or(0)
}

fn recreates(deployment: &Deployment) -> bool {
    deployment.spec().strategy().type_() == DeploymentStrategyType::Recreate
}

/// `maxSurge` and `maxUnavailable` in pods. If both round to zero, one pod may be unavailable.
fn budgets(deployment: &Deployment) -> (i64, i64) {
    let (rolling, wanted) = (deployment.spec().strategy().rolling_update(), wanted(deployment));
    let surge = rounded_up(rolling.max_surge(), wanted).unwrap_or(0);
    let unavailable = rounded_down(rolling.max_unavailable(), wanted).unwrap_or(0);
    (surge, unavailable.max(i64::from(surge == 0)))
}

/// Whether a ReplicaSet has the Deployment's template.
fn is_current(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let without_hash = |template: &PodTemplateSpec| {
        let mut template = template.clone();
        template.metadata_mut().labels_mut().remove_key("pod-template-hash");
        template
    };
    without_hash(deployment.spec().template()) == without_hash(set.spec().template())
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;

    /// A Deployment of two pods whose template has just changed, with its old and its next ReplicaSet.
    fn rollout(strategy: Value, is_paused: bool) -> (Trial, Value, Value) {
        let template = |image: &str| json!({"spec": {"containers": [{"image": image}]}});
        let spec =
            json!({"replicas": 2, "strategy": strategy, "paused": is_paused, "template": template("new")});
        let deployment = workload("Deployment", "a", spec);
        let set = |name: &str, size: i64| {
            owned(
                &deployment,
                workload("ReplicaSet", name, json!({"replicas": size, "template": template(name)})),
            )
        };
        let (old, new) = (set("old", 2), set("new", 1));
        let [first, second] = ["p", "q"].map(|name| owned(&old, pod(name, json!({}))));
        let mut trial = Trial::of::<Rollouts>(&[&deployment, &old, &first, &second]);
        trial.by("deployment-controller");
        (trial, old, new)
    }

    fn resize(trial: &mut Trial, set: &Value, size: i64) -> String {
        trial.patch(set, json!({"spec": {"replicas": size}}))
    }

    #[test]
    fn rolling_update_keeps_its_budgets() {
        let (mut trial, old, new) =
            rollout(json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": "50%"}}), false);
        assert_eq!(trial.put(&new), "ok");
        assert_eq!(resize(&mut trial, &new, 2), "deployment-max-surge");
        assert_eq!(resize(&mut trial, &old, 1), "ok");
        assert_eq!(resize(&mut trial, &old, 0), "deployment-max-unavailable");
        assert_eq!(trial.remove(&old), "deployment-deletes-needed-replicaset");
    }

    #[test]
    fn recreate_waits_for_the_old_pods() {
        let (mut trial, old, new) = rollout(json!({"type": "Recreate"}), false);
        assert_eq!(resize(&mut trial, &old, 0), "ok");
        assert_eq!(trial.put(&new), "deployment-recreate-overlaps");
    }

    #[test]
    fn paused_deployment_creates_no_replicaset() {
        let (mut trial, _, new) = rollout(json!({"rollingUpdate": {"maxSurge": 1}}), true);
        assert_eq!(trial.put(&new), "deployment-rolls-while-paused");
    }
}
