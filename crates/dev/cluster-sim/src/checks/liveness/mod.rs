//! Liveness: every workload that can run reaches its specification and reports so, and one that cannot reports the truth.
//!
//! Each rule has the form "no component has a step left to take", where a rollout that waits for a pod has none. Such a
//! rule holds at almost every instant of a healthy cluster, even while pods crash and CronJobs run. So all rules can hold
//! at once, and one that stays broken for [`PATIENCE`] in a calm cluster is a violation, even if a resync would heal it.

pub(super) mod calm;
pub(super) mod outlook;
mod placement;
mod refusal;
mod report;
mod setbacks;

mod budget;
mod cronjob;
mod daemonset;
mod deployment;
mod job;
mod owner;
mod pod;
mod quiescence;
mod replicaset;
mod statefulset;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::kind::BuiltInKind;
use jiff::Timestamp;

use self::calm::Calm;
use self::report::{Finding, Report, Urgency};
use super::{Check, Verdict, Violation};
use crate::world::{Occurrence, World};

/// How long a step may be overdue. With [`calm::RECOVERY`] it is below the five minutes of the shortest resync.
const PATIENCE: Duration = Duration::from_secs(150);

/// How often the rules are tried in a calm cluster.
const SAMPLE_PERIOD: Duration = Duration::from_secs(25);

/// A run waits for timers that expire this long after the last disturbance, such as a default progress deadline.
const TIMERS_MAX: Duration = Duration::from_secs(12 * 60);

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![Box::<Liveness>::default(), Box::<quiescence::Quiescence>::default()]
}

#[derive(Default)]
struct Liveness {
    calm: Calm,
    setbacks: setbacks::Setbacks,
    sampled: Timestamp,
    /// Since when every sample has had a finding, by its rule and its subject.
    open: BTreeMap<(String, String), Timestamp>,
}

impl Liveness {
    fn findings(&self, world: &World) -> Vec<Finding> {
        let mut findings = Vec::new();
        judge_all(world, &mut findings, pod::judge);
        judge_all(world, &mut findings, job::judge_finalizer);
        judge_all(world, &mut findings, replicaset::judge);
        judge_all(world, &mut findings, replicaset::judge_controller);
        judge_all(world, &mut findings, deployment::judge);
        judge_all(world, &mut findings, statefulset::judge);
        judge_all(world, &mut findings, daemonset::judge);
        judge_all(world, &mut findings, job::judge);
        judge_all(world, &mut findings, |cron, world, report| {
            cronjob::judge(cron, self.calm.since(), world, report)
        });
        judge_all(world, &mut findings, budget::judge);
        for finding in &mut findings {
            self.setbacks.excuse(finding, world.now);
        }
        findings
    }

    fn sample(&mut self, world: &World) -> Verdict {
        self.sampled = world.now;
        let before = std::mem::take(&mut self.open);
        for Finding { object, urgency, violation } in self.findings(world) {
            let meta = object.metadata();
            let (subject, patience) = match urgency {
                _ if world.now < self.calm.retries_end(meta.namespace()) => continue,
                Urgency::Due => (meta.uid().to_owned(), PATIENCE),
                Urgency::BackOff(delay) => {
                    (format!("{}@{}", meta.uid(), meta.resource_version()), PATIENCE + delay)
                }
                Urgency::Eventual | Urgency::Timer(_) => continue,
            };
            let key = (violation.rule.clone(), subject);
            let since = before.get(&key).copied().unwrap_or(world.now);
            if since + patience <= world.now {
                let detail = format!("{}, since {since} or earlier, in a calm cluster", violation.detail);
                return Err(Violation { detail, ..violation });
            }
            self.open.insert(key, since);
        }
        Ok(())
    }
}

impl Check for Liveness {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.calm.observe(occurrence, world);
        if let Occurrence::Write(write) = occurrence {
            self.setbacks.observe(write, world.now);
        }
        if !self.calm.has_recovered(world) {
            self.open.clear();
            return Ok(());
        }
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((Some(old), Some(new))) = write.of() {
            cronjob::skips_no_run(old, new, &self.calm, world)?;
        }
        // Unlike other writes, that of a Lease is not in the middle of some controller's work.
        if write.kind == "Lease" && self.sampled + SAMPLE_PERIOD <= world.now {
            self.sample(world)?;
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        let limit = self.calm.since() + TIMERS_MAX;
        let holds_up = |finding: &Finding| match finding.urgency {
            Urgency::Due | Urgency::Eventual => true,
            // A CronJob always has another timer.
            _ if owner::root(&finding.object, world)["kind"] == "CronJob" => false,
            Urgency::Timer(at) => at <= limit,
            Urgency::BackOff(_) => world.now <= limit,
        };
        let unmet = self.findings(world).into_iter().find(holds_up).map(|finding| finding.violation);
        unmet.map_or_else(|| pod::none_outlives_its_object(world), Err)
    }
}

/// Judges the objects of a kind. A workload has no specification to reach once it or its namespace is being deleted.
fn judge_all<K: BuiltInKind>(
    world: &World,
    findings: &mut Vec<Finding>,
    judge: impl Fn(&K, &World, &mut Report<'_>),
) {
    for object in world.objects.all::<K>() {
        let is_leaving = object.meta().is_deleting() || refusal::is_closed(object.namespace(), world);
        if K::KIND_NAME == "Pod" || !is_leaving {
            judge(object, world, &mut Report::new(object.json(), world.now, findings));
        }
    }
}
