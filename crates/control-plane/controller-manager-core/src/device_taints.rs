//! Evicts pods that use a device with a NoExecute taint, immediately or when their claim's toleration expires.
//!
//! A taint comes from the device's ResourceSlice or from a DeviceTaintRule. Matches upstream's
//! pkg/controller/devicetainteviction, except that pods that have finished are not deleted.
//!
//! Pods that use the device as an extended resource are evicted too, which upstream leaves running on the tainted
//! device.

pub mod rules;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_rules::devices::{is_reserved_for, tolerates};
use isopod_rules::messages::controllers::DEVICE_TAINT;
use jiff::Timestamp;

use crate::meta::{plus_seconds, reference, until};
use crate::node_lifecycle::eviction::disruption;
use crate::plan::{Action, Event, Plan};
use crate::pods;
use isopod_api::view::resource::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintEffect, DeviceTaintRule, ResourceClaim,
    ResourceSlice,
};

/// Whether a rule taints a device. Without a selector it selects no device; an empty one selects all.
pub fn selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let selector = rule.spec().device_selector();
    let names = [(selector.driver(), driver), (selector.pool(), pool), (selector.device(), device)];
    selector.is_set() && names.into_iter().all(|(wanted, name)| wanted.is_none_or(|wanted| wanted == name))
}

/// Whether a rule's effect is `NoExecute`.
pub fn evicts(rule: &DeviceTaintRule) -> bool {
    rule.spec().taint().effect() == DeviceTaintEffect::NoExecute
}

/// A device's `NoExecute` taints. `slices` are those of its pool; only the newest generation counts.
fn evicting(result: &DeviceRequestAllocationResult, slices: &[Arc<ResourceSlice>]) -> Vec<DeviceTaint> {
    let newest = slices.iter().map(|slice| slice.spec().pool().generation()).max();
    let current = slices.iter().filter(|slice| Some(slice.spec().pool().generation()) == newest);
    let mut devices = current.flat_map(|slice| slice.spec().devices().iter());
    let taints = devices.find(|device| device.name() == result.device()).unwrap_or_default().taints();
    taints.iter().filter(|taint| taint.effect() == DeviceTaintEffect::NoExecute).cloned().collect()
}

/// When a taint evicts the users of a device if its effect is `NoExecute`; `None` if it is tolerated for ever. A taint
/// without `timeAdded` counts from `seen`.
fn due(result: &DeviceRequestAllocationResult, taint: &DeviceTaint, seen: Timestamp) -> Option<Timestamp> {
    let taint = taint.clone().with(DeviceTaint::EFFECT, DeviceTaintEffect::NoExecute);
    let tolerations = result.tolerations().iter();
    let tolerations =
        tolerations.filter(|t| t.effect() == DeviceTaintEffect::NoExecute && tolerates(t, &taint));
    let seconds: Vec<Option<i64>> = tolerations.map(|toleration| toleration.toleration_seconds()).collect();
    if seconds.contains(&None) {
        return None;
    }
    let since = taint.time_added().get().unwrap_or(seen);
    Some(plus_seconds(since, seconds.into_iter().flatten().min().unwrap_or(0).max(0)))
}

/// The devices that are allocated to a claim.
pub fn devices_of(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    claim.status().allocation().devices().results().as_slice()
}

fn can_be_evicted(pod: &Pod) -> bool {
    !pod.deleting() && !pods::is_terminal(pod) && !pods::node(pod).is_empty()
}

/// Whether a rule evicts a pod through one of its claims, at once or later, if the rule's effect is `NoExecute`.
pub fn would_evict(rule: &DeviceTaintRule, pod: &Pod, claim: &ResourceClaim) -> bool {
    let is_affected = |result: &DeviceRequestAllocationResult| {
        selects(rule, result.driver(), result.pool(), result.device())
            && due(result, rule.spec().taint(), Timestamp::UNIX_EPOCH).is_some()
    };
    can_be_evicted(pod) && is_reserved_for(claim, pod.uid()) && devices_of(claim).iter().any(is_affected)
}

/// Reconciles one pod with its claims. `pool` returns the slices of a driver's pool; `scheduled` is when the pod's
/// eviction was scheduled, if it was.
pub fn reconcile(
    pod: &Pod,
    claims: &[Arc<ResourceClaim>],
    pool: impl Fn(&str, &str) -> Vec<Arc<ResourceSlice>>,
    rules: &[Arc<DeviceTaintRule>],
    scheduled: Option<Timestamp>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    if !can_be_evicted(pod) {
        return plan;
    }
    let earliest = |result: &DeviceRequestAllocationResult| {
        let mut taints = evicting(result, &pool(result.driver(), result.pool()));
        let selecting =
            rules.iter().filter(|rule| selects(rule, result.driver(), result.pool(), result.device()));
        taints.extend(selecting.filter(|rule| evicts(rule)).map(|rule| rule.spec().taint().clone()));
        taints.iter().filter_map(|taint| due(result, taint, scheduled.unwrap_or(now))).min()
    };
    let used = claims.iter().filter(|claim| is_reserved_for(claim, pod.uid()));
    let at = used.flat_map(|claim| devices_of(claim)).filter_map(earliest).min();
    let event = |text: &str| Event::normal(reference(pod), "DeviceTaintManagerEviction", text);
    match at {
        None if scheduled.is_some() => plan.note(event("Cancelling deletion")),
        None => {}
        Some(at) if at > now => plan.requeue(until(at, now).max(Duration::from_millis(10))),
        Some(_) => {
            plan.note(event("Marking for deletion"));
            let message = DEVICE_TAINT;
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
        let pod = Pod::from_json(json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "nodeName": "n"}}));
        let now = Timestamp::from_second(100).unwrap();
        let decide = |taint: Value, tolerations: Value, scheduled: Option<Timestamp>| {
            let result = json!({"driver": "x", "pool": "q", "device": "v", "request": "r", "tolerations": tolerations});
            let claim = json!({"metadata": {"name": "c"}, "spec": {}, "status": {
                "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}],
                "allocation": {"devices": {"results": [result]}}}});
            let slice = json!({"spec": {"driver": "x", "pool": {"name": "q", "generation": 1, "resourceSliceCount": 1},
                "devices": [{"name": "v", "taints": [taint]}]}});
            let slice = Arc::new(ResourceSlice::from_json(slice));
            let claim = Arc::new(ResourceClaim::from_json(claim));
            let plan = reconcile(&pod, &[claim], |_, _| vec![slice.clone()], &[], scheduled, now);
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
