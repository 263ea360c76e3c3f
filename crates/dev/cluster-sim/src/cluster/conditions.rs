//! The faults that are in force, which the network and the store's connections consult for every message.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::script::Fault;
use crate::world::Component;

/// How long a connection survives a partition.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The faults in force. One that has begun twice is listed twice.
#[derive(Clone, Default)]
pub(super) struct Conditions(Arc<watch::Sender<Vec<Fault>>>);

/// Whether a fault cuts a process off. The user and the storage driver have no state to lose, so their crash is only that.
pub(super) fn cuts_off(fault: &Fault, component: Component) -> bool {
    match fault {
        Fault::Partition { of, .. } => *of == component,
        Fault::Crash { of: of @ (Component::User | Component::StorageDriver), .. } => *of == component,
        _ => false,
    }
}

impl Conditions {
    pub(super) fn begin(&self, fault: &Fault) {
        self.0.send_modify(|faults| faults.push(fault.clone()));
    }

    pub(super) fn end(&self, fault: &Fault) {
        self.0.send_modify(|faults| {
            if let Some(position) = faults.iter().position(|other| other == fault) {
                faults.remove(position);
            }
        });
    }

    pub(super) fn any(&self, is_wanted: impl FnMut(&Fault) -> bool) -> bool {
        self.0.borrow().iter().any(is_wanted)
    }

    pub(super) fn find_map<T>(&self, select: impl FnMut(&Fault) -> Option<T>) -> Option<T> {
        self.0.borrow().iter().find_map(select)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<Fault>> {
        self.0.subscribe()
    }

    /// Carries one message of a process, and returns whether it arrives. Time passes in either case, so that no retry loop
    /// can spin. In a partition the sender learns of the loss at once, or when the connection is reset or times out.
    pub(super) async fn carry(&self, of: Component, latency: Latency) -> bool {
        tokio::time::sleep(latency.draw()).await;
        if !self.any(|fault| cuts_off(fault, of)) {
            return true;
        }
        if rand::random() {
            let mut faults = self.subscribe();
            let healed = faults.wait_for(|faults| !faults.iter().any(|fault| cuts_off(fault, of)));
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, healed).await;
        }
        false
    }
}

/// The longest time that a message takes.
#[derive(Clone, Copy)]
pub(super) struct Latency(pub(super) Duration);

impl Latency {
    /// The time of one message, in whole milliseconds, which is the resolution of timers.
    pub(super) fn draw(self) -> Duration {
        let longest = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(rand::random_range(1..=longest.max(1)))
    }
}
