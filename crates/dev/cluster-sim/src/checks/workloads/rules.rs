//! Adapts the rules of one subject to a [`Check`].

use isopod_api::Value;

use crate::checks::{Check, Verdict};
use crate::script::Fault;
use crate::world::{ContainerChange, Occurrence, World, Write};

/// The rules of one subject. A restore of the store resets what they remember.
pub(super) trait Rules: Default + Send + 'static {
    /// Judges a write of anything but an Event or a Lease.
    fn write(&mut self, write: &Write, world: &World) -> Verdict;

    fn container(&mut self, _change: &ContainerChange, _world: &World) -> Verdict {
        Ok(())
    }

    fn fault_began(&mut self, _fault: &Fault, _world: &World) {}

    fn fault_ended(&mut self, _fault: &Fault, _world: &World) {}

    /// Starts again from the objects of a snapshot.
    fn restored(&mut self, _objects: &[Value]) {
        *self = Self::default();
    }
}

pub(super) struct Checked<R>(pub(super) R);

pub(super) fn check<R: Rules>() -> Box<dyn Check> {
    Box::new(Checked(R::default()))
}

impl<R: Rules> Check for Checked<R> {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        match occurrence {
            Occurrence::Write(write) if !write.is_routine() => return self.0.write(write, world),
            Occurrence::Container(change) => return self.0.container(change, world),
            Occurrence::FaultBegan(fault) => self.0.fault_began(fault, world),
            Occurrence::FaultEnded(fault) => self.0.fault_ended(fault, world),
            Occurrence::Restored(objects) => self.0.restored(objects),
            _ => {}
        }
        Ok(())
    }
}
