//! Whether the node's view of the cluster is current. Upstream's kubelet stays Ready with a stale one.
//!
//! The pod watch checks and repairs itself ([`Freshness`]). The heartbeat adds what a watch cannot know: that the API
//! server is reachable, and that the store has lost an acknowledged write, as after a restore of its files.
//!
//! Only time between successful heartbeats counts towards staleness. So an outage of the API server, a suspended
//! process or a clock change never makes the node NotReady afterwards.
//!
//! A node that reports Ready must be able to start new pods, so one that can neither list nor watch its pods is not
//! Ready.

use std::time::Duration;

use isopod_client::Freshness;
use isopod_client::recovery::{self, Remedy};
use parking_lot::Mutex;

/// The reason of the `Ready` condition.
pub(crate) const REASON: &str = "ClusterViewStale";
/// Time without a confirmation after which another API server is tried. A working watch needs at most 25 s.
const FAIL_OVER_AFTER: Duration = Duration::from_secs(30);
/// Time without a confirmation after which the node is not Ready: the default duration of its Lease.
const STALE_AFTER: Duration = Duration::from_secs(40);

/// Compares the heartbeat with the pod watch.
#[derive(Default)]
pub(crate) struct View {
    pub(crate) pods: Freshness,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The watch's count at the last heartbeat.
    confirmations: u64,
    /// For how long heartbeats have succeeded at that count.
    unconfirmed: Duration,
    /// Whether the last heartbeat succeeded; `None` before the first.
    is_connected: Option<bool>,
    /// Why the view was stale at that count. It is kept, so that the node's status is written once.
    stale: Option<String>,
}

impl State {
    /// Records a heartbeat that succeeded `interval` after the last one. Returns whether to fail over.
    fn renewed(&mut self, confirmations: u64, interval: Duration) -> bool {
        let was_connected = self.is_connected.replace(true) == Some(true);
        if self.confirmations != confirmations {
            (self.confirmations, self.unconfirmed, self.stale) = (confirmations, Duration::ZERO, None);
            return false;
        }
        let periods = |time: Duration| time.as_secs() / FAIL_OVER_AFTER.as_secs();
        let before = self.unconfirmed;
        if was_connected {
            self.unconfirmed += interval;
        }
        periods(self.unconfirmed) > periods(before)
    }
}

impl View {
    /// Records a heartbeat. Returns whether the view has become stale.
    pub(crate) fn renewed(&self, interval: Duration) -> bool {
        let mut state = self.state.lock();
        if state.is_connected == Some(false) {
            recovery::request(Remedy::Retry);
        }
        if state.renewed(self.pods.confirmations(), interval) {
            recovery::fail_over();
        }
        if state.unconfirmed < STALE_AFTER || state.stale.is_some() {
            return false;
        }
        let cause = self.pods.failure().unwrap_or_else(|| "no response".to_owned());
        tracing::error!(cause, "failed to list and watch this node's pods, reporting NotReady");
        state.stale =
            Some(format!("kubelet reaches the API server, but cannot list or watch its pods: {cause}"));
        true
    }

    /// Records a failed heartbeat.
    pub(crate) fn failed(&self) {
        self.state.lock().is_connected = Some(false);
    }

    /// Why the view is stale, if it is. That ends with the watch's next confirmation.
    pub(crate) fn staleness(&self) -> Option<String> {
        let state = self.state.lock();
        state.stale.clone().filter(|_| state.confirmations == self.pods.confirmations())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Heartbeats 10 s apart: a digit succeeds at that count of confirmations, `x` fails. The result has `f` for a
    /// failover and `S` while the view is stale.
    fn run(heartbeats: &str) -> String {
        let mut state = State::default();
        let step = |heartbeat: char| {
            let Some(confirmations) = heartbeat.to_digit(10) else {
                state.is_connected = Some(false);
                return '.';
            };
            match state.renewed(confirmations.into(), Duration::from_secs(10)) {
                true => 'f',
                false if state.unconfirmed >= STALE_AFTER => 'S',
                false => '.',
            }
        };
        heartbeats.chars().map(step).collect()
    }

    #[test]
    fn watch_staleness_counts_only_time_between_successful_heartbeats() {
        for (case, heartbeats, expected) in [
            ("healthy", "11122233", "........"),
            ("dead watch", "111111112", "...fSSfS."),
            ("never listed", "00000", "...fS"),
            ("outage", "111xxxxxxxx12", "............."),
            ("flapping heartbeats", "11x11x11x11", ".......f..S"),
        ] {
            assert_eq!(run(heartbeats), expected, "{case}");
        }
    }
}
