//! Seeded scenarios: a workload and the steps that change it.
//!
//! A scenario must have one outcome whatever the timing, so the generator leaves out sequences in which upstream's own
//! result depends on a race; each such rule says why.

use crate::workload::{Kind, NODES, Template, Workload, pick};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::fmt;

const STEPS: usize = 8;
/// A Job waits 10 s after the first failed pod, and twice as long after each further one.
const JOB_FAILURES_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Propagation {
    Background,
    Foreground,
    Orphan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PodAction {
    Fail,
    Succeed,
    Delete,
    Evict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Create,
    Scale(usize),
    Update(Template),
    Suspend(bool),
    Delete(Propagation),
    /// Acts on the pod at this position, modulo their number, among the running pods in normalized order.
    Pod(PodAction, usize),
    /// The first node stops its heartbeats and its pods' updates.
    LoseNode,
    RecoverNode,
    RestartControllers,
}

/// What the steps so far have brought about.
#[derive(Clone, Debug)]
pub(crate) struct Situation {
    pub(crate) workload: Workload,
    pub(crate) exists: bool,
    pub(crate) node_lost: bool,
}

impl Situation {
    pub(crate) fn advance(&mut self, step: Step) {
        match step {
            Step::Create => self.exists = true,
            Step::Delete(_) => self.exists = false,
            Step::Scale(replicas) => self.workload.replicas = replicas,
            Step::Update(template) => self.workload.template = template,
            Step::Suspend(suspended) => self.workload.suspended = suspended,
            Step::LoseNode => self.node_lost = true,
            Step::RecoverNode => self.node_lost = false,
            Step::Pod(..) | Step::RestartControllers => {}
        }
    }
}

pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) start: Situation,
    pub(crate) steps: Vec<Step>,
}

fn random_step(random: &mut StdRng, now: &Situation) -> Step {
    use {PodAction::*, Propagation::*, Template::*};
    match random.random_range(0..20) {
        0..4 => Step::Scale(random.random_range(0..=NODES)),
        4..9 => Step::Update(pick(
            random,
            &[Ready(0), Ready(1), Ready(1), Ready(2), Ready(2), NeverReady, Unschedulable, Refused],
        )),
        9 | 10 => Step::Suspend(!now.workload.suspended),
        11 | 12 => Step::Delete(pick(random, &[Background, Foreground, Orphan])),
        13..17 => Step::Pod(pick(random, &[Fail, Succeed, Delete, Evict]), random.random_range(0..NODES)),
        17 | 18 if now.node_lost => Step::RecoverNode,
        17 | 18 => Step::LoseNode,
        _ => Step::RestartControllers,
    }
}

fn allowed(step: Step, now: &Situation, earlier: &[Step]) -> bool {
    let kind = now.workload.kind;
    let updates = |step: &Step| matches!(step, Step::Update(_));
    let fails_a_pod = |step: &Step| {
        matches!(step, Step::LoseNode | Step::Pod(PodAction::Fail | PodAction::Delete | PodAction::Evict, _))
    };
    if kind == Kind::Job
        && fails_a_pod(&step)
        && earlier.iter().filter(|s| fails_a_pod(s)).count() >= JOB_FAILURES_MAX
    {
        return false;
    }
    let is_partitioned = now.workload.fixed["updateStrategy"]["rollingUpdate"]["partition"]
        .as_i64()
        .is_some_and(|partition| partition > 0);
    let is_updated = earlier.iter().rev().take_while(|step| **step != Step::Create).any(updates);
    match step {
        // A deliberate difference: upstream completes a partitioned update when the StatefulSet has no replicas.
        Step::Scale(0) if is_partitioned && is_updated => false,
        Step::Update(_) if is_partitioned && now.workload.replicas == 0 => false,
        Step::Update(template) if template == now.workload.template => false,
        Step::Scale(replicas) if replicas == now.workload.replicas => false,
        // A Job's template is immutable. Of the pods of several templates, a ReplicaSet scales down by UID.
        Step::Update(_) if matches!(kind, Kind::Job | Kind::ReplicaSet | Kind::ReplicationController) => {
            false
        }
        // A DaemonSet trims its history only while no creation fails. Upstream's last chance is the pass that deletes
        // the unscheduled pod, and depends on whether its cache shows that at once.
        Step::Update(Template::Refused)
            if kind == Kind::DaemonSet && now.workload.template == Template::Unschedulable =>
        {
            false
        }
        // A DaemonSet updates its nodes in random order, so it matters which of them is lost or deselected.
        Step::Update(_) if kind == Kind::DaemonSet => !now.node_lost,
        Step::LoseNode | Step::Scale(_) if kind == Kind::DaemonSet => !earlier.iter().any(updates),
        // The second eviction can fail the Job, which then races with the third to delete the last pod.
        Step::LoseNode if kind == Kind::Job => !now.workload.evicted_at_once || now.workload.replicas <= 2,
        // Pods that started in the same second are equally fit for removal, and their indexes differ.
        Step::Scale(replicas) if now.workload.fixed["completionMode"] == "Indexed" => {
            replicas == 0 || replicas > now.workload.replicas
        }
        Step::Suspend(_) => matches!(kind, Kind::Deployment | Kind::Job),
        // Only the kubelet ends pods.
        Step::Pod(PodAction::Fail | PodAction::Succeed, _) => !now.node_lost,
        // The object would remain, and the next step could not create it.
        Step::Delete(Propagation::Foreground) => !now.node_lost,
        _ => true,
    }
}

impl Scenario {
    pub(crate) fn new(seed: u64) -> Self {
        use Kind::*;
        let mut random = StdRng::seed_from_u64(seed);
        // Any twelve consecutive seeds cover every kind.
        let kinds = [
            Deployment,
            StatefulSet,
            Job,
            DaemonSet,
            Deployment,
            StatefulSet,
            Job,
            ReplicaSet,
            Deployment,
            DaemonSet,
            Job,
            ReplicationController,
        ];
        let mut workload = Workload::new(kinds[seed as usize % kinds.len()], &mut random);
        if random.random_ratio(1, 6) {
            workload.template =
                pick(&mut random, &[Template::NeverReady, Template::Unschedulable, Template::Refused]);
        }
        let start = Situation { workload, exists: false, node_lost: false };
        let (mut now, mut steps) = (start.clone(), Vec::new());
        while steps.len() < STEPS {
            let step = if now.exists { random_step(&mut random, &now) } else { Step::Create };
            if allowed(step, &now, &steps) {
                now.advance(step);
                steps.push(step);
            }
        }
        Self { seed, start, steps }
    }

    /// The scenario's namespace, which is also the zone of its nodes.
    pub(crate) fn namespace(&self) -> String {
        format!("seed{}", self.seed)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Workload { kind, replicas, template, .. } = &self.start.workload;
        write!(f, "seed {}, {kind:?} of {replicas} × {template:?}: {:?}", self.seed, self.steps)
    }
}
