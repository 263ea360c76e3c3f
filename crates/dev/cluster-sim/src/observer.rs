//! Receives the occurrences of a run, and passes each to the world and the checks before anything else happens.

use std::sync::Arc;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::checks::{Check, Violation};
use crate::isolation;
use crate::script::Setup;
use crate::world::{Occurrence, World};

/// A handle on the state of a run.
#[derive(Clone)]
pub struct Observer(Arc<Mutex<State>>);

struct State {
    world: World,
    checks: Vec<Box<dyn Check>>,
    violation: Option<Violation>,
}

impl Observer {
    /// An observer of an empty cluster.
    pub fn new(setup: Setup, checks: Vec<Box<dyn Check>>) -> Self {
        Self(Arc::new(Mutex::new(State { world: World::new(setup), checks, violation: None })))
    }

    /// Reports what has just happened.
    pub fn record(&self, occurrence: Occurrence) {
        let State { world, checks, violation } = &mut *self.0.lock();
        world.apply(isolation::now(), &occurrence);
        if violation.is_none() {
            *violation = checks.iter_mut().find_map(|check| check.observe(&occurrence, world).err());
        }
    }

    /// The current state. Drop it before an `await` or [`Observer::record`].
    pub fn world(&self) -> MappedMutexGuard<'_, World> {
        MutexGuard::map(self.0.lock(), |state| &mut state.world)
    }
}
