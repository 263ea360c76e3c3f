//! Graceful node shutdown: the order in which pods are terminated, and their grace periods.

use isopod_api::view::core::Pod;
use isopod_rules::priority::{SYSTEM_CRITICAL, priority};

use crate::admit::Refusal;
use crate::pod_state::Ending;
use crate::spec;

/// The status reason and message of pods that a node shutdown terminates.
pub const REASON: &str = "Terminated";
const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// The shutdown grace period of pods from one priority up to the next period's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The lowest priority.
    pub priority: i64,
    /// The grace period in seconds.
    pub grace_seconds: i64,
}

/// The two periods of `shutdownGracePeriod`, whose last `critical_seconds` are for critical pods. Empty if it is zero.
#[must_use]
pub fn periods(seconds: i64, critical_seconds: i64) -> Vec<Period> {
    if seconds <= 0 || critical_seconds > seconds {
        return Vec::new();
    }
    let first = Period { priority: 0, grace_seconds: seconds - critical_seconds };
    vec![first, Period { priority: SYSTEM_CRITICAL, grace_seconds: critical_seconds }]
}

/// The index of a pod's period, by its priority. `periods` is sorted by priority and not empty.
#[must_use]
pub fn period_of(periods: &[Period], pod: &Pod) -> usize {
    let priority = priority(pod);
    // Pods below the lowest priority use the lowest period.
    periods.iter().rposition(|period| period.priority <= priority).unwrap_or(0)
}

/// The termination of a pod for shutdown. Its own grace period is capped at that of `period`.
#[must_use]
pub fn ending(pod: &Pod, period: Period) -> Ending {
    Ending {
        reason: REASON.to_owned(),
        message: MESSAGE.to_owned(),
        grace_seconds: Some(spec::grace_seconds(pod).min(period.grace_seconds)),
        rejected: false,
        disruption: Some(MESSAGE.to_owned()),
    }
}

/// The rejection of new pods during a shutdown.
#[must_use]
pub fn refusal() -> Refusal {
    Refusal {
        reason: "NodeShutdown".to_owned(),
        message: "Pod was rejected: Pod was rejected as the node is shutting down.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    fn pod(priority: Option<i32>, grace: i64) -> Pod {
        Pod::from_json(json!({"spec": {"priority": priority, "terminationGracePeriodSeconds": grace}}))
    }

    /// Cases as in upstream's tests of its shutdown manager.
    #[test]
    fn shutdown_period_is_chosen_by_pod_priority() {
        let list = [(1, 10), (1000, 20), (10_000, 30), (100_000, 40)];
        let list = list.map(|(priority, grace_seconds)| Period { priority, grace_seconds });
        for (priority, want) in [
            (None, 0),
            (Some(-5), 0),
            (Some(1), 0),
            (Some(999), 0),
            (Some(1000), 1),
            (Some(9999), 1),
            (Some(100_000), 3),
            (Some(2_000_000_000), 3),
        ] {
            assert_eq!(period_of(&list, &pod(priority, 30)), want, "{priority:?}");
        }
        let grace = |own| ending(&pod(None, own), list[1]).grace_seconds;
        assert_eq!((grace(5), grace(30)), (Some(5), Some(20)));
    }

    #[test]
    fn critical_pods_get_the_last_part_of_the_shutdown_grace_period() {
        let seconds = |all, critical| {
            periods(all, critical).iter().map(|p| (p.priority, p.grace_seconds)).collect::<Vec<_>>()
        };
        assert_eq!(seconds(30, 10), [(0, 20), (SYSTEM_CRITICAL, 10)]);
        assert_eq!(seconds(30, 0), [(0, 30), (SYSTEM_CRITICAL, 0)]);
        assert_eq!((seconds(0, 0).len(), seconds(10, 30).len()), (0, 0));
    }
}
