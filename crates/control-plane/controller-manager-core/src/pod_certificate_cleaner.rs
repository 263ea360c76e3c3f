//! Deletes PodCertificateRequests that are 15 minutes old, whether or not they were answered.
//!
//! Upstream's cleaner, in pkg/controller/certificates/cleaner, looks for them only every five minutes.

use jiff::Timestamp;

use crate::meta::{plus_seconds, until};
use crate::plan::{Action, Plan};
use isopod_api::kind::ApiObject;
use isopod_api::view::certificates::PodCertificateRequest;

const LIFE_SECONDS: i64 = 15 * 60;

/// Deletes a request that is old enough, or waits until it is.
pub fn reconcile(request: &PodCertificateRequest, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let Some(created) = request.created().filter(|_| !request.deleting()) else { return plan };
    let due = plus_seconds(created, LIFE_SECONDS);
    if due > now {
        plan.requeue(until(due, now));
    } else {
        plan.push(Action::delete(request));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn a_pod_certificate_request_is_deleted_after_fifteen_minutes() {
        let metadata = json!({"name": "r", "namespace": "d", "creationTimestamp": "1970-01-01T00:00:00Z"});
        let request =
            PodCertificateRequest::from_json(json!({"metadata": metadata, "spec": {"podName": "p"}}));
        let at = |seconds| describe(&reconcile(&request, plus_seconds(Timestamp::UNIX_EPOCH, seconds)));
        assert_eq!(at(899), "requeue 1s\n");
        assert_eq!(at(900), "delete podcertificaterequests/r\n");
    }
}
