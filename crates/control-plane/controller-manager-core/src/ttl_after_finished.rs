//! Deletes finished Jobs after `ttlSecondsAfterFinished`.

use isopod_api::kind::ApiObject;
use isopod_api::view::batch::Job;
use jiff::Timestamp;

use crate::job::finished;
use crate::meta::{alive, non_empty, plus_seconds, until};
use crate::plan::{Action, Plan, Propagation, Tolerate};

/// Upstream's Job controller takes a second to see that a pod has ended, in which scripts read the pod and its log. The
/// time of the Job's end is rounded down.
const TTL_SECONDS_MIN: i64 = 2;

/// Deletes a finished Job whose TTL has expired.
pub fn reconcile(job: &Job, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let ttl = job.spec().ttl_seconds_after_finished();
    let end = finished(job).and_then(|condition| condition.last_transition_time().get());
    let (Some(ttl), Some(end)) = (ttl, end) else { return plan };
    if job.deleting() {
        return plan;
    }
    let due = plus_seconds(end, ttl.max(TTL_SECONDS_MIN));
    if due > now {
        plan.requeue(until(due, now));
        return plan;
    }
    // The resource version ensures that the TTL was not extended in the meantime.
    plan.push(
        Action::delete(job)
            .at_version(non_empty(job.resource_version()))
            .propagation(Propagation::Foreground)
            .guarded(alive(job))
            .tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
    );
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;
    use isopod_api::view::View;
    use isopod_api::view::batch::JobSpec;

    #[test]
    fn finished_job_is_deleted_after_its_ttl() {
        let spec = json!({"ttlSecondsAfterFinished": 10, "template": {}});
        let status = json!({"conditions": [{"type": "Complete", "status": "True", "lastTransitionTime": "1970-01-01T00:00:00Z"}]});
        let job: Job = isopod_fixtures::namespaced("j").uid("u").spec(spec).status(status).build();
        let at = |seconds| describe(&reconcile(&job, plus_seconds(Timestamp::UNIX_EPOCH, seconds)));
        assert_eq!(at(4), "requeue 6s\n");
        assert_eq!(at(10), "delete jobs/j Foreground\n");
        let mut at_once = job.clone();
        at_once.spec_mut().set(JobSpec::TTL_SECONDS_AFTER_FINISHED, 0);
        assert_eq!(describe(&reconcile(&at_once, Timestamp::UNIX_EPOCH)), "requeue 2s\n");
    }
}
