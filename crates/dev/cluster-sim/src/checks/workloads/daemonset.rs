//! A DaemonSet runs one pod on each eligible node, or two during a surge, and deletes no good pod without a cause.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{DaemonSet, DaemonSetUpdateStrategyType};
use isopod_api::view::core::{Node, Pod, TaintEffect};
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::pod::is_terminal;
use isopod_rules::taints::is_tolerated;

use super::rules::Rules;
use super::sight::{AllVersions, Objection, Sight, demand};
use super::terms::{is_active, is_instance, is_same, node_of, owns, revision_of, rounded_up, serves};
use crate::checks::Verdict;
use crate::world::{World, Write};

/// The taints under `node.kubernetes.io/` that every daemon pod tolerates.
const TOLERATED: [(&str, TaintEffect); 6] = [
    ("not-ready", TaintEffect::NoExecute),
    ("unreachable", TaintEffect::NoExecute),
    ("disk-pressure", TaintEffect::NoSchedule),
    ("memory-pressure", TaintEffect::NoSchedule),
    ("pid-pressure", TaintEffect::NoSchedule),
    ("unschedulable", TaintEffect::NoSchedule),
];

#[derive(Default)]
pub(super) struct Daemons;

impl Rules for Daemons {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let Some((old, _)) = write.of::<Pod>().filter(|_| write.is_by("daemon-set-controller")) else {
            return Ok(());
        };
        let sight = Sight::new(write, world);
        let (pods, nodes) = (&sight.all(), &sight.all());
        let pod = Pod::of(write.object());
        let step = |set| Step { sight, set, pod, node: target(pod), pods, nodes };
        if old.is_none() {
            sight.justify(|set| step(set).creation())
        } else if write.starts_deletion() && !sight.subject().ever(is_terminal) {
            sight.justify(|set| step(set).deletion())
        } else {
            Ok(())
        }
    }
}

/// The node that a daemon pod is on, or that its affinity names.
fn target(pod: &Pod) -> &str {
    let required =
        pod.spec().affinity().node_affinity().required_during_scheduling_ignored_during_execution();
    let mut fields = required.node_selector_terms().iter().flat_map(|term| term.match_fields());
    match node_of(pod) {
        "" => fields.find_map(|field| field.values().first()).unwrap_or_default(),
        node => node,
    }
}

/// The creation or deletion of a pod, under one version of its set.
struct Step<'s, 'w> {
    sight: Sight<'w>,
    set: &'w DaemonSet,
    pod: &'w Pod,
    node: &'w str,
    pods: &'s AllVersions<'w, Pod>,
    nodes: &'s AllVersions<'w, Node>,
}

impl Step<'_, '_> {
    /// Whether the set selects a node, and tolerates its taints of these effects.
    fn fits(&self, node: &Node, effects: &[TaintEffect]) -> bool {
        let (spec, name) = (self.set.spec().template().spec(), node.meta().name());
        let mut taints = node.spec().taints().iter();
        ["", name].contains(&spec.node_name())
            && NodeAffinity::new(spec).matches(name, node.meta().labels())
            && taints.all(|taint| {
                let Some(effect) = taint.effect().get().filter(|it| effects.contains(it)) else {
                    return true;
                };
                let key = taint.key().strip_prefix("node.kubernetes.io/").unwrap_or_default();
                TOLERATED.contains(&(key, effect))
                    || (spec.host_network() && key == "network-unavailable")
                    || is_tolerated(taint, spec.tolerations().as_slice())
            })
    }

    fn is_eligible(&self, node: &Node) -> bool {
        self.fits(node, &[TaintEffect::NoSchedule, TaintEffect::NoExecute])
    }

    fn is_on(&self, pod: &Pod, node: &str) -> bool {
        owns(self.set, pod) && target(pod) == node
    }

    /// Whether a pod was available at any time of the decision.
    fn is_up(&self, pod: &Pod) -> bool {
        serves(pod, self.set.spec().min_ready_seconds(), self.sight.horizon())
    }

    fn may_be_up(&self, pod: &Pod) -> bool {
        serves(pod, self.set.spec().min_ready_seconds(), self.sight.now())
    }

    fn is_rolling(&self) -> bool {
        self.set.spec().update_strategy().type_() != DaemonSetUpdateStrategyType::OnDelete
    }

    /// `maxSurge` and `maxUnavailable` in nodes, at most.
    fn budgets(&self) -> (i64, i64) {
        let rolling = self.set.spec().update_strategy().rolling_update();
        let desired = self.nodes.most(|node| self.is_eligible(node)).max(1);
        let surge = rounded_up(rolling.max_surge(), desired).filter(|_| self.is_rolling());
        (surge.unwrap_or(0), rounded_up(rolling.max_unavailable(), desired).unwrap_or(1).max(1))
    }

    fn creation(&self) -> Result<(), Objection> {
        let is_eligible = self.sight.named(self.node).ever(|node| self.is_eligible(node));
        demand(is_eligible, "daemonset-ineligible-node", || format!("{} is not eligible", self.node))?;
        let is_current = is_instance(self.pod, self.set.spec().template());
        demand(is_current, "pod-is-not-of-template", || "its template differs".into())?;
        let (surge, _) = self.budgets();
        let is_new = |pod: &Pod| revision_of(pod) == revision_of(self.pod);
        let has_room = if surge == 0 {
            self.pods.fewest(|pod| self.is_on(pod, self.node) && !is_terminal(pod)) == 0
        } else {
            let is_here = |pod: &Pod| self.is_on(pod, self.node) && is_active(pod);
            self.pods.fewest(is_here) <= 1 && self.pods.fewest(|pod| is_here(pod) && is_new(pod)) == 0
        };
        demand(has_room, "daemonset-one-pod-per-node", || format!("it has a pod on {}", self.node))?;
        // The replacement of an unavailable pod is free.
        let has_old =
            |node: &str| self.pods.fewest(|pod| self.is_on(pod, node) && !is_new(pod) && self.is_up(pod)) > 0;
        let is_starting =
            |pod: &Pod| owns(self.set, pod) && is_new(pod) && is_active(pod) && !self.may_be_up(pod);
        let surging = self.pods.fewest(|pod| is_starting(pod) && has_old(target(pod)));
        demand(!has_old(self.node) || surging < surge, "daemonset-max-surge", || {
            format!("{surging} nodes have two pods, of {surge} allowed")
        })
    }

    fn deletion(&self) -> Result<(), Objection> {
        let node = self.sight.named::<Node>(self.node);
        if !node.always(|node| self.fits(node, &[TaintEffect::NoExecute])) {
            return Ok(());
        }
        let victim = self.sight.subject::<Pod>();
        let is_up = victim.always(|pod| self.is_up(pod));
        let (surge, limit) = self.budgets();
        // Of two pods the older one stays, until a surge has made the younger one available.
        let created = |pod: &Pod| pod.meta().creation_timestamp().get();
        let replaces =
            |pod: &Pod| surge == 0 || !is_up || self.may_be_up(pod) || created(pod) <= created(self.pod);
        let is_other = |pod: &Pod| self.is_on(pod, self.node) && is_active(pod) && !is_same(pod, self.pod);
        if self.pods.most(|pod| is_other(pod) && replaces(pod)) > 0 {
            return Ok(());
        }
        let generation = self.set.meta().annotations().get("deprecated.daemonset.template.generation");
        let is_current = |pod: &Pod| {
            generation.is_some() && pod.meta().labels().get("pod-template-generation") == generation
        };
        demand(self.is_rolling() && !victim.always(is_current), "daemonset-deletes-good-pod", || {
            "it needs no update".into()
        })?;
        if !is_up || !node.always(|node| self.is_eligible(node)) {
            return Ok(());
        }
        demand(surge == 0, "daemonset-max-unavailable", || "the pod's replacement is not available".into())?;
        let is_served = |node: &Node| {
            self.pods.most(|pod| self.is_on(pod, node.meta().name()) && self.may_be_up(pod)) > 0
        };
        let down = self.nodes.fewest(|node| self.is_eligible(node) && !is_served(node));
        demand(down < limit, "daemonset-max-unavailable", || {
            format!("{down} nodes are unavailable, of {limit} allowed")
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::trial::{Trial, object, owned, pod, workload};
    use super::*;

    fn daemon(revision: &str, node: &str) -> Value {
        let labels = json!({"controller-revision-hash": revision});
        let mut daemon = pod(
            &format!("{revision}-{node}"),
            json!({"metadata": {"labels": labels}, "spec": {"nodeName": node}}),
        );
        if revision == "new" {
            daemon["status"] = json!({});
        }
        owned(&workload("DaemonSet", "a", json!({})), daemon)
    }

    fn trial(strategy: Value) -> Trial {
        let set = workload("DaemonSet", "a", json!({"updateStrategy": strategy}));
        let [first, second] = ["n0", "n1"].map(|name| object("Node", name, json!({})));
        let mut trial =
            Trial::of::<Daemons>(&[&set, &first, &second, &daemon("old", "n0"), &daemon("old", "n1")]);
        trial.by("daemon-set-controller");
        trial
    }

    #[test]
    fn update_replaces_one_pod_at_a_time() {
        let mut trial = trial(json!({}));
        assert_eq!(trial.remove(&daemon("old", "n0")), "ok");
        assert_eq!(trial.put(&daemon("new", "n0")), "ok");
        assert_eq!(trial.remove(&daemon("old", "n1")), "daemonset-max-unavailable");
        assert_eq!(trial.put(&daemon("other", "n0")), "daemonset-one-pod-per-node");
        assert_eq!(trial.put(&daemon("new", "n2")), "daemonset-ineligible-node");
    }

    #[test]
    fn surge_keeps_its_budget() {
        let mut trial = trial(json!({"rollingUpdate": {"maxSurge": 1}}));
        assert_eq!(trial.put(&daemon("new", "n0")), "ok");
        assert_eq!(trial.put(&daemon("new", "n1")), "daemonset-max-surge");
    }

    #[test]
    fn on_delete_keeps_outdated_pods() {
        assert_eq!(
            trial(json!({"type": "OnDelete"})).remove(&daemon("old", "n0")),
            "daemonset-deletes-good-pod"
        );
    }
}
