//! Pod templates: features with which a pod can run, and defects with which it cannot.
//!
//! Any features can be combined with each other and with one defect. The first container is `main`.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::dice::Choice;
use super::workload::Workload;
use super::{placement, pods, storage};
use crate::program::MISSING_IMAGE;
use crate::world::node_name;

/// Changes a pod's `spec`.
pub(super) type Feature = Choice<fn(&mut Builder, &Workload, &mut Value)>;
type Defect = Choice<fn(&Builder, &mut Value)>;

const FEATURES: &[Feature] = &[
    ("ready late", 5, |b, _, spec| ready_late(b, spec)),
    ("stop slowly", 5, |b, _, spec| stop_slowly(b, spec)),
    ("no grace period", 1, |_, _, spec| spec["terminationGracePeriodSeconds"] = json!(0)),
    ("requests", 3, |b, _, spec| requests(b, spec)),
    ("liveness probe", 1, |_, _, spec| main(spec)["livenessProbe"] = probe()),
    ("startup probe", 1, |_, _, spec| main(spec)["startupProbe"] = probe()),
    ("hook", 1, |b, _, spec| {
        main(spec)["lifecycle"][b.dice.pick(&["postStart", "preStop"])] =
            json!({"exec": {"command": ["hook"]}});
    }),
    ("init container", 2, |b, _, spec| {
        let run_for = b.dice.pick(&["run-for=1s", "run-for=8s"]);
        put(&mut spec["initContainers"], extra_container(b, "init", run_for));
    }),
    ("sidecar", 2, |b, _, spec| {
        let sidecar = extra_container(b, "sidecar", b.dice.pick(&["stop-after=0s", "stop-after=4s"]));
        put(&mut spec["initContainers"], merged(sidecar, json!({"restartPolicy": "Always"})));
    }),
    ("second container", 1, |b, w, spec| {
        let argument = if w.profile.is_long_running { "stop-after=2s" } else { "run-for=6s" };
        put(&mut spec["containers"], extra_container(b, "second", argument));
    }),
];

const DEFECTS: &[Defect] = &[
    ("crash", 4, |b, spec| {
        argument(spec, b.dice.pick(&["run-for=0s", "run-for=2s", "run-for=15s"]));
        argument(spec, b.dice.pick(&["exit=1", "exit=1", "exit=42", "exit=0"]));
    }),
    ("never ready", 4, |b, spec| {
        argument(spec, "never-ready");
        main(spec)[b.dice.pick(&["readinessProbe", "readinessProbe", "readinessProbe", "livenessProbe"])] =
            probe();
    }),
    ("missing image", 3, |_, spec| main(spec)["image"] = json!(MISSING_IMAGE)),
    ("failing init container", 1, |_, spec| {
        put(
            &mut spec["initContainers"],
            json!({"name": "init", "image": "app", "args": ["run-for=1s", "exit=1"]}),
        );
    }),
    ("too large", 3, |_, spec| main(spec)["resources"] = json!({"requests": {"cpu": "100"}})),
    ("no matching node", 1, |_, spec| spec["nodeSelector"] = json!({"disk": "none"})),
    ("forbidden sysctl", 3, |_, spec| forbid(spec)),
    // The kubelet rejects what does not fit. One number beyond the last names a node that does not exist.
    ("node name", 2, |b, spec| {
        spec["nodeName"] = json!(node_name(if b.dice.chance(0.15) { b.setup.nodes } else { b.any_node() }));
        if b.dice.chance(0.5) {
            main(spec)["resources"] = json!({"requests": {"cpu": cpu(b)}});
        }
    }),
    ("missing priority class", 1, |_, spec| spec["priorityClassName"] = json!("missing")),
];

/// The least template that runs.
pub(super) fn plain(w: &Workload) -> Value {
    let mut spec = json!({"containers": [{"name": "main", "image": "app"}]});
    w.claims.iter().for_each(|claim| mount(&mut spec, claim));
    json!({"metadata": {"labels": w.labels()}, "spec": spec})
}

/// A template with a few features, and with those that the script's topics need.
pub(super) fn base(b: &mut Builder, w: &Workload) -> Value {
    let mut template = plain(w);
    let spec = &mut template["spec"];
    if b.dice.has("capacity") || b.dice.has("quotas") && b.dice.chance(0.6) {
        requests(b, spec);
    }
    if b.dice.has("capacity") && b.dice.chance(0.4) {
        placement::priority(b, w, spec);
    }
    if b.dice.has("nodes") && b.dice.chance(0.5) {
        placement::add_feature(b, w, spec);
    }
    if b.dice.has("services") && b.dice.chance(0.7) {
        named_port(b, spec);
    }
    // A StatefulSet names its pods itself.
    if b.dice.has("services") && w.profile.kind != "StatefulSet" && b.dice.chance(0.3) {
        spec["hostname"] = json!("host");
        spec["subdomain"] = json!(w.name);
    }
    if b.dice.has("storage") && (w.claims.is_empty() || b.dice.chance(0.2)) {
        storage::add_volume(b, w, spec);
    }
    // Pods that start and stop at once leave no time in which anything can overlap.
    if b.dice.chance(0.35) {
        ready_late(b, spec);
    }
    if b.dice.chance(0.35) {
        stop_slowly(b, spec);
    }
    if b.dice.chance(0.4) {
        argument(spec, "stop-code=0");
    }
    // Each pod then has a readiness of its own.
    if w.profile.is_long_running && b.dice.chance(0.15) {
        spec["readinessGates"] = json!([{"conditionType": pods::READINESS_GATE}]);
    }
    for _ in 0..b.dice.pick(&[0, 0, 1, 1, 2, 3]) {
        add_feature(b, w, &mut template);
    }
    template
}

pub(super) fn add_feature(b: &mut Builder, w: &Workload, template: &mut Value) {
    let spec = &mut template["spec"];
    if b.dice.has("services") && b.dice.chance(0.3) {
        named_port(b, spec);
    } else if b.dice.chance(0.5) {
        placement::add_feature(b, w, spec);
    } else {
        b.dice.choose(FEATURES)(b, w, spec);
    }
}

pub(super) fn add_defect(b: &Builder, template: &mut Value) {
    b.dice.choose(DEFECTS)(b, &mut template["spec"]);
}

/// Makes every kubelet reject the pod.
pub(super) fn forbid(spec: &mut Value) {
    spec["securityContext"] = json!({"sysctls": [{"name": "kernel.msgmax", "value": "65536"}]});
}

/// A share of a node's CPUs, of which one, two, three or many fit.
pub(super) fn cpu(b: &Builder) -> String {
    format!("{}m", u32::from(b.setup.cpus) * b.dice.pick(&[50, 100, 250, 300, 450, 500, 600, 900]))
}

/// The same share of its memory.
pub(super) fn memory(b: &Builder) -> String {
    cpu(b).replace('m', "Mi")
}

pub(super) fn main(spec: &mut Value) -> &mut Value {
    &mut spec["containers"][0]
}

/// Sets an argument of the main container's [program](crate::program).
pub(super) fn argument(spec: &mut Value, argument: &str) {
    let name = |text: &str| text.split('=').next().map(str::to_owned);
    let arguments = list(&mut main(spec)["args"]);
    arguments.retain(|other| other.as_str().and_then(name) != name(argument));
    arguments.push(argument.into());
}

/// Whether the main container exits by itself.
pub(super) fn exits(spec: &Value) -> bool {
    let mut arguments =
        spec["containers"][0]["args"].as_array().into_iter().flatten().filter_map(Value::as_str);
    arguments.any(|argument| argument.starts_with("run-for="))
}

pub(super) fn mount(spec: &mut Value, volume: &str) {
    put(&mut main(spec)["volumeMounts"], json!({"name": volume, "mountPath": format!("/{volume}")}));
}

/// Adds an item to a list, or replaces the one with its name.
pub(super) fn put(items: &mut Value, item: Value) {
    let items = list(items);
    items.retain(|other| other["name"] != item["name"]);
    items.push(item);
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    if value.is_null() {
        *value = json!([]);
    }
    value.as_array_mut().expect("a list")
}

/// Each probe costs CPU time, so the period is not the shortest.
fn probe() -> Value {
    json!({"exec": {"command": ["probe"]}, "periodSeconds": 5})
}

fn ready_late(b: &Builder, spec: &mut Value) {
    argument(spec, b.dice.pick(&["ready-after=1s", "ready-after=4s", "ready-after=8s"]));
    main(spec)["readinessProbe"] = probe();
}

fn stop_slowly(b: &Builder, spec: &mut Value) {
    argument(spec, b.dice.pick(&["stop-after=2s", "stop-after=8s", "stop-after=100s"]));
    spec["terminationGracePeriodSeconds"] = json!(b.dice.pick(&[1, 5, 10, 10, 20, 60]));
}

fn requests(b: &Builder, spec: &mut Value) {
    main(spec)["resources"] = b.dice.one_of(&json!([
        {"requests": {"cpu": cpu(b)}},
        {"requests": {"cpu": cpu(b)}},
        {"requests": {"cpu": cpu(b), "memory": memory(b)}},
        {"limits": {"cpu": cpu(b), "memory": memory(b)}},
    ]));
}

fn named_port(b: &Builder, spec: &mut Value) {
    put(&mut main(spec)["ports"], json!({"name": "http", "containerPort": b.dice.pick(&[8080, 8081])}));
}

fn extra_container(b: &Builder, name: &str, argument: &str) -> Value {
    let mut container = json!({"name": name, "image": "app", "args": [argument]});
    if b.dice.uses("requests") {
        container["resources"]["requests"]["cpu"] = json!(b.dice.pick(&["100m", "400m"]));
    }
    container
}
