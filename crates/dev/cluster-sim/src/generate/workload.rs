//! A workload of a script, and the moves that several kinds share.
//!
//! Its pods have the label `app=NAME`, which no other workload selects.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::dice::Choice;
use super::{episodes, pods, storage, template};
use crate::actions::{Action, Propagation};
use crate::script::Target;

/// The namespace that scripts may delete.
pub(super) const NAMESPACE: &str = "team";

/// Appends steps that concern a workload.
pub(super) type Play = fn(&mut Builder, &mut Workload);
pub(super) type Move = Choice<Play>;

/// How to generate the workloads of a kind.
pub(super) struct Profile {
    pub kind: &'static str,
    /// The fields of a new manifest, around this pod template.
    pub manifest: fn(&mut Builder, &Workload, Value) -> Value,
    /// Whether a patch of `spec.template` changes its pods, and they run forever.
    pub is_long_running: bool,
    /// The kind that it controls besides pods.
    pub child: Option<&'static str>,
    pub moves: &'static [Move],
}

pub(super) struct Workload {
    pub profile: &'static Profile,
    pub name: &'static str,
    pub namespace: Option<&'static str>,
    /// The claim templates of a StatefulSet, which all its pod templates mount.
    pub claims: Vec<&'static str>,
    /// The pod template of which all others are variants.
    pub base: Value,
    /// The pod templates so far.
    history: Vec<Value>,
    /// Whether any of them has a defect. A rollback can return to it.
    has_defect: bool,
}

impl Workload {
    pub(super) fn new(b: &mut Builder, profile: &'static Profile, name: &'static str) -> Self {
        let namespace = (b.dice.has("namespace") && b.dice.chance(0.8)).then_some(NAMESPACE);
        let has_claims = profile.kind == "StatefulSet" && (b.dice.has("storage") || b.dice.chance(0.4));
        let claims = if has_claims {
            b.dice.pick(&[&["data"][..], &["data"], &["data", "log"]]).to_vec()
        } else {
            vec![]
        };
        let mut workload =
            Self { profile, name, namespace, claims, base: Value::Null, history: vec![], has_defect: false };
        workload.ensure_namespace(b);
        workload.base = template::base(b, &workload);
        workload
    }

    pub(super) fn target(&self) -> Target {
        Target::named(self.profile.kind, self.name)
    }

    /// One of the objects of a kind that have this workload's label.
    pub(super) fn any(&self, b: &Builder, kind: &str) -> Target {
        Target { pick: b.dice.between(0..=5), ..self.first(kind) }
    }

    pub(super) fn first(&self, kind: &str) -> Target {
        Target { kind: kind.to_owned(), labels: Some(format!("app={}", self.name)), ..Target::default() }
    }

    pub(super) fn labels(&self) -> Value {
        json!({"app": self.name})
    }

    pub(super) fn selector(&self) -> Value {
        json!({"matchLabels": self.labels()})
    }

    /// Whether its pods are ready only while the script holds their gate open.
    pub(super) fn is_gated(&self) -> bool {
        !self.base["spec"]["readinessGates"].is_null()
    }

    pub(super) fn exists(&self, b: &Builder) -> bool {
        b.exists(self.profile.kind, self.name)
    }

    pub(super) fn ensure_namespace(&self, b: &mut Builder) {
        if let Some(namespace) = self.namespace.filter(|name| !b.exists("Namespace", name)) {
            b.create("Namespace", None, namespace, json!({}));
        }
    }

    /// Creates the workload. A later incarnation has new settings, and often the last template, so that it can adopt.
    pub(super) fn create(&mut self, b: &mut Builder) {
        self.ensure_namespace(b);
        storage::ensure_claims(b, self);
        let is_first = self.history.is_empty();
        let template = match self.history.last() {
            Some(last) if b.dice.chance(0.6) => last.clone(),
            _ => self.next_template(b),
        };
        let mut manifest = (self.profile.manifest)(b, self, template);
        // Most timers depend on this field, so it is set more often than others.
        if self.profile.is_long_running && b.dice.chance(if self.is_gated() { 0.7 } else { 0.2 }) {
            manifest["spec"]["minReadySeconds"] = json!(b.dice.pick(&[5, 10, 14]));
        }
        b.create(self.profile.kind, self.namespace, self.name, manifest);
        self.open_gates(b);
        // An episode shows most in a cluster that nothing else has disturbed.
        if is_first && b.dice.chance(0.45) {
            episodes::play_now(b, self);
        }
    }

    /// Usually lets new pods become ready.
    fn open_gates(&self, b: &mut Builder) {
        if self.is_gated() && b.dice.chance(0.6) {
            b.wait_seconds(1..=4);
            b.act(pods::set_gate(self.first("Pod"), true).for_all());
        }
    }

    /// A template that differs from all earlier ones.
    pub(super) fn next_template(&mut self, b: &mut Builder) -> Value {
        let is_broken = b.dice.has("defects") && b.dice.chance(0.4);
        self.variant(b, is_broken)
    }

    fn variant(&mut self, b: &mut Builder, is_broken: bool) -> Value {
        let mut template = self.base.clone();
        if !self.history.is_empty() {
            template["metadata"]["labels"]["version"] = json!(format!("v{}", self.history.len() + 1));
            if b.dice.uses("vary the template") {
                template::add_feature(b, self, &mut template);
            }
        }
        if is_broken {
            template::add_defect(b, &mut template);
            self.has_defect = true;
        }
        self.history.push(template.clone());
        template
    }

    /// Gives the workload a template that can run, if it may lack one.
    pub(super) fn repair(&self, b: &mut Builder) {
        if !self.exists(b) || !self.has_defect {
            return;
        }
        // The broken state is judged too.
        if b.dice.chance(0.4) {
            episodes::rest(b);
        }
        if !self.profile.is_long_running {
            return b.delete(self.target(), Propagation::Background);
        }
        self.set_template(b, template::plain(self));
        // Only a Deployment always replaces its broken pods.
        if self.profile.kind != "Deployment" && b.dice.chance(0.6) {
            b.act(Action::delete(self.first("Pod"), Propagation::Background).for_all());
        }
    }

    fn set_template(&self, b: &mut Builder, template: Value) {
        let template = merged(json!({"$patch": "replace"}), template);
        b.act(Action::strategic(self.target(), json!({"spec": {"template": template}})));
    }
}

pub(super) fn replicas(b: &Builder) -> u32 {
    b.dice.pick(&[0, 1, 1, 2, 2, 3, 3, 3, 4, 5, 7, 10])
}

pub(super) fn scale(b: &mut Builder, w: &mut Workload) {
    let patch = json!({"spec": {"replicas": replicas(b)}});
    b.act(if b.dice.chance(0.2) {
        Action::subresource(w.target(), "scale", patch)
    } else {
        Action::merge(w.target(), patch)
    });
}

/// Adds pods at intervals, so that their timers overlap.
pub(super) fn scale_in_steps(b: &mut Builder, w: &mut Workload) {
    let first = b.dice.between(1..=3);
    for replicas in first..first + 3 {
        b.patch_spec(w.target(), json!({"replicas": replicas}));
        b.wait_seconds(1..=6);
    }
}

/// Changes the size by one during a rollout, as an autoscaler does. It may be a size that the rollout has just reached.
pub(super) fn nudge_rollout(b: &mut Builder, w: &mut Workload) {
    let replicas = b.dice.between(2..=4);
    b.patch_spec(w.target(), json!({"replicas": replicas}));
    b.wait_seconds(2..=10);
    change_template(b, w);
    b.wait_for_writes();
    b.patch_spec(w.target(), json!({"replicas": replicas + b.dice.pick(&[-1, -1, 1])}));
}

pub(super) fn scale_down_and_up(b: &mut Builder, w: &mut Workload) {
    b.patch_spec(w.target(), json!({"replicas": b.dice.between(0..=1)}));
    b.short_pause();
    b.patch_spec(w.target(), json!({"replicas": b.dice.between(2..=4)}));
}

pub(super) fn change_template(b: &mut Builder, w: &mut Workload) {
    let template = w.next_template(b);
    w.set_template(b, template);
    w.open_gates(b);
}

/// Applies a template whose pods cannot run.
pub(super) fn break_template(b: &mut Builder, w: &mut Workload) {
    let template = w.variant(b, true);
    w.set_template(b, template);
}

/// Applies a template whose pods fail as soon as they have a node.
pub(super) fn reject_template(b: &mut Builder, w: &mut Workload) {
    let mut rejected = w.variant(b, false);
    template::forbid(&mut rejected["spec"]);
    w.has_defect = true;
    w.history.pop();
    w.history.push(rejected.clone());
    w.set_template(b, rejected);
}

/// Applies an earlier template again, which unlike a rollback also works while paused, and without a history.
pub(super) fn revert_template(b: &mut Builder, w: &mut Workload) {
    if w.history.len() == 1 {
        change_template(b, w);
        b.pause();
    }
    let template = b.dice.pick(&w.history[..w.history.len() - 1]);
    w.set_template(b, template);
}

pub(super) fn roll_back(b: &mut Builder, w: &mut Workload) {
    if w.history.len() == 1 {
        change_template(b, w);
        b.wait_for_writes();
    }
    b.act(Action::RollBack {
        target: w.target(),
        to_revision: b.dice.pick(&[None, None, None, Some(1), Some(2)]),
    });
}

pub(super) fn restart(b: &mut Builder, w: &mut Workload) {
    b.act(Action::Restart(w.target()));
}

/// Starts a rollout, and makes another move before it can end.
pub(super) fn interrupt_rollout(b: &mut Builder, w: &mut Workload) {
    change_template(b, w);
    b.short_pause();
    episodes::own_move(b, w);
}

/// Deletes one of the workload's pods, which lets a rollout with `OnDelete` proceed.
pub(super) fn delete_pod(b: &mut Builder, w: &mut Workload) {
    b.delete(w.any(b, "Pod"), Propagation::Background);
}
