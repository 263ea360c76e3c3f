//! Bare pods, and what happens to the pods of any workload.

use serde_json::{Value, json};

use super::builder::{Builder, release};
use super::workload::{self, Move, Profile, Workload};
use super::{placement, template};
use crate::actions::{Action, Propagation};
use crate::program::MISSING_IMAGE;
use crate::script::{Fault, Span, Target};
use crate::world::{Component, node_name};

/// The condition in the `readinessGates` of templates.
pub(super) const READINESS_GATE: &str = "sim.example/ready";

pub(super) const POD: Profile = Profile {
    kind: "Pod",
    manifest,
    is_long_running: false,
    child: None,
    moves: &[
        ("another pod", 8, |b, w| {
            let template = w.next_template(b);
            let pod = manifest(b, w, template);
            b.create("Pod", w.namespace, &format!("{}-{}", w.name, b.steps.len()), pod);
        }),
        ("change the image", 2, |b, w| {
            let container = json!({"name": "main", "image": b.dice.pick(&["app", "app:2", "missing"])});
            b.act(Action::strategic(w.any(b, "Pod"), json!({"spec": {"containers": [container]}})));
        }),
        ("add a toleration", 1, |b, w| {
            // The list is replaced, and must keep what admission has added.
            let default = |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
            let mut all = w.base["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
            all.extend(["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(default));
            all.push(json!({"key": placement::TAINT, "operator": "Exists"}));
            b.patch_spec(w.any(b, "Pod"), json!({"tolerations": all}));
        }),
        ("change the limits of the tolerations", 2, |b, w| {
            let default = |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
            let mut all = w.base["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
            all.extend(["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(default));
            for toleration in all.iter_mut().filter(|it| !it["tolerationSeconds"].is_null()) {
                toleration["tolerationSeconds"] = json!(b.dice.pick(&[2, 30, 300]));
            }
            b.patch_spec(w.any(b, "Pod"), json!({"tolerations": all}));
        }),
        ("remove the gates", 2, |b, w| b.act(ungate(w))),
        ("disturb a pod", 6, |b, w| b.dice.choose(MOVES)(b, w)),
    ],
};

pub(super) const MOVES: &[Move] = &[
    ("delete a pod", 4, workload::delete_pod),
    ("delete a pod with a grace period", 4, |b, w| {
        let target = w.any(b, "Pod");
        if b.dice.chance(0.3) {
            b.delete(target.clone(), Propagation::Background);
            b.short_pause();
        }
        let grace_period = Some(b.dice.pick(&[0, 0, 1, 40]));
        b.act(Action::Delete { target, policy: Propagation::Background, grace_period, all: false });
    }),
    ("delete all pods", 2, |b, w| b.act(Action::delete(w.first("Pod"), b.any_policy()).for_all())),
    ("evict a pod", 3, |b, w| b.act(Action::Evict(w.any(b, "Pod")))),
    ("end a pod", 3, end),
    ("shut a pod down", 2, shut_down),
    ("relabel a pod", 3, relabel),
    ("hold a pod", 3, hold),
    ("stray pod", 2, stray),
    ("abandon a disruption", 1, |b, w| {
        // A component marks its victim before it deletes it, and may die in between.
        let condition =
            json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"});
        b.act(Action::subresource(w.any(b, "Pod"), "status", json!({"status": {"conditions": [condition]}})));
    }),
    ("deletion cost", 1, |b, w| {
        let cost = json!({"controller.kubernetes.io/pod-deletion-cost": b.dice.pick(&["-5", "5"])});
        b.act(Action::merge(w.any(b, "Pod"), json!({"metadata": {"annotations": cost}})));
    }),
];

/// What makes one pod differ from its siblings for some time.
const DAMAGES: &[Move] = &[
    ("end a pod", 4, end),
    ("hold a pod", 2, hold),
    ("strand pods", 1, strand),
    ("break a pod's image", 2, |b, w| {
        let container = json!({"name": "main", "image": MISSING_IMAGE});
        b.act(Action::strategic(w.any(b, "Pod"), json!({"spec": {"containers": [container]}})));
    }),
    ("leave a replacement pending", 2, |b, w| {
        for node in 0..b.setup.nodes {
            b.act(Action::Cordon(node));
            b.undo_later(Action::Uncordon(node));
        }
        workload::delete_pod(b, w);
    }),
    ("disturb a pod", 3, |b, w| b.dice.choose(MOVES)(b, w)),
];

/// Competition for the resources of nodes.
pub(super) const CAPACITY_MOVES: &[Move] = &[
    ("resize", 5, resize),
    ("rival", 5, rival),
    ("delete a rival", 2, |b, _| b.delete(rivals(), Propagation::Background)),
];

/// Ends a pod's containers. Without faults, only a deadline can do that.
pub(super) fn end(b: &mut Builder, w: &mut Workload) {
    let pod = w.any(b, "Pod");
    if b.has_faults && b.dice.chance(0.8) {
        b.fault(Fault::KillContainers { pod, exit_code: b.dice.pick(&[0, 0, 1, 42, 137]) });
    } else {
        b.patch_spec(pod, json!({"activeDeadlineSeconds": 1}));
    }
}

/// Lets one pod or several finish their work now.
pub(super) fn succeed(b: &mut Builder, w: &mut Workload) {
    for _ in 0..if b.has_faults { b.dice.between(1..=3) } else { 0 } {
        b.fault(Fault::KillContainers { pod: w.any(b, "Pod"), exit_code: 0 });
    }
}

pub(super) fn damage(b: &mut Builder, w: &mut Workload) {
    // No swarm leaves out pods that have ended, since no other move produces them in a long-running workload.
    if b.dice.chance(0.35) { shut_down(b, w) } else { b.dice.choose(DAMAGES)(b, w) }
}

pub(super) fn force_delete_all(b: &mut Builder, w: &mut Workload) {
    let (target, policy) = (w.first("Pod"), Propagation::Background);
    b.act(Action::Delete { target, policy, grace_period: Some(0), all: true });
}

/// Opens and closes the readiness gates of single pods.
pub(super) fn vary_readiness(b: &mut Builder, w: &mut Workload) {
    if b.dice.chance(0.5) {
        b.act(set_gate(w.first("Pod"), false).for_all());
    }
    for _ in 0..b.dice.between(2..=4) {
        b.wait_seconds(1..=5);
        b.act(set_gate(w.any(b, "Pod"), b.dice.chance(0.75)));
    }
}

pub(super) fn set_gate(pod: Target, is_open: bool) -> Action {
    let condition = json!({"type": READINESS_GATE, "status": if is_open { "True" } else { "False" }});
    Action::subresource(pod, "status", json!({"status": {"conditions": [condition]}}))
}

/// Ends a pod that would run for ever, and leaves its object, as a node's shutdown or an eviction for pressure does.
/// The simulated machines do neither, so the script reports it in the kubelet's place.
fn shut_down(b: &mut Builder, w: &mut Workload) {
    if !w.profile.is_long_running {
        return end(b, w);
    }
    let conditions = json!([
        {"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"},
        {"type": "Ready", "status": "False"},
    ]);
    let status = json!({"phase": b.dice.pick(&["Succeeded", "Failed"]), "conditions": conditions});
    b.act(Action::subresource(w.any(b, "Pod"), "status", json!({"status": status})));
}

fn hold(b: &mut Builder, w: &mut Workload) {
    let pod = w.any(b, "Pod");
    b.hold(pod.clone());
    b.delete(pod, Propagation::Background);
    if b.dice.chance(0.5) {
        b.pause();
        b.act(release("Pod"));
    }
}

/// Deletes pods while a node is silent. Unlike those that a finalizer holds, its pods outlast their grace period
/// without ending.
pub(super) fn strand(b: &mut Builder, w: &mut Workload) {
    if !b.has_faults {
        return hold(b, w);
    }
    let (of, lasts) = (Component::Kubelet(b.any_node()), Span::seconds(b.dice.pick(&[35, 35, 100])));
    b.fault(Fault::Partition { of, lasts });
    let (target, grace_period) = (w.any(b, "Pod"), Some(b.dice.between(1..=3)));
    b.act(Action::Delete { target, policy: Propagation::Background, grace_period, all: b.dice.chance(0.7) });
    b.wait_seconds(10..=15);
}

/// Creates a pod with these fields, which no workload selects.
pub(super) fn guest(b: &mut Builder, w: &Workload, mut spec: Value) -> Target {
    let name = format!("guest-{}", b.steps.len());
    spec["containers"] = json!([{"name": "main", "image": "app"}]);
    b.create("Pod", w.namespace, &name, json!({"metadata": {"labels": {"app": "guest"}}, "spec": spec}));
    let guests = Target { labels: Some("app=guest".to_owned()), ..w.first("Pod") };
    b.undo_later(Action::delete(guests, Propagation::Background).for_all());
    Target::named("Pod", &name)
}

fn manifest(b: &mut Builder, w: &Workload, mut pod: Value) -> Value {
    let spec = &mut pod["spec"];
    spec["restartPolicy"] = b.dice.one_of(&json!([null, null, "OnFailure", "Never"]));
    if spec["restartPolicy"].is_null() && b.dice.uses("resizePolicy") && b.dice.has("capacity") {
        template::main(spec)["resizePolicy"] =
            json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    }
    if !spec["restartPolicy"].is_null() && b.dice.chance(0.5) {
        template::argument(spec, b.dice.pick(&["run-for=1s", "run-for=20s"]));
    }
    // A pod with a node cannot have gates.
    if b.dice.chance(0.2) {
        spec["nodeName"] = json!(node_name(b.any_node()));
    } else if spec["nodeName"].is_null() && b.dice.uses("schedulingGates") {
        spec["schedulingGates"] = json!([{"name": "sim.example/gate"}]);
        b.undo_later(ungate(w));
    }
    pod
}

fn ungate(w: &Workload) -> Action {
    Action::merge(w.first("Pod"), json!({"spec": {"schedulingGates": null}})).for_all()
}

/// Takes a pod from its controller, and often returns it.
fn relabel(b: &mut Builder, w: &mut Workload) {
    let released = format!("was-{}", w.name);
    let mut labels = json!({"app": released});
    if matches!(w.profile.kind, "Job" | "CronJob") {
        labels["batch.kubernetes.io/controller-uid"] = Value::Null;
    }
    b.act(Action::merge(w.any(b, "Pod"), json!({"metadata": {"labels": labels}})));
    let pod = Target { labels: Some(format!("app={released}")), ..w.first("Pod") };
    if b.dice.chance(0.6) {
        b.pause();
        b.act(Action::merge(pod, json!({"metadata": {"labels": w.labels()}})));
    } else {
        // It keeps its name, its port and its volume from its replacement.
        b.undo_later(Action::delete(pod, Propagation::Background).for_all());
    }
}

/// Creates a pod that the workload selects. A StatefulSet adopts it only under the name of an ordinal.
fn stray(b: &mut Builder, w: &mut Workload) {
    let pod = json!({"metadata": {"labels": w.labels()}, "spec": {"containers": [{"name": "main", "image": "app"}]}});
    b.create("Pod", w.namespace, &format!("{}-{}", w.name, b.dice.between(2..=7)), pod);
}

/// Resizes a pod once or twice, without changing its QoS class.
fn resize(b: &mut Builder, w: &mut Workload) {
    let pod = w.any(b, "Pod");
    let resources = &w.base["spec"]["containers"][0]["resources"];
    for _ in 0..b.dice.between(1..=2) {
        let amounts = match b.dice.between(0..=9) {
            0 => json!({"cpu": "100"}),
            1 | 2 => json!({"memory": template::memory(b)}),
            _ => json!({"cpu": template::cpu(b)}),
        };
        let mut resized = json!({"requests": amounts});
        if !resources["limits"].is_null() {
            resized["limits"] = amounts;
        }
        let patch = json!({"spec": {"containers": [{"name": "main", "resources": resized}]}});
        b.act(Action::subresource(pod.clone(), "resize", patch));
        b.short_pause();
    }
}

/// Creates a large pod, which may preempt others.
fn rival(b: &mut Builder, w: &mut Workload) {
    let class = b.dice.pick(&["high", "high", "medium", "patient"]);
    placement::ensure_priority_class(b, class);
    let cpu = format!("{}m", u32::from(b.setup.cpus) * b.dice.pick(&[400, 600, 900]));
    let container = json!({"name": "main", "image": "app", "resources": {"requests": {"cpu": cpu}}});
    let mut spec = json!({"priorityClassName": class, "containers": [container]});
    // With a free node elsewhere, nothing would be preempted.
    match b.dice.between(0..=5) {
        0 => spec["nodeName"] = json!(node_name(b.any_node())),
        1..=3 => spec["nodeSelector"] = json!({"kubernetes.io/hostname": node_name(b.any_node())}),
        _ => {}
    }
    let pod = json!({"metadata": {"labels": {"app": "rival"}}, "spec": spec});
    b.create("Pod", w.namespace, &format!("rival-{}", b.steps.len()), pod);
    b.undo_later(Action::delete(rivals(), Propagation::Background).for_all());
}

fn rivals() -> Target {
    Target { kind: "Pod".to_owned(), labels: Some("app=rival".to_owned()), ..Target::default() }
}
