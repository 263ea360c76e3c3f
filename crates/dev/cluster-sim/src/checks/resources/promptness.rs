//! Holds a healthy control plane to its liveness rules during the script too, and within a deadline.
//!
//! At the end of a run, a missed wake-up has usually been repaired by a later event or by a periodic pass.

use std::time::Duration;

use jiff::Timestamp;

use crate::checks::{Check, Verdict, Violation};
use crate::world::{Occurrence, World};

/// The time between two samples. Heartbeats make sure that something occurs.
const PERIOD: Duration = Duration::from_secs(5);

/// How long one violation may last. That covers two periodic passes of the volume binder.
const PATIENCE: Duration = Duration::from_secs(40);

/// A check, of whose liveness rules some must not be broken for long.
pub(super) struct Prompt<C> {
    check: C,
    /// The rules that depend on no kubelet, and on no request that is retried after a refusal.
    rules: &'static [&'static str],
    /// The time and the horizon of the last sample.
    sampled: Option<(Timestamp, Timestamp)>,
    /// What all samples since a time have found.
    lasting: Option<(Violation, Timestamp)>,
}

impl<C> Prompt<C> {
    pub(super) fn new(check: C, rules: &'static [&'static str]) -> Self {
        Self { check, rules, sampled: None, lasting: None }
    }
}

impl<C: Check> Check for Prompt<C> {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.check.observe(occurrence, world)?;
        if self.sampled.is_some_and(|(at, _)| world.now < at + PERIOD) {
            return Ok(());
        }
        // A fault stops the horizon.
        let last = self.sampled.replace((world.now, world.horizon()));
        let is_healthy = last.is_none_or(|(_, horizon)| horizon < world.horizon());
        let found = is_healthy.then(|| self.check.settled(world).err()).flatten();
        match (found.filter(|found| self.rules.contains(&&*found.rule)), &self.lasting) {
            (Some(found), Some((known, since))) if found == *known => {
                if *since + PATIENCE < world.horizon() {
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
    use super::super::scene::Scene;
    use super::*;
    use crate::script::{Fault, Span};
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
}
