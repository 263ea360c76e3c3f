//! What a component of the control plane must know.

use std::collections::BTreeMap;
use std::mem::discriminant;

use jiff::Timestamp;

use crate::script::Fault;
use crate::world::{Component, Occurrence, World};

/// When one fact last changed, for each object. A restore changes every fact.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<String, Timestamp>);

impl Changes {
    /// Notes that the fact has just changed, if it has.
    pub(super) fn note(&mut self, key: &str, has_changed: bool, world: &World) {
        if has_changed {
            self.0.insert(key.to_owned(), world.now);
        }
    }

    /// The time of the last change.
    pub(super) fn last(&self, key: &str, world: &World) -> Timestamp {
        self.0.get(key).copied().max(world.restored).unwrap_or(Timestamp::MIN)
    }

    /// Whether every cache has the fact as it is.
    pub(super) fn is_known(&self, key: &str, world: &World) -> bool {
        self.last(key, world) < world.horizon()
    }
}

/// The faults after which a component may not know its own writes: it has lost a response or its memory, or the write
/// was that of another leader. A stale cache is not one of them.
#[derive(Default)]
pub(super) struct Disruptions {
    ended: Vec<(Timestamp, Fault)>,
}

impl Disruptions {
    pub(super) fn observe(&mut self, occurrence: &Occurrence, world: &World) {
        if let Occurrence::FaultEnded(fault) = occurrence {
            self.ended.push((world.now, fault.clone()));
        }
    }

    /// Whether one has hit a process of this role, such as `Component::Scheduler`, or an API server since a time.
    pub(super) fn hit(&self, role: fn(u8) -> Component, since: Timestamp, world: &World) -> bool {
        let recent = self.ended.iter().filter(|(end, _)| *end >= since).map(|(_, fault)| fault);
        recent.chain(&world.faults).any(|fault| match fault {
            _ if fault.is_slow_list() => false,
            Fault::Crash { of, .. } | Fault::Partition { of, .. } | Fault::Requests { of, .. } => {
                matches!(of, Component::ApiServer(_)) || discriminant(of) == discriminant(&role(0))
            }
            Fault::Restore => true,
            _ => false,
        })
    }
}
