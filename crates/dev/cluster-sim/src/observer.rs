//! Receives the occurrences of a run, and passes each to the world and the checks before anything else happens.

use std::sync::Arc;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::checks::{Check, Violation};
use crate::isolation;
use crate::run::options::Options;
use crate::run::outcome::{Digest, Outcome};
use crate::run::trace;
use crate::script::Setup;
use crate::world::{Occurrence, World};

/// A handle on the state of a run.
#[derive(Clone)]
pub struct Observer(Arc<Shared>);

struct Shared {
    options: Options,
    state: Mutex<State>,
    /// Has its own lock, because a check that panics holds the other.
    violation: Mutex<Option<Violation>>,
    violated: Notify,
}

/// Sees each occurrence until it returns `true`.
type Condition = Box<dyn FnMut(&Occurrence, &World) -> bool + Send>;

struct State {
    world: World,
    checks: Vec<Box<dyn Check>>,
    /// The index of the check that was last found unsettled.
    obstacle: usize,
    awaited: Option<(Condition, oneshot::Sender<()>)>,
    outcome: Outcome,
    digest: Digest,
    is_finished: bool,
}

impl Observer {
    /// An observer of an empty cluster.
    pub fn new(setup: Setup, checks: Vec<Box<dyn Check>>) -> Self {
        Self::with_options(setup, checks, Options::default())
    }

    pub(crate) fn with_options(setup: Setup, checks: Vec<Box<dyn Check>>, options: Options) -> Self {
        let state = Mutex::new(State {
            world: World::new(setup),
            checks,
            obstacle: 0,
            awaited: None,
            outcome: Outcome::default(),
            digest: Digest::default(),
            is_finished: false,
        });
        Self(Arc::new(Shared { options, state, violation: Mutex::default(), violated: Notify::new() }))
    }

    /// Reports what has just happened.
    pub fn record(&self, occurrence: Occurrence) {
        let State { world, checks, awaited, outcome, digest, is_finished, .. } = &mut *self.0.state.lock();
        world.apply(isolation::now(), &occurrence);
        if *is_finished || self.has_failed() {
            return;
        }
        outcome.statistics.count(&occurrence);
        digest.add(world.now, &occurrence);
        if self.0.options.trace {
            trace::occurrence(&occurrence);
        }
        // Every check sees it, since the run goes on if a rule is ignored.
        for violation in checks.iter_mut().filter_map(|check| check.observe(&occurrence, world).err()) {
            self.fail(violation);
        }
        let has_ended = |(condition, waiter): &mut (Condition, oneshot::Sender<()>)| {
            waiter.is_closed() || condition(&occurrence, world)
        };
        if let Some((_, waiter)) = awaited.take_if(has_ended) {
            let _ = waiter.send(());
        }
    }

    /// The current state. Drop it before an `await` or [`Observer::record`].
    pub fn world(&self) -> MappedMutexGuard<'_, World> {
        MutexGuard::map(self.0.state.lock(), |state| &mut state.world)
    }

    /// Ends the run, unless the rule is ignored. The first violation counts.
    pub fn fail(&self, violation: Violation) {
        if !self.0.options.ignores(&violation) {
            self.0.violation.lock().get_or_insert(violation);
            self.0.violated.notify_one();
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.0.violation.lock().is_some()
    }

    /// Waits for a violation.
    pub(crate) async fn failed(&self) {
        self.0.violated.notified().await;
    }

    /// Waits for the occurrence that meets a condition. Only one caller can wait.
    pub(crate) async fn until(&self, condition: impl FnMut(&Occurrence, &World) -> bool + Send + 'static) {
        let (waiter, met) = oneshot::channel();
        self.0.state.lock().awaited = Some((Box::new(condition), waiter));
        let _ = met.await;
    }

    /// The liveness rules that do not hold yet, in the order of the checks.
    pub(crate) fn unsettled(&self) -> Vec<Violation> {
        let State { world, checks, .. } = &mut *self.0.state.lock();
        world.now = isolation::now();
        let violations = checks.iter().filter_map(|check| check.settled(world).err());
        violations.filter(|violation| !self.0.options.ignores(violation)).collect()
    }

    /// Whether all liveness rules hold. It is cheaper than [`Observer::unsettled`], since it stops at the first that does
    /// not, and starts with the check that was in the way the last time.
    pub(crate) fn is_settled(&self) -> bool {
        let State { world, checks, obstacle, .. } = &mut *self.0.state.lock();
        world.now = isolation::now();
        let is_in_the_way = |&index: &usize| {
            checks[index].settled(world).is_err_and(|violation| !self.0.options.ignores(&violation))
        };
        let found = (*obstacle..checks.len()).chain(0..*obstacle).find(is_in_the_way);
        *obstacle = found.unwrap_or_default();
        found.is_none()
    }

    /// The outcome so far.
    pub(crate) fn outcome(&self) -> MappedMutexGuard<'_, Outcome> {
        MutexGuard::map(self.0.state.lock(), |state| &mut state.outcome)
    }

    /// Ends the observation: what tasks report while they are dropped is no part of the run.
    pub(crate) fn finish(&self) -> Outcome {
        let mut state = self.0.state.lock();
        state.is_finished = true;
        state.outcome.statistics.simulated = isolation::since(isolation::START);
        let violation = self.0.violation.lock().clone();
        Outcome { violation, digest: state.digest.value(), ..std::mem::take(&mut state.outcome) }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::checks::{Verdict, require};
    use crate::script::Fault;

    struct Broken(&'static str);

    impl Check for Broken {
        fn observe(&mut self, _: &Occurrence, world: &World) -> Verdict {
            self.settled(world)
        }

        fn settled(&self, _: &World) -> Verdict {
            require(false, self.0, String::new)
        }
    }

    /// Holds while this many faults last.
    struct Faults(std::ops::Range<usize>);

    impl Check for Faults {
        fn settled(&self, world: &World) -> Verdict {
            require(self.0.contains(&world.faults.len()), "faults", String::new)
        }
    }

    #[test]
    fn a_check_before_the_last_obstacle_is_asked_again() {
        let checks = [0..2, 1..3].map(|range| Box::new(Faults(range)) as Box<dyn Check>);
        let observer = Observer::new(Setup::default(), checks.into());
        assert!(!observer.is_settled());
        (0..2).for_each(|_| observer.record(Occurrence::FaultBegan(Fault::Snapshot)));
        assert!(!observer.is_settled());
        observer.record(Occurrence::FaultEnded(Fault::Snapshot));
        assert!(observer.is_settled());
    }

    #[test]
    fn the_first_rule_that_is_not_ignored_ends_the_run() {
        let checks = ["known-bug", "first", "second"].map(|rule| Box::new(Broken(rule)) as Box<dyn Check>);
        let options = Options { ignore: vec!["known".to_owned()], ..Options::default() };
        let observer = Observer::with_options(Setup::default(), checks.into(), options);
        assert_eq!(observer.unsettled().len(), 2);
        assert!(observer.failed().now_or_never().is_none());
        observer.record(Occurrence::FaultBegan(Fault::Snapshot));
        assert!(observer.failed().now_or_never().is_some());
        assert_eq!(observer.finish().violation.unwrap().rule, "first");
    }
}
