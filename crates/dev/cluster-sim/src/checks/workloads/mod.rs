//! Safety of workloads, judged at the write or the container start that breaks it.
//!
//! A controller acts on caches, so its write is right if any state that it could have seen justifies it: see
//! [`sight`]. What a kubelet or an API server knows at first hand is judged against the truth.

mod sight;
mod terms;

mod cronjob;
mod daemonset;
mod deployment;
mod disruption;
mod generation;
mod job;
mod job_counts;
mod job_terms;
mod ownership;
mod pod;
mod pod_removal;
mod replicaset;
mod statefulset;
mod statefulset_claims;
mod statefulset_identity;
#[cfg(test)]
mod trial;

use isopod_api::Value;

use super::{Check, Verdict};
use crate::script::Fault;
use crate::world::{ContainerChange, Occurrence, World, Write};

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![
        check::<pod::Lifecycle>(),
        check::<pod_removal::Removals>(),
        check::<generation::Generations>(),
        check::<ownership::Ownership>(),
        check::<replicaset::Sizes>(),
        check::<deployment::Rollouts>(),
        check::<statefulset::Order>(),
        check::<statefulset_claims::Retention>(),
        check::<statefulset_identity::Identity>(),
        check::<daemonset::Daemons>(),
        check::<job::Jobs>(),
        check::<job_counts::Ledger>(),
        check::<cronjob::Schedules>(),
        check::<disruption::Budgets>(),
    ]
}

/// The rules of one subject. A restore of the store resets what they remember.
trait Rules: Default + Send + 'static {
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

struct Checked<R>(R);

fn check<R: Rules>() -> Box<dyn Check> {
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
