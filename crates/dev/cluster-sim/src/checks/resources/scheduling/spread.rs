//! A binding keeps the skew of its pod's required topology spread constraints.
//!
//! The chosen domain counts the pods that the scheduler must know, and each other domain all that it may believe there.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, TaintEffect, TopologySpreadConstraint};
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::pod::is_terminal;
use isopod_rules::{labels, taints};

use super::Decision;
use crate::checks::Verdict;
use crate::world::{Component, Version};

impl Decision<'_> {
    pub(super) fn keeps_spread(&self, node: &Node, others: &[&Pod]) -> Verdict {
        if self.required_spread().next().is_none() || !self.knows_all_nodes() {
            return Ok(());
        }
        self.required_spread().try_for_each(|constraint| {
            let domains = self.domains(constraint);
            let Some(own) = domains.get(node.name()) else {
                return self.require(false, "binding-keeps-spread", || "it is in no domain".to_owned());
            };
            let domain_of = |pod: &Pod| domains.get(pod.spec().node_name());
            // A pod that was bound just now may have been placed after this one, by its own constraints.
            let is_earlier = |pod: &Pod| {
                self.knows(&self.memory.placed, pod.uid())
                    || pod.spec().topology_spread_constraints()
                        == self.pod.spec().topology_spread_constraints()
            };
            let near = others.iter().copied().filter(|pod| is_earlier(pod) && domain_of(pod) == Some(own));
            let count = near.chain([self.pod]).filter(|pod| self.counts(constraint, pod)).count();
            let most_in = |domain: &&str| {
                let may_be_there = |versions: &&[Version]| {
                    let pods = || versions.iter().filter_map(|it| it.object.as_ref().map(Pod::of));
                    // A pod that has not been bound may have been assumed anywhere.
                    let is_unbound = |pod: &Pod| {
                        pods().all(|it| it.uid() != pod.uid() || it.spec().node_name().is_empty())
                    };
                    pods().any(|pod| self.counts(constraint, pod))
                        && pods().any(|pod| domain_of(pod) == Some(domain) || is_unbound(pod))
                };
                self.world.history.of_kind("Pod").filter(may_be_there).count()
            };
            let all: BTreeSet<_> = domains.values().copied().collect();
            let has_enough = constraint.min_domains().is_none_or(|least| all.len() as i64 >= least);
            let least = all.iter().map(most_in).min().filter(|_| has_enough).unwrap_or(0);
            self.require(count as i64 - least as i64 <= constraint.max_skew(), "binding-keeps-spread", || {
                format!("{own} has {count} such pods, and another domain at most {least}")
            })
        })
    }

    fn required_spread(&self) -> impl Iterator<Item = &TopologySpreadConstraint> {
        let all = self.pod.spec().topology_spread_constraints().iter();
        all.filter(|constraint| constraint.when_unsatisfiable().text() == "DoNotSchedule")
    }

    /// Whether the history covers the decision, no binding has failed, and no node has changed meanwhile.
    fn knows_all_nodes(&self) -> bool {
        let is_steady = |versions: &[Version]| {
            let nodes = versions.iter().map(|version| version.object.as_ref().map(Node::of));
            let shapes: Vec<_> =
                nodes.map(|it| it.map(|it| (it.metadata().labels(), it.spec().taints()))).collect();
            shapes.windows(2).all(|pair| pair[0] == pair[1])
        };
        self.horizon == self.world.horizon()
            && !self.memory.disruptions.hit(Component::Scheduler, self.horizon, self.world)
            && self.world.history.of_kind("Node").all(is_steady)
    }

    /// The domain of each node that takes part.
    fn domains(&self, constraint: &TopologySpreadConstraint) -> BTreeMap<&str, &str> {
        let (spec, effects) = (self.pod.spec(), [TaintEffect::NoSchedule, TaintEffect::NoExecute]);
        let takes_part = |node: &&Node| {
            let (labels, all) = (node.metadata().labels(), node.spec().taints().as_slice());
            self.required_spread().all(|it| labels.get(it.topology_key()).is_some())
                && (constraint.node_affinity_policy().text() == "Ignore"
                    || NodeAffinity::new(spec).matches(node.name(), labels))
                && (constraint.node_taints_policy().text() != "Honor"
                    || taints::untolerated(all, spec.tolerations().as_slice(), &effects).is_none())
        };
        let nodes = self.world.objects.all::<Node>().filter(takes_part);
        nodes
            .filter_map(|node| Some((node.name(), node.metadata().labels().get(constraint.topology_key())?)))
            .collect()
    }

    fn counts(&self, constraint: &TopologySpreadConstraint, pod: &Pod) -> bool {
        let (selector, own, theirs) =
            (constraint.label_selector(), self.pod.metadata().labels(), pod.metadata().labels());
        pod.namespace() == self.pod.namespace()
            && !pod.metadata().is_deleting()
            && !is_terminal(pod)
            && !labels::is_empty(selector)
            && labels::matches(selector, theirs)
            && constraint
                .match_label_keys()
                .iter()
                .all(|key| own.get(key).is_none_or(|it| theirs.get(key) == Some(it)))
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::super::scene::Scene;
    use super::super::Scheduling;
    use super::*;

    #[test]
    fn a_second_pod_goes_to_the_empty_domain() {
        let mut scene = Scene::new(Scheduling::default());
        for name in ["n0", "n1"] {
            scene.put("Node", named(name).labels(json!({"zone": name})));
        }
        scene.wait();
        let verdicts = ["a", "b"].map(|name| {
            let constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": {"matchLabels": {"app": "web"}}});
            let spec = json!({"topologySpreadConstraints": [constraint]});
            let spread = || pod(name).labels(json!({"app": "web"})).spec(spec.clone());
            scene.put("Pod", spread());
            scene.write(Component::Scheduler(0), "Pod", spread().on("n0"))
        });
        assert_eq!(verdicts, ["", "binding-keeps-spread"]);
    }
}
