//! The backoff before a Job replaces failed pods.
//!
//! Failures are remembered between passes, as upstream: a pod that was deleted and counted looks the same as one that
//! the controller removed deliberately, and it may be gone before its backoff expires.

use std::collections::BTreeSet;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_backoff::Exponential;
use jiff::Timestamp;

use crate::meta::{plus_seconds, until};
use crate::pods;

/// Delay after the first failure, doubled for each that follows, and its limit.
const DELAY_MIN: Duration = Duration::from_secs(10);
const DELAY_MAX: Duration = Duration::from_secs(600);
/// More failures than this do not lengthen the delay.
const FAILURES_MAX: usize = 7;

/// The failures of one Job since its last success.
#[derive(Debug, Default)]
pub struct Backoff {
    /// End time and UID of the latest failed pods.
    failures: BTreeSet<(Timestamp, String)>,
    last_success: Option<Timestamp>,
}

impl Backoff {
    /// Records a succeeded pod, which resets the failures before it.
    pub(super) fn succeeded(&mut self, pod: &Pod) {
        self.last_success = self.last_success.max(ended_at(pod));
        self.failures.retain(|(at, _)| Some(*at) > self.last_success);
    }

    /// Records a failed pod. Idempotent.
    pub(super) fn failed(&mut self, pod: &Pod) {
        let Some(at) = ended_at(pod).filter(|at| Some(*at) > self.last_success) else { return };
        if self.failures.iter().all(|(_, uid)| uid != pod.uid()) {
            self.failures.insert((at, pod.uid().to_owned()));
        }
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_first();
        }
    }

    /// How long new pods must still wait.
    pub(super) fn remaining(&self, now: Timestamp) -> Duration {
        let Some((last, _)) = self.failures.last() else { return Duration::ZERO };
        remaining(*last, u32::try_from(self.failures.len() - 1).unwrap_or(u32::MAX), now)
    }
}

/// What is left of the delay after a failure at `last` that followed `earlier` others.
pub(super) fn remaining(last: Timestamp, earlier: u32, now: Timestamp) -> Duration {
    let end =
        last.saturating_add(Exponential::new(DELAY_MIN, DELAY_MAX).delay(earlier)).unwrap_or(Timestamp::MAX);
    until(end, now)
}

/// When a pod ended: its last container or sidecar, or else the end of its readiness, the request to delete it, or its creation.
pub(super) fn ended_at(pod: &Pod) -> Option<Timestamp> {
    let statuses = pods::container_statuses(pod).chain(pods::sidecar_statuses(pod));
    let ends: Option<Vec<Timestamp>> = statuses.map(|c| c.state().terminated().finished_at().get()).collect();
    let unready = pods::condition(pod, "Ready").filter(|ready| ready.status() == "False");
    let grace_seconds = pod.metadata().deletion_grace_period_seconds().unwrap_or(0);
    ends.and_then(|ends| ends.into_iter().max())
        .or_else(|| unready?.last_transition_time().get())
        .or_else(|| Some(plus_seconds(pod.metadata().deletion_timestamp().get()?, -grace_seconds)))
        .or_else(|| pod.created())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn pod_finish_time_includes_its_last_sidecar() {
        let ended = |name: &str, at: &str| {
            json!([{"name": name, "ready": false, "restartCount": 0, "image": "", "imageID": "",
                "state": {"terminated": {"exitCode": 1, "finishedAt": at}}}])
        };
        let pod = json!({"spec": {"containers": [], "initContainers": [{"name": "s", "restartPolicy": "Always"}]},
            "status": {"containerStatuses": ended("c", "1970-01-01T00:00:10Z"),
                "initContainerStatuses": ended("s", "1970-01-01T00:00:40Z")}});
        assert_eq!(ended_at(&Pod::from_json(pod)).unwrap().as_second(), 40);
    }
}
