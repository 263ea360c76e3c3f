//! Taints derived from node conditions, and the deprecated labels derived from the stable ones.
//!
//! Unlike upstream, a node that is Ready again loses its NoSchedule and NoExecute taints in one write, so that no pod
//! is scheduled there only to be evicted by a remaining taint.

use std::collections::BTreeMap;

use isopod_api::json;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Taint, TaintEffect};
use isopod_rules::node::{condition_status, is_ready};
use jiff::Timestamp;

use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};
use isopod_api::kind::ApiObject;

/// The taint key for a node that reports it is not ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The taint key for a node that has stopped sending heartbeats.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// (condition, its status, taint key)
const BY_CONDITION: [(&str, &str, &str); 6] = [
    ("Ready", "False", NOT_READY),
    ("Ready", "Unknown", UNREACHABLE),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
];

/// The node's taints.
pub fn of(node: &Node) -> &[Taint] {
    node.spec().taints().as_slice()
}

/// Whether the node has this taint.
pub fn has(node: &Node, key: &str, effect: TaintEffect) -> bool {
    of(node).iter().any(|taint| taint.key() == key && taint.effect() == effect)
}

fn wanted_no_schedule(node: &Node) -> Vec<&'static str> {
    let mut keys: Vec<_> = BY_CONDITION
        .iter()
        .filter(|(kind, status, _)| condition_status(node, kind) == Some(status))
        .map(|(_, _, key)| *key)
        .collect();
    if node.spec().unschedulable() {
        keys.push(UNSCHEDULABLE);
    }
    keys
}

/// Keeps the NoSchedule taints equal to the conditions, and takes NoExecute taints off a ready node.
pub fn reconcile(node: &Node, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let wanted = wanted_no_schedule(node);
    let managed =
        |key: &str| key == UNSCHEDULABLE || BY_CONDITION.iter().any(|(_, _, managed)| *managed == key);
    let ready = is_ready(node);
    let mut next: Vec<Taint> = of(node)
        .iter()
        .filter(|taint| match taint.effect().get() {
            Some(TaintEffect::NoSchedule) => !managed(taint.key()) || wanted.contains(&taint.key()),
            Some(TaintEffect::NoExecute) => {
                !(ready && (taint.key() == NOT_READY || taint.key() == UNREACHABLE))
            }
            _ => true,
        })
        .cloned()
        .collect();
    for key in wanted {
        if !next.iter().any(|taint| taint.key() == key && taint.effect() == TaintEffect::NoSchedule) {
            next.push(taint(key, TaintEffect::NoSchedule, now));
        }
    }
    plan.steps.extend(write(node, &next).into_iter().chain(beta_labels(node)).map(crate::plan::Step::One));
    plan
}

/// Copies `kubernetes.io/os` and `kubernetes.io/arch` to their deprecated names.
fn beta_labels(node: &Node) -> Option<Action> {
    let differing = ["kubernetes.io/os", "kubernetes.io/arch"].into_iter().filter_map(|stable| {
        let (beta, value) = (format!("beta.{stable}"), node.labels().get(stable)?);
        (node.labels().get(&beta) != Some(value)).then(|| (beta, value.to_owned()))
    });
    let labels: BTreeMap<String, String> = differing.collect();
    (!labels.is_empty()).then(|| {
        Action::patch(Target::of(node), PatchKind::Merge, json!({ "metadata": { "labels": labels } }))
            .tolerating(Tolerate { not_found: true, ..Tolerate::default() })
    })
}

/// Replaces one of the two NoExecute taints by the other, or adds it; `None` if it is there already.
pub fn set_no_execute(node: &Node, key: &'static str, now: Timestamp) -> Option<Action> {
    let other = if key == NOT_READY { UNREACHABLE } else { NOT_READY };
    let mut next: Vec<Taint> = of(node)
        .iter()
        .filter(|t| !(t.effect() == TaintEffect::NoExecute && t.key() == other))
        .cloned()
        .collect();
    if !next.iter().any(|t| t.key() == key && t.effect() == TaintEffect::NoExecute) {
        next.push(taint(key, TaintEffect::NoExecute, now));
    }
    write(node, &next)
}

/// Takes both NoExecute taints off.
pub fn clear_no_execute(node: &Node) -> Option<Action> {
    let ours =
        |t: &Taint| t.effect() == TaintEffect::NoExecute && (t.key() == NOT_READY || t.key() == UNREACHABLE);
    let next: Vec<Taint> = of(node).iter().filter(|taint| !ours(taint)).cloned().collect();
    write(node, &next)
}

fn taint(key: &str, effect: TaintEffect, now: Timestamp) -> Taint {
    Taint::default().with(Taint::KEY, key).with(Taint::EFFECT, effect).with(Taint::TIME_ADDED, now)
}

fn write(node: &Node, next: &[Taint]) -> Option<Action> {
    if next == of(node) {
        return None;
    }
    // The resource version makes the patch fail on a newer node, so that concurrent taint changes are not lost.
    let body = json!({
        "metadata": { "resourceVersion": node.metadata().resource_version() },
        "spec": { "taints": next },
    });
    Some(
        Action::patch(Target::of(node), PatchKind::Merge, body)
            .tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use expect_test::expect;
    use isopod_api::view::meta::ObjectMeta;

    fn node(ready: &str, taints: isopod_api::Value) -> Node {
        let spec = json!({"taints": taints, "unschedulable": ready == "True"});
        isopod_fixtures::named("n").version("7").spec(spec).condition("Ready", ready).build()
    }

    #[test]
    fn taints_follow_conditions() {
        let now = Timestamp::UNIX_EPOCH;
        let own = json!([{"key": "mine", "effect": "NoSchedule"}]);
        expect![[r#"
            patch nodes/n {"metadata":{"resourceVersion":"7"},"spec":{"taints":[{"effect":"NoSchedule","key":"mine"},{"effect":"NoSchedule","key":"node.kubernetes.io/unreachable","timeAdded":"1970-01-01T00:00:00Z"}]}}
        "#]].assert_eq(&describe(&reconcile(&node("Unknown", own), now)));
        let stale = json!([
            {"key": NOT_READY, "effect": "NoSchedule"}, {"key": UNREACHABLE, "effect": "NoExecute"},
            {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"},
        ]);
        expect![[r#"
            patch nodes/n {"metadata":{"resourceVersion":"7"},"spec":{"taints":[{"effect":"NoSchedule","key":"node.kubernetes.io/unschedulable"}]}}
        "#]].assert_eq(&describe(&reconcile(&node("True", stale), now)));
    }

    #[test]
    fn beta_labels_and_taints_are_kept_on_a_terminating_node_too() {
        let mut node = node("True", json!([]));
        node.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
        let labels = json!({"kubernetes.io/os": "linux", "beta.kubernetes.io/os": "other", "kubernetes.io/arch": "arm64"});
        node.metadata_mut().set(ObjectMeta::LABELS, labels);
        let text = describe(&reconcile(&node, Timestamp::UNIX_EPOCH));
        assert!(text.contains(UNSCHEDULABLE), "{text}");
        assert!(
            text.contains(r#"{"beta.kubernetes.io/arch":"arm64","beta.kubernetes.io/os":"linux"}"#),
            "{text}"
        );
    }
}
