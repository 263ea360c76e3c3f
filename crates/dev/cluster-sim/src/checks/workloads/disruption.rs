//! No eviction leaves a PodDisruptionBudget (PDB) with fewer healthy pods than it needs.
//!
//! The budget may not know yet that a pod has failed. It must know of every earlier eviction, however stale a cache
//! is, since the API server charges each one to it. The expected number of pods is taken from its status.

use std::collections::BTreeSet;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodPhase};
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_rules::pod::{is_ready, phase};

use super::rules::Rules;
use super::sight::{Sight, insist, is_recently_restored};
use super::terms::{is_same, rounded_up, selects};
use crate::checks::Verdict;
use crate::world::{World, Write};

/// A budget forgets an eviction after two minutes, if its cache still does not show it.
const MEMORY: Duration = Duration::from_secs(115);

#[derive(Default)]
pub(super) struct Budgets {
    /// The UIDs of a budget and of a pod whose eviction was charged to it.
    charged: BTreeSet<(String, String)>,
}

impl Rules for Budgets {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if write.request.as_ref().is_none_or(|request| request.subresource != "eviction") {
            return Ok(());
        }
        if let Some((Some(old), Some(new))) = write.of::<PodDisruptionBudget>() {
            let names = new.status().disrupted_pods().keys();
            let is_charged = new.status().disruptions_allowed() < old.status().disruptions_allowed();
            let pods = names.filter_map(|name| world.objects.get::<Pod>(new.namespace(), name));
            self.charged
                .extend(pods.filter(|_| is_charged).map(|pod| (new.uid().to_owned(), pod.uid().to_owned())));
        }
        match write.of::<Pod>() {
            Some((Some(pod), _))
                if write.starts_deletion() && is_healthy(pod) && !is_recently_restored(world) =>
            {
                self.eviction(write, pod, Sight::new(write, world))
            }
            _ => Ok(()),
        }
    }
}

impl Budgets {
    fn eviction(&self, write: &Write, victim: &Pod, sight: Sight<'_>) -> Verdict {
        let (world, pods) = (sight.world, sight.all::<Pod>());
        for seen in sight.all::<PodDisruptionBudget>().iter() {
            let Some(budget) = seen.versions().next_back() else { continue };
            if !seen.always(|it| is_same(it, budget) && sight.subject().always(|pod| covers(it, pod))) {
                continue;
            }
            let is_charged =
                |pod: &Pod| self.charged.contains(&(budget.uid().to_owned(), pod.uid().to_owned()));
            insist(write, is_charged(victim), "eviction-bypasses-budget", || {
                format!("{} selects it", budget.name())
            })?;
            let remembers = world.now < sight.horizon() + MEMORY;
            let is_evicted = |pod: &Pod| {
                let is_gone = world.objects.by_uid(pod.uid()).is_none_or(|it| it.metadata().is_deleting());
                is_same(pod, victim) || (remembers && is_gone && is_charged(pod))
            };
            let left =
                pods.most(|pod| is_healthy(pod) && seen.ever(|it| covers(it, pod)) && !is_evicted(pod));
            let needed = seen.versions().filter_map(needed).min().unwrap_or(0);
            insist(write, left >= needed, "eviction-exceeds-budget", || {
                format!("{} is left with {left} healthy pods, and needs {needed}", budget.name())
            })?;
        }
        Ok(())
    }
}

fn is_healthy(pod: &Pod) -> bool {
    phase(pod) == PodPhase::Running && is_ready(pod) && !pod.meta().is_deleting()
}

fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    budget.spec().selector().is_set() && selects(budget.json(), pod.json())
}

/// The healthy pods that a budget needs, if its status is up to date.
fn needed(budget: &PodDisruptionBudget) -> Option<i64> {
    let (spec, expected) = (budget.spec(), budget.status().expected_pods());
    let by_unavailable = || Some(expected - rounded_up(spec.max_unavailable(), expected)?);
    let is_current = budget.status().observed_generation() == budget.meta().generation();
    rounded_up(spec.min_available(), expected).or_else(by_unavailable).filter(|_| is_current)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, pod, workload};
    use super::*;

    #[test]
    fn evictions_are_charged_and_add_up() {
        let budget = workload("PodDisruptionBudget", "a", json!({"minAvailable": 2}));
        let pods = ["p", "q", "r"].map(|name| pod(name, json!({})));
        let mut trial = Trial::of::<Budgets>(&[&budget, &pods[0], &pods[1], &pods[2]]);
        trial.patch(&budget, json!({"status": {"disruptionsAllowed": 2}}));
        trial.through("eviction");
        for (index, name, expected) in [(0, "p", "ok"), (1, "q", "eviction-exceeds-budget")] {
            let status =
                json!({"disruptionsAllowed": 1 - index, "disruptedPods": {name: "2030-01-01T00:01:00Z"}});
            trial.patch(&budget, json!({"status": status}));
            assert_eq!(trial.remove(&pods[index]), expected);
        }
        assert_eq!(trial.remove(&pods[2]), "eviction-bypasses-budget");
    }
}
