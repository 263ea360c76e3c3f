//! The condition `EvictionInProgress` of a DeviceTaintRule: how many pods it has evicted, and has yet to.
//!
//! For the effect `None`, it says what `NoExecute` would do. Reasons and messages are upstream's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::Pod;
use isopod_rules::devices::claim_names;
use jiff::Timestamp;

use super::{devices_of, selects, would_evict};
use crate::meta::{time, until};
use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};
use isopod_api::view::resource::{DeviceTaintEffect, DeviceTaintRule, ResourceClaim, ResourceSlice};

/// The shortest time between two updates of the condition for one generation of a rule.
pub const STATUS_PERIOD: Duration = Duration::from_secs(10);
const CONDITION: &str = "EvictionInProgress";
const FIELD_MANAGER: &str = "device-taint-eviction-controller";

/// The cluster state that a rule's condition describes.
pub struct View<'a> {
    /// All claims.
    pub claims: &'a [Arc<ResourceClaim>],
    /// All slices.
    pub slices: &'a [Arc<ResourceSlice>],
    /// A pod by its namespace and name.
    pub pod: &'a dyn Fn(&str, &str) -> Option<Arc<Pod>>,
    /// How many pods this process has evicted for the rule.
    pub evicted: usize,
}

/// A number with the words that follow it.
fn counted(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// How many pods a rule would evict, and in how many namespaces.
fn pending(rule: &DeviceTaintRule, view: &View<'_>) -> (usize, usize) {
    let (mut pods, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
    for claim in view.claims {
        let users = claim.status().reserved_for().iter();
        for user in users.filter(|user| user.resource() == "pods") {
            let Some(pod) = (view.pod)(claim.namespace(), user.name()) else { continue };
            if claim_names(&pod).any(|name| name == claim.name()) && would_evict(rule, &pod, claim) {
                pods.insert((claim.namespace(), user.name()));
                namespaces.insert(claim.namespace());
            }
        }
    }
    (pods.len(), namespaces.len())
}

/// How many devices in the newest generation of each pool a rule selects.
fn published(rule: &DeviceTaintRule, slices: &[Arc<ResourceSlice>]) -> usize {
    let mut newest = BTreeMap::new();
    for slice in slices {
        let generation =
            newest.entry((slice.spec().driver(), slice.spec().pool().name())).or_insert(i64::MIN);
        *generation = slice.spec().pool().generation().max(*generation);
    }
    let mut count = 0;
    for slice in slices {
        let (driver, pool) = (slice.spec().driver(), slice.spec().pool().name());
        if newest.get(&(driver, pool)) == Some(&slice.spec().pool().generation()) {
            let devices = slice.spec().devices().iter();
            count += devices.filter(|device| selects(rule, driver, pool, device.name())).count();
        }
    }
    count
}

/// The reason of the condition, and the start of its message.
fn summary(rule: &DeviceTaintRule, view: &View<'_>) -> (&'static str, String) {
    let (pods, namespaces) = pending(rule, view);
    let namespaces = counted(namespaces, "namespace", "different namespaces");
    match rule.spec().taint().effect().get() {
        Some(DeviceTaintEffect::NoExecute) if pods > 0 => {
            let pods = counted(pods, "pod needs", "pods need");
            ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
        }
        Some(DeviceTaintEffect::NoExecute) if view.evicted > 0 => ("Completed", String::new()),
        Some(DeviceTaintEffect::NoExecute) => ("NotStarted", String::new()),
        Some(DeviceTaintEffect::None) => {
            let allocated = view.claims.iter().flat_map(|claim| devices_of(claim));
            let allocated =
                allocated.filter(|result| selects(rule, result.driver(), result.pool(), result.device()));
            let message = format!(
                "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. This \
                 information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                counted(published(rule, view.slices), "published device", "published devices"),
                counted(allocated.count(), "allocated device", "allocated devices"),
                counted(pods, "pod", "pods"),
            );
            ("NoEffect", message)
        }
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    }
}

/// Updates the condition of a rule. Its `lastTransitionTime` is that of its last change, even of the message alone.
pub fn report(rule: &DeviceTaintRule, view: &View<'_>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let (reason, mut message) = summary(rule, view);
    if view.evicted > 0 {
        let evicted = counted(view.evicted, "pod", "pods");
        message =
            format!("{message} {evicted} evicted since starting the controller.").trim_start().to_owned();
    }
    let old = rule.status().conditions().iter().find(|condition| condition.type_() == CONDITION);
    if let Some(old) = old.filter(|old| old.observed_generation() == rule.generation()) {
        let age = until(now, old.last_transition_time().get().unwrap_or_default());
        if age < STATUS_PERIOD {
            plan.requeue(STATUS_PERIOD - age);
            return plan;
        }
        if old.reason() == reason && old.message() == message {
            return plan;
        }
    }
    let status = if reason == "PodsPendingEviction" { "True" } else { "False" };
    let condition = json!({"type": CONDITION, "status": status, "reason": reason, "message": message,
        "observedGeneration": rule.generation(), "lastTransitionTime": time(now)});
    let body = json!({"apiVersion": DeviceTaintRule::GROUP_VERSION, "kind": DeviceTaintRule::KIND_NAME,
        "metadata": {"name": rule.name(), "uid": rule.uid()}, "status": {"conditions": [condition]}});
    let apply = Action::patch_status(Target::of(rule), PatchKind::Apply(FIELD_MANAGER), body);
    plan.push(apply.tolerating(Tolerate { not_found: true, ..Tolerate::default() }));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device_taints::reconcile;
    use crate::plan::{Write, describe};
    use isopod_api::Value;
    use isopod_api::view::View as _;
    use isopod_api::view::meta::ObjectMeta;

    fn rule(effect: &str, selector: &Value) -> DeviceTaintRule {
        let taint = json!({"key": "k", "effect": effect, "timeAdded": "1970-01-01T00:00:00Z"});
        let spec = json!({"deviceSelector": selector, "taint": taint});
        DeviceTaintRule::from_json(json!({"metadata": {"name": "r", "generation": 1}, "spec": spec}))
    }

    fn pod() -> Pod {
        let claims = json!([{"name": "gpu", "resourceClaimName": "c"}]);
        isopod_fixtures::pod("p").uid("u").on("n").spec(json!({"resourceClaims": claims})).build()
    }

    fn claim(tolerations: &Value) -> Arc<ResourceClaim> {
        let result =
            json!({"driver": "x", "pool": "q", "device": "v", "request": "r", "tolerations": tolerations});
        let status = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}],
            "allocation": {"devices": {"results": [result]}}});
        let claim = json!({"metadata": {"name": "c", "namespace": "d"}, "spec": {}, "status": status});
        Arc::new(ResourceClaim::from_json(claim))
    }

    fn plan(rule: &DeviceTaintRule, tolerations: &Value, evicted: usize, second: i64) -> Plan {
        let slice = |generation: i64| -> Arc<ResourceSlice> {
            let pool = json!({"name": "q", "generation": generation, "resourceSliceCount": 1});
            let spec = json!({"driver": "x", "pool": pool, "devices": [{"name": "v"}, {"name": "w"}]});
            Arc::new(ResourceSlice::from_json(json!({"spec": spec})))
        };
        let (claims, slices) = ([claim(tolerations)], [slice(1), slice(2)]);
        let find = |_: &str, _: &str| Some(Arc::new(pod()));
        let view = View { claims: &claims, slices: &slices, pod: &find, evicted };
        report(rule, &view, Timestamp::from_second(second).unwrap())
    }

    /// The status that a plan applies.
    fn status(plan: &Plan) -> Value {
        let Write::Patch { body, .. } = &plan.actions().next().unwrap().write else { panic!("not a patch") };
        body.value()["status"].clone()
    }

    #[test]
    fn a_no_execute_rule_evicts_the_users_of_the_devices_that_it_selects() {
        for (effect, selector, is_evicted) in [
            ("NoExecute", json!({}), true),
            ("NoExecute", json!({"driver": "x", "pool": "q", "device": "v"}), true),
            ("NoExecute", json!({"driver": "x", "device": "w"}), false),
            ("NoExecute", Value::Null, false),
            ("NoSchedule", json!({}), false),
        ] {
            let (claims, rules) = ([claim(&json!([]))], [Arc::new(rule(effect, &selector))]);
            let plan = reconcile(&pod(), &claims, |_, _| Vec::new(), &rules, None, Timestamp::UNIX_EPOCH);
            assert_eq!(describe(&plan).contains("delete pods/p"), is_evicted, "{effect} {selector}");
        }
    }

    #[test]
    fn the_condition_of_a_rule_counts_pods_and_devices() {
        let (none, all) = (json!([]), json!([{"operator": "Exists", "effect": "NoExecute"}]));
        let dry_run = "False NoEffect: 2 published devices selected. 1 allocated device selected. 0 pods would be \
            evicted in 0 different namespaces if the effect was NoExecute. This information will not be updated \
            again. Recreate the DeviceTaintRule to trigger an update.";
        let both = "True PodsPendingEviction: 1 pod needs to be evicted in 1 namespace. 2 pods evicted since \
            starting the controller.";
        for (effect, tolerations, evicted, want) in [
            ("NoExecute", &none, 2, both),
            ("NoExecute", &all, 0, "False NotStarted: "),
            ("NoExecute", &all, 1, "False Completed: 1 pod evicted since starting the controller."),
            ("NoSchedule", &none, 0, "False OtherEffect: Eviction only happens for the NoExecute effect."),
            ("None", &all, 0, dry_run),
        ] {
            let status = status(&plan(&rule(effect, &json!({})), tolerations, evicted, 0));
            let text = |field: &str| status["conditions"][0][field].as_str().unwrap().to_owned();
            assert_eq!(format!("{} {}: {}", text("status"), text("reason"), text("message")), want);
        }
    }

    #[test]
    fn the_condition_of_an_unchanged_rule_is_updated_at_most_every_ten_seconds() {
        let (mut rule, none) = (rule("NoExecute", &json!({})), json!([]));
        rule.set(DeviceTaintRule::STATUS, status(&plan(&rule, &none, 0, 0)));
        assert_eq!(describe(&plan(&rule, &none, 1, 4)), "requeue 6s\n");
        assert_eq!(describe(&plan(&rule, &none, 0, 10)), "");
        assert!(!plan(&rule, &none, 1, 10).is_idle());
        rule.metadata_mut().set(ObjectMeta::GENERATION, 2);
        assert!(!plan(&rule, &none, 0, 4).is_idle());
    }
}
