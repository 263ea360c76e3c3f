//! Evicts pods that use a device with a NoExecute taint, immediately or when their claim's toleration expires.
//!
//! Matches upstream's pkg/controller/devicetainteviction, except for DeviceTaintRules, which are off by default
//! upstream.

use std::sync::Arc;
use std::time::Duration;

use isopod_rules::devices::{allocation, is_reserved_for, tolerates};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice,
};

use crate::meta::{Meta, plus_seconds, reference, until};
use crate::node_lifecycle::eviction::disruption;
use crate::plan::{Action, Event, Plan};
use crate::pods;

/// A device's `NoExecute` taints. `slices` are those of its pool; only the newest generation counts.
fn evicting(result: &DeviceRequestAllocationResult, slices: &[Arc<ResourceSlice>]) -> Vec<DeviceTaint> {
    let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
    let current = slices.iter().filter(|slice| Some(slice.spec.pool.generation) == newest);
    let mut devices = current.flat_map(|slice| slice.spec.devices.iter().flatten());
    let taints = devices.find(|device| device.name == result.device).and_then(|device| device.taints.clone());
    taints.unwrap_or_default().into_iter().filter(|taint| taint.effect == "NoExecute").collect()
}

/// When a device's taints evict, if they do. A taint without `timeAdded` counts from `seen`.
fn due(
    result: &DeviceRequestAllocationResult,
    slices: &[Arc<ResourceSlice>],
    seen: Timestamp,
) -> Option<Timestamp> {
    let of_taint = |taint: DeviceTaint| {
        let tolerations = result.tolerations.iter().flatten();
        let tolerations =
            tolerations.filter(|t| t.effect.as_deref() == Some("NoExecute") && tolerates(t, &taint));
        let seconds: Vec<Option<i64>> = tolerations.map(|toleration| toleration.toleration_seconds).collect();
        if seconds.contains(&None) {
            return None;
        }
        let since = taint.time_added.as_ref().map_or(seen, |time| time.0);
        Some(plus_seconds(since, seconds.into_iter().flatten().min().unwrap_or(0).max(0)))
    };
    evicting(result, slices).into_iter().filter_map(of_taint).min()
}

/// Reconciles one pod with its claims. `pool` returns the slices of a driver's pool; `scheduled` is when the pod's
/// eviction was scheduled, if it was.
pub fn reconcile(
    pod: &Pod,
    claims: &[Arc<ResourceClaim>],
    pool: impl Fn(&str, &str) -> Vec<Arc<ResourceSlice>>,
    scheduled: Option<Timestamp>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    if pod.deleting() || pods::is_terminal(pod) || pods::node(pod).is_empty() {
        return plan;
    }
    let used =
        claims.iter().filter(|claim| is_reserved_for(claim, pod.uid())).filter_map(|claim| allocation(claim));
    let results =
        used.flat_map(|used| used.devices.iter().flat_map(|devices| devices.results.iter().flatten()));
    let seen = scheduled.unwrap_or(now);
    let at = results.filter_map(|result| due(result, &pool(&result.driver, &result.pool), seen)).min();
    let event = |text: &str| Event::normal(reference(pod), "DeviceTaintManagerEviction", text);
    match at {
        None if scheduled.is_some() => plan.note(event("Cancelling deletion")),
        None => {}
        Some(at) if at > now => plan.requeue(until(at, now).max(Duration::from_millis(10))),
        Some(_) => {
            plan.note(event("Marking for deletion"));
            let message = "Device Taint manager: deleting due to NoExecute taint";
            plan.push(disruption(pod, "DeletionByDeviceTaintManager", message, now));
            plan.push(Action::delete(pod));
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::{Value, json};

    #[test]
    fn pods_are_evicted_for_untolerated_no_execute_device_taints() {
        let pod: Pod =
            isopod_api::object::typed(&json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "nodeName": "n"}}))
            .unwrap();
        let now = Timestamp::from_second(100).unwrap();
        let decide = |taint: Value, tolerations: Value, scheduled: Option<Timestamp>| {
            let result = json!({"driver": "x", "pool": "q", "device": "v", "request": "r", "tolerations": tolerations});
            let claim = json!({"metadata": {"name": "c"}, "spec": {}, "status": {
                "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}],
                "allocation": {"devices": {"results": [result]}}}});
            let slice = json!({"spec": {"driver": "x", "pool": {"name": "q", "generation": 1, "resourceSliceCount": 1},
                "devices": [{"name": "v", "taints": [taint]}]}});
            let slice: Arc<ResourceSlice> = Arc::new(isopod_api::object::typed(&slice).unwrap());
            let claim = Arc::new(isopod_api::object::typed(&claim).unwrap());
            let plan = reconcile(&pod, &[claim], |_, _| vec![slice.clone()], scheduled, now);
            describe(&plan)
                .lines()
                .map(|line| line.split(" {").next().unwrap().to_owned())
                .collect::<Vec<_>>()
                .join("; ")
        };
        let taint = json!({"key": "k", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:30Z"});
        let evicted =
            "event DeviceTaintManagerEviction Marking for deletion; patch pods/p/status; delete pods/p";
        assert_eq!(decide(taint.clone(), json!([]), None), evicted);
        let tolerates = |seconds: Value| json!([{"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
        assert_eq!(decide(taint.clone(), tolerates(Value::Null), None), "");
        assert_eq!(decide(taint.clone(), tolerates(json!(30)), None), "requeue 20s");
        assert_eq!(decide(taint, tolerates(json!(5)), None), evicted);
        let harmless = json!({"key": "k", "effect": "NoSchedule"});
        assert_eq!(
            decide(harmless, json!([]), Some(now)),
            "event DeviceTaintManagerEviction Cancelling deletion"
        );
    }
}
