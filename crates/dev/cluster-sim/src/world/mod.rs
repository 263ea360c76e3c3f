//! What is true in the simulated cluster, whatever its components believe.

mod component;
mod history;
mod objects;
mod occurrence;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;

pub use component::{Component, Sender, node_name};
pub use history::{History, Version};
pub use objects::{Objects, describe, kind_of};
pub use occurrence::{ContainerChange, Occurrence, Request, RunningContainer, Verb, Write};

use crate::isolation::START;
use crate::script::{Fault, Setup};

/// How long a change may take to pass through a chain of controllers on a healthy network.
const PROPAGATION: Duration = Duration::from_secs(3);

/// How long caches may stay behind after a fault: informers and work queues back off.
const RECOVERY: Duration = Duration::from_secs(60);

/// The state after the last occurrence.
#[derive(Clone, Debug)]
pub struct World {
    /// The cluster's shape.
    pub setup: Setup,
    /// The time of the last occurrence.
    pub now: Timestamp,
    /// The store's objects.
    pub objects: Objects,
    /// Every Event that was written, also if it has expired.
    pub events: Objects,
    /// What a cache may still hold.
    pub history: History,
    /// The containers that run on all nodes.
    pub containers: BTreeSet<RunningContainer>,
    /// The faults that have begun and not ended.
    pub faults: Vec<Fault>,
    /// When the store was last restored.
    pub restored: Option<Timestamp>,
    /// The last period in which caches could be behind. It has no end while a fault lasts.
    stale: Option<(Timestamp, Option<Timestamp>)>,
}

/// Whether a fault keeps a component of the control plane from seeing or doing something in time.
fn delays_control_plane(fault: &Fault) -> bool {
    match fault {
        Fault::Crash { of, .. }
        | Fault::Partition { of, .. }
        | Fault::StaleCache { of, .. }
        | Fault::Requests { of, .. } => !matches!(of, Component::Kubelet(_) | Component::User),
        Fault::Restore => true,
        _ => false,
    }
}

impl World {
    /// A cluster without objects.
    pub fn new(setup: Setup) -> Self {
        Self {
            setup,
            now: START,
            objects: Objects::default(),
            events: Objects::default(),
            history: History::default(),
            containers: BTreeSet::new(),
            faults: Vec::new(),
            restored: None,
            stale: None,
        }
    }

    /// The control plane has seen every write before this time. A component cannot be blamed for missing a later write of
    /// another one, but must always account for its own.
    pub fn horizon(&self) -> Timestamp {
        self.stale_since().unwrap_or(self.now) - PROPAGATION
    }

    fn stale_since(&self) -> Option<Timestamp> {
        self.stale.filter(|(_, end)| end.is_none_or(|end| self.now <= end)).map(|(start, _)| start)
    }

    /// Applies an occurrence.
    pub fn apply(&mut self, now: Timestamp, occurrence: &Occurrence) {
        self.now = now;
        match occurrence {
            Occurrence::Write(write) if write.kind == "Event" => self.events.insert(write.object().clone()),
            Occurrence::Write(Write { new: Some(object), .. }) => self.objects.insert(object.clone()),
            Occurrence::Write(write) => self.objects.remove(write.object()),
            Occurrence::Response { .. } => {}
            Occurrence::Container(ContainerChange { container, exit_code: None }) => {
                self.containers.insert(container.clone());
            }
            Occurrence::Container(ContainerChange { container, .. }) => {
                self.containers.remove(container);
            }
            Occurrence::FaultBegan(fault) => {
                if delays_control_plane(fault) {
                    self.stale = Some((self.stale_since().unwrap_or(now), None));
                }
                self.faults.push(fault.clone());
            }
            Occurrence::FaultEnded(fault) => {
                if let Some(position) = self.faults.iter().position(|other| other == fault) {
                    self.faults.remove(position);
                }
                if let Some((_, end @ None)) = &mut self.stale
                    && !self.faults.iter().any(delays_control_plane)
                {
                    *end = Some(now + RECOVERY);
                }
            }
            Occurrence::Restored(objects) => {
                self.objects = Objects::default();
                objects.iter().for_each(|object| self.objects.insert(object.clone()));
                self.restored = Some(now);
            }
        }
        self.history.record(now, occurrence);
        self.history.forget_before(self.horizon());
    }
}
