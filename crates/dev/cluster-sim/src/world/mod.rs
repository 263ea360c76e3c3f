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
use crate::script::{Effect, Fault, Setup};

/// How long a change may take to pass through a chain of controllers on a healthy network.
const PROPAGATION: Duration = Duration::from_secs(3);

/// How often a change may suffer a lag: when a watch resumes, and in a chain of controllers.
const LAGS_MAX: u32 = 3;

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
    /// The start of the last period in which caches could be behind by any time.
    stale_since: Option<Timestamp>,
    /// Its end, unless a fault still lasts.
    recovered: Timestamp,
    /// Whether a fault prolongs that period.
    is_delayed: bool,
    /// What lagging watches add to the propagation of a change.
    lag: Duration,
    /// The horizon at the last occurrence. A new fault cannot undo what has been seen.
    seen: Timestamp,
}

/// Whether a fault keeps a component of the control plane from seeing or doing something in time.
fn delays_control_plane(fault: &Fault) -> bool {
    match fault {
        Fault::Requests { effect: Effect::DelayCommit(_), .. } | Fault::Restore => true,
        Fault::Crash { of, .. }
        | Fault::Partition { of, .. }
        | Fault::StaleCache { of, .. }
        | Fault::Requests { of, .. } => !matches!(of, Component::Kubelet(_) | Component::User),
        _ => false,
    }
}

/// How long components may stay behind after such a fault.
fn recovery(fault: &Fault) -> Duration {
    Duration::from_secs(match fault {
        // One retry.
        Fault::Requests { count: 1, matching, .. } if matching.resource.as_deref() != Some("leases") => 15,
        // An election. The new process has no back-off.
        Fault::Crash { of: Component::ControllerManager(_) | Component::Scheduler(_), .. } => 30,
        // Informers and work queues back off.
        _ => 60,
    })
}

/// The longest lag between the store and a cache of the control plane.
fn longest_lag(history: &History) -> Duration {
    let (mut server, mut client) = (Duration::ZERO, Duration::ZERO);
    for fault in history.faults() {
        match fault {
            Fault::Lag { of: Component::ApiServer(_), by, .. } => server = server.max(by.0),
            Fault::Lag { of: Component::Kubelet(_) | Component::User, .. } => {}
            Fault::Lag { by, .. } => client = client.max(by.0),
            _ => {}
        }
    }
    server + client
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
            stale_since: None,
            recovered: START,
            is_delayed: false,
            lag: Duration::ZERO,
            seen: Timestamp::MIN,
        }
    }

    /// The control plane has seen every write before this time. A component cannot be blamed for missing a later write of
    /// another one, but must always account for its own.
    pub fn horizon(&self) -> Timestamp {
        self.seen.max(self.stale_since().unwrap_or(self.now) - PROPAGATION - self.lag)
    }

    fn stale_since(&self) -> Option<Timestamp> {
        self.stale_since.filter(|_| self.is_delayed || self.now <= self.recovered)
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
                    self.stale_since = self.stale_since().or(Some(now));
                    self.is_delayed = true;
                }
                self.faults.push(fault.clone());
            }
            Occurrence::FaultEnded(fault) => {
                if let Some(position) = self.faults.iter().position(|other| other == fault) {
                    self.faults.remove(position);
                }
                if delays_control_plane(fault) {
                    self.recovered = self.recovered.max(now + recovery(fault));
                    self.is_delayed = self.faults.iter().any(delays_control_plane);
                }
            }
            Occurrence::Restored(objects) => {
                self.objects = Objects::default();
                objects.iter().for_each(|object| self.objects.insert(object.clone()));
                self.restored = Some(now);
            }
        }
        self.history.record(now, occurrence);
        self.lag = LAGS_MAX * longest_lag(&self.history);
        self.seen = self.horizon();
        self.history.forget_before(self.seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Span;

    #[test]
    fn a_lag_keeps_the_horizon_at_a_distance_and_never_moves_it_back() {
        let of = Component::ControllerManager(0);
        let lag = Fault::Lag { of, resource: None, by: Span::seconds(2), lasts: Span::default() };
        let mut world = World::new(Setup::default());
        let mut age_after = |seconds, occurrence| {
            world.apply(START + Duration::from_secs(seconds), &occurrence);
            world.now.duration_since(world.horizon()).as_secs()
        };
        let tick = || Occurrence::FaultEnded(Fault::Snapshot);
        assert_eq!(age_after(0, tick()), 3);
        assert_eq!(age_after(0, Occurrence::FaultBegan(lag.clone())), 3);
        assert_eq!(age_after(100, Occurrence::FaultEnded(lag)), 9);
        assert_eq!(age_after(110, tick()), 9);
        assert_eq!(age_after(111, tick()), 3);
    }
}
