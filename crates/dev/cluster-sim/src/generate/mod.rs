//! Turns a seed into a script, by swarm testing (Groce et al., ISSTA 2012).
//!
//! A script that may contain everything rarely goes deep into anything: its deletions undo its rollouts, and its
//! rollouts hide what its deletions left behind. So each seed enables only a [subset](dice) of the kinds, fields, moves
//! and faults, and spends its steps on one to three [workloads](workload) and a few [topics](topics).
//!
//! A move is one line of a table: a name for the swarm, a weight, and a function that appends steps. The generator
//! does not know what the cluster does with them, so a few actions will be refused, but each manifest is valid.
//!
//! A script has up to four episodes, since the start and the quiet end of a cluster are a fixed cost. Besides the
//! [faults] that aim at one move, most episodes have a [climate] that disturbs all of them.
//!
//! Most scripts end by undoing what blocks progress, which tests liveness. The others leave workloads that cannot run,
//! which tests that their work is bounded.

mod builder;
mod climate;
mod cronjob;
mod daemonset;
mod deployment;
mod dice;
mod ending;
mod episodes;
mod faults;
mod job;
mod lifecycle;
mod nodes;
mod ownership;
mod placement;
mod pods;
mod policies;
mod services;
mod statefulset;
mod storage;
mod template;
mod topics;
mod workload;

use builder::Builder;
use dice::{Choice, Dice};
use workload::{Profile, Workload};

use crate::script::{Script, Setup, Span, Transport};

const PROFILES: &[Choice<&Profile>] = &[
    ("Deployment", 6, &deployment::DEPLOYMENT),
    ("ReplicaSet", 2, &deployment::REPLICA_SET),
    ("ReplicationController", 1, &deployment::REPLICATION_CONTROLLER),
    ("StatefulSet", 6, &statefulset::STATEFUL_SET),
    ("DaemonSet", 5, &daemonset::DAEMON_SET),
    ("Job", 6, &job::JOB),
    ("CronJob", 2, &cronjob::CRON_JOB),
    ("Pod", 2, &pods::POD),
];

/// The script of a seed.
pub fn script(seed: u64) -> Script {
    let dice = Dice::new(seed);
    let setup = setup(&dice);
    let has_faults = dice.chance(0.85);
    let fault_rate = if has_faults { dice.pick(&[0.0, 0.1, 0.2, 0.4]) } else { 0.0 };
    let climate_rate = if !has_faults {
        0.0
    } else if fault_rate > 0.0 {
        0.7
    } else {
        1.0
    };
    let b = &mut Builder::new(dice, setup, has_faults);
    topics::select(&b.dice);

    let mut workloads = Vec::new();
    for name in &["a", "b", "c"][..b.dice.pick(&[1, 1, 2, 2, 2, 3])] {
        let profile = b.dice.choose(PROFILES);
        let mut workload = Workload::new(b, profile, name);
        workload.create(b);
        workloads.push(workload);
    }
    // Half of the scripts start from a steady state.
    if b.dice.chance(0.5) {
        b.wait_seconds(5..=30);
    } else {
        b.wait_for_pods();
    }

    let mut start = 0;
    for _ in 0..b.dice.between(1..=4) {
        episode(b, &mut workloads, fault_rate);
        if b.dice.chance(climate_rate) {
            climate::cover(b, start);
        }
        start = b.steps.len();
    }

    ending::last_moves(b, &mut workloads);
    let undo_rate = b.dice.pick(&[1.0, 1.0, 1.0, 1.0, 0.5, 0.0]);
    b.undo(undo_rate);
    for workload in &mut workloads {
        cronjob::wind_down(b, workload);
        if b.dice.chance(undo_rate) {
            workload.repair(b);
        }
    }
    ending::tear_down(b, &mut workloads);
    Script { seed, setup: b.setup.clone(), steps: std::mem::take(&mut b.steps) }
}

/// Appends moves that mostly stay with one workload.
fn episode(b: &mut Builder, workloads: &mut [Workload], fault_rate: f64) {
    let length = b.steps.len() + b.dice.between(12..=30);
    let mut current = b.dice.between(0..=workloads.len() - 1);
    while b.steps.len() < length {
        if b.dice.chance(0.2) {
            current = b.dice.between(0..=workloads.len() - 1);
        }
        let play = if b.dice.chance(fault_rate) { faults::play } else { topics::play_some };
        play(b, &mut workloads[current]);
        b.pause();
    }
}

fn setup(dice: &Dice) -> Setup {
    Setup {
        nodes: dice.pick(&[1, 2, 2, 3, 3, 4]),
        cpus: dice.pick(&[1, 2, 4, 4, 16]),
        servers: dice.pick(&[1, 1, 1, 1, 2]),
        latency: Span::millis(dice.pick(&[2, 2, 2, 10, 10, 50, 200])),
        transport: dice.pick(&[Transport::Shared, Transport::Shared, Transport::Text]),
        // The later releases enable more feature gates.
        minor: dice.pick(&[34, 35, 36, 36, 37, 37, 37]),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::actions::Action;
    use crate::script::Step;

    fn scripts() -> impl Iterator<Item = Script> {
        (0..600).map(script)
    }

    #[test]
    fn a_seed_has_one_script_which_survives_serialization() {
        for first in scripts() {
            assert_eq!(first, script(first.seed));
            assert_eq!(first, serde_json::from_value(serde_json::json!(first)).unwrap());
            assert!((12..=300).contains(&first.steps.len()), "seed {}", first.seed);
        }
    }

    #[test]
    fn some_scripts_have_no_faults() {
        let has_faults = |script: &Script| script.steps.iter().any(|step| matches!(step, Step::Fault(_)));
        assert!((60..130).contains(&scripts().filter(|script| !has_faults(script)).count()));
    }

    #[test]
    fn every_kind_is_created() {
        let kind = |step| match step {
            Step::Do(Action::Create(manifest)) => manifest["kind"].as_str().map(str::to_owned),
            _ => None,
        };
        let kinds: BTreeSet<_> = scripts().flat_map(|script| script.steps).filter_map(kind).collect();
        let others = "Service Endpoints PersistentVolume PersistentVolumeClaim ResourceQuota LimitRange \
            PodDisruptionBudget PriorityClass Namespace ConfigMap ClusterRole";
        for kind in PROFILES.iter().map(|(kind, ..)| *kind).chain(others.split(' ')) {
            assert!(kinds.contains(kind), "no {kind}");
        }
    }
}
