//! Holds a healthy control plane to its liveness rules during the script too, and within a deadline.
//!
//! At the end of a run, a missed wake-up has usually been repaired by a later event or by a periodic pass.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;

use crate::checks::{Check, Verdict, Violation};
use crate::script::Fault;
use crate::world::{Occurrence, Sender, World};

/// The time between two samples. Heartbeats make sure that something occurs.
const PERIOD: Duration = Duration::from_secs(5);

/// How long one violation may last. That covers two periodic passes of the volume binder.
const PATIENCE: Duration = Duration::from_secs(40);

/// How much the requests of a pass may add to the pause between two attempts.
const PASS: Duration = Duration::from_millis(250);

/// The first pause of a work queue's back-off.
const BACKOFF_BASE: Duration = Duration::from_millis(5);

/// The longest pause of the namespace controller.
const NAMESPACE_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Finds the back-offs that outlast the recovery from a single failed request, because a fault hit each retry too.
#[derive(Default)]
struct Retries {
    /// When the requests of each flaky process failed. One pass can fail on different objects.
    failures: BTreeMap<Sender, BTreeSet<Timestamp>>,
    /// The end of the last such back-off.
    due: Option<Timestamp>,
}

impl Retries {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) {
        let Occurrence::Response { request, status: 409 | 500 } = occurrence else { return };
        let is_hit = |fault: &Fault| matches!(fault, Fault::Flaky { of, .. } | Fault::FirstAttempts { of, .. } if *of == request.sender.component);
        if !world.faults.iter().any(is_hit) {
            return;
        }
        let failures = self.failures.entry(request.sender.clone()).or_default();
        let has_near = |at: Timestamp| failures.range((at - PASS)..=(at + PASS)).next().is_some();
        for &previous in failures.range(..(world.now - PERIOD)) {
            // A pause that has doubled three times doubles again.
            let pause = world.now.duration_since(previous).unsigned_abs();
            let has_doubled = [2, 4, 8].into_iter().all(|part| has_near(previous - (pause - pause / part)));
            // Events cut pauses short, but their passes count as failures too. Only the length then shows a back-off.
            let is_step = (12..=15_usize).any(|count| {
                failures.len() > count && pause.abs_diff(BACKOFF_BASE * (1_u32 << count)) <= PASS
            });
            if has_doubled || is_step {
                self.due = self.due.max(Some(world.now + pause * 2));
            }
            if request.sender.is("namespace-controller") && pause.abs_diff(NAMESPACE_BACKOFF_MAX) <= PASS {
                self.due = self.due.max(Some(world.now + pause));
            }
        }
        failures.insert(world.now);
    }
}

/// A check, of whose liveness rules some must not be broken for long.
pub(super) struct Prompt<C> {
    check: C,
    /// The rules that depend on no kubelet, and on no request that is retried after a refusal.
    rules: &'static [&'static str],
    /// The time and the horizon of the last sample.
    sampled: Option<(Timestamp, Timestamp)>,
    /// What all samples since a time have found.
    lasting: Option<(Violation, Timestamp)>,
    retries: Retries,
    patience: Duration,
}

impl<C> Prompt<C> {
    pub(super) fn new(check: C, rules: &'static [&'static str]) -> Self {
        Self { check, rules, sampled: None, lasting: None, retries: Retries::default(), patience: PATIENCE }
    }

    /// For a controller with longer pauses of its own.
    pub(super) fn within(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }
}

impl<C: Check> Check for Prompt<C> {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.check.observe(occurrence, world)?;
        self.retries.observe(occurrence, world);
        // A violation that ends and returns between two samples has not lasted.
        if self.lasting.is_some()
            && matches!(occurrence, Occurrence::Write(_))
            && self.check.settled(world).is_ok()
        {
            self.lasting = None;
        }
        if self.sampled.is_some_and(|(at, _)| world.now < at + PERIOD) {
            return Ok(());
        }
        // A fault stops the horizon.
        let last = self.sampled.replace((world.now, world.horizon()));
        let is_healthy = last.is_none_or(|(_, horizon)| horizon < world.horizon())
            && self.retries.due.is_none_or(|due| due < world.now);
        let found = is_healthy.then(|| self.check.settled(world).err()).flatten();
        match (found.filter(|found| self.rules.contains(&&*found.rule)), &self.lasting) {
            (Some(found), Some((known, since))) if found == *known => {
                if *since + self.patience < world.horizon() {
                    let detail = format!("since {since}, {}", found.detail);
                    return Err(Violation { rule: format!("{}-promptly", found.rule), detail });
                }
            }
            (found, _) => self.lasting = found.map(|found| (found, world.now)),
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        self.check.settled(world)
    }
}

#[cfg(test)]
mod tests {
    use isopod_fixtures::named;

    use super::super::namespaces::Namespaces;
    use super::super::scene::{Scene, request};
    use super::*;
    use crate::script::{Effect, RequestFilter, Span};
    use crate::world::Component;

    #[test]
    fn a_violation_may_last_only_during_a_fault() {
        for (has_fault, expected) in [(true, ""), (false, "default-account-exists-promptly")] {
            let mut scene = Scene::new(Prompt::new(Namespaces::default(), &["default-account-exists"]));
            scene.put("Namespace", named("d"));
            if has_fault {
                scene.begin(Fault::Crash { of: Component::ControllerManager(0), lasts: Span::seconds(90) });
            }
            let verdicts = [(); 6].map(|()| {
                scene.wait();
                scene.write(Component::User, "Lease", named("l"))
            });
            assert_eq!([&verdicts[2], &verdicts[5]], ["", expected]);
        }
    }

    #[test]
    fn a_violation_that_ends_between_samples_has_not_lasted() {
        let mut scene = Scene::new(Prompt::new(Namespaces::default(), &["default-account-exists"]));
        for _ in 0..8 {
            scene.put("Namespace", named("d"));
            scene.wait();
            assert_eq!(scene.write(Component::User, "Lease", named("l")), "");
            assert_eq!(scene.remove(Component::User, "Namespace", "d"), "");
        }
    }

    #[test]
    fn a_violation_may_last_while_a_flaky_controller_backs_off() {
        let broken = "default-account-exists-promptly";
        let hurried = [[1; 14].as_slice(), &[41]].concat();
        let cases: [(&[_], &str); 4] =
            [(&[0, 5, 10, 20, 40], ""), (&[0, 5, 10, 30, 30], broken), (&hurried, ""), (&[0, 41], broken)];
        for (pauses, expected) in cases {
            let mut scene = Scene::new(Prompt::new(Namespaces::default(), &["default-account-exists"]));
            scene.begin(Fault::Flaky {
                of: Component::ControllerManager(0),
                matching: RequestFilter::default(),
                one_in: 2,
                effect: Effect::Error,
                lasts: Span::seconds(900),
            });
            for &seconds in pauses {
                let failure = Occurrence::Response { request: request("serviceaccounts"), status: 500 };
                assert!(scene.after(seconds * 1000, &failure).is_ok());
            }
            scene.put("Namespace", named("d"));
            let verdicts = [(); 14].map(|()| {
                scene.wait();
                scene.write(Component::User, "Lease", named("l"))
            });
            assert_eq!([&verdicts[7], &verdicts[13]], [expected, broken]);
        }
    }
}
