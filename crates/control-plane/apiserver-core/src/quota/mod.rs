//! Resource quotas: computing usage, matching quotas and checking limits.
//!
//! Pure, and shared by the admission plugin, which reserves usage, and the controller, which recalculates it.

mod check;
mod claims;
mod devices;
mod limited;
pub mod pods;
mod scopes;
mod services;

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::quantity::Quantity;
use isopod_api::resource_list::Quantities as _;
use isopod_api::view::core::ResourceQuotaSpec;
use isopod_api::view::{QuantityString, StringMap, View as _};
use jiff::Timestamp;

pub use check::{Change, Refusal, Reservation, unreserve};
pub use devices::{Devices, RESOURCE_CLAIMS, extended_resource_owner};
pub use limited::{LimitedResource, ScopeRequirement, Uncovered};
pub use pods::UnspecifiedResources;
pub use scopes::matches_scopes;

/// Amounts by name of resource.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a resource list. Invalid quantities are skipped, since validation rejects them.
pub fn amounts(list: &Value) -> Amounts {
    let entries = list.as_object().into_iter().flat_map(|list| list.quantities());
    entries.map(|(name, amount)| (name.to_owned(), amount)).collect()
}

/// Like [`amounts`], for a view.
pub(crate) fn amounts_of(list: &StringMap<QuantityString>) -> Amounts {
    amounts(list.json())
}

/// A resource list.
pub fn to_value(amounts: &Amounts) -> Value {
    Value::Object(amounts.iter().map(|(name, amount)| (name.clone(), amount.to_string().into())).collect())
}

/// Adds `more` to `sum`.
pub fn add(sum: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = sum.entry(name.clone()).or_default();
        *sum = if sum.is_zero() { *amount } else { sum.add(*amount) };
    }
}

/// The difference `more - less`, which may be negative.
pub fn subtract(more: &Amounts, less: &Amounts) -> Amounts {
    let mut difference = more.clone();
    for (name, amount) in less {
        let have = difference.get(name).copied().unwrap_or_default();
        difference.insert(name.clone(), have.sub(*amount));
    }
    difference
}

fn one() -> Quantity {
    Quantity::from_value(1, isopod_api::quantity::Format::DecimalSi)
}

/// `count/<resource>.<group>`, as every resource can be counted.
pub fn count_name(group: &str, resource: &str) -> String {
    if group.is_empty() { format!("count/{resource}") } else { format!("count/{resource}.{group}") }
}

/// Resources of the core group that a quota may also name without `count/`.
const PLAIN: &[&str] = &["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];

/// Resources that no quota counts: events, and the namespaced ones that are not stored.
const IGNORED: &[(&str, &str)] = &[
    ("", "bindings"),
    ("", "events"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("events.k8s.io", "events"),
];

/// The resources (group and plural) that may count towards a name in `spec.hard`.
pub fn counted_resources(name: &str) -> impl Iterator<Item = (&str, &str)> {
    counted_resource(name).into_iter().chain(pods::is_extended_request(name).then_some(RESOURCE_CLAIMS))
}

/// The resource that always counts towards a name; `None` if the name has an unknown form.
fn counted_resource(name: &str) -> Option<(&str, &str)> {
    if let Some(counted) = name.strip_prefix("count/") {
        let counted = counted.split_once('.').map_or(("", counted), |(resource, group)| (group, resource));
        return (!IGNORED.contains(&counted)).then_some(counted);
    }
    if services::NAMES.contains(&name) {
        return Some(("", "services"));
    }
    if claims::is_name(name) {
        return Some(("", "persistentvolumeclaims"));
    }
    if name.ends_with(devices::SUFFIX) {
        return Some(RESOURCE_CLAIMS);
    }
    if pods::is_name(name) {
        return Some(("", "pods"));
    }
    PLAIN.iter().find(|plain| **plain == name).map(|plain| ("", *plain))
}

/// Measures the objects of one resource for quotas.
#[derive(Debug, Clone, Copy)]
pub struct Evaluator<'a> {
    /// API group and plural.
    pub resource: (&'a str, &'a str),
    /// The current time, used to stop counting pods that are stuck terminating.
    pub now: Timestamp,
    /// Needed for [`RESOURCE_CLAIMS`] only.
    pub devices: &'a Devices,
}

impl Evaluator<'_> {
    /// The limits of a quota that this resource counts towards.
    fn limits(&self, quota_spec: &ResourceQuotaSpec) -> Amounts {
        let mut hard = amounts_of(quota_spec.hard());
        hard.retain(|name, _| {
            counted_resource(name) == Some(self.resource)
                || (self.resource == RESOURCE_CLAIMS && self.devices.provide(name))
        });
        hard
    }

    fn in_scope(&self, quota_spec: &ResourceQuotaSpec, object: &Value) -> bool {
        matches_scopes(quota_spec, self.resource.0, self.resource.1, object)
    }

    /// The usage of an object, under every name that a quota may limit.
    fn usage(&self, object: &Value) -> Amounts {
        let mut usage = match self.resource {
            ("", "pods") => pods::usage(object.view(), self.now),
            ("", "services") => services::usage(object.view()),
            ("", "persistentvolumeclaims") => claims::usage(object.view()),
            ("", plain) if PLAIN.contains(&plain) => Amounts::from([(plain.to_owned(), one())]),
            RESOURCE_CLAIMS => self.devices.usage(object.view(), self.now),
            _ => Amounts::new(),
        };
        usage.insert(count_name(self.resource.0, self.resource.1), one());
        usage
    }

    /// The total usage of the `objects` that match a quota's scopes, for the resources that it limits.
    pub fn total<'o>(&self, quota_spec: &Value, objects: impl IntoIterator<Item = &'o Value>) -> Amounts {
        let quota_spec = ResourceQuotaSpec::of(quota_spec);
        let mut total = self.limits(quota_spec);
        total.values_mut().for_each(|amount| *amount = Quantity::default());
        for object in objects.into_iter().filter(|object| self.in_scope(quota_spec, object)) {
            let mut used = self.usage(object);
            used.retain(|name, _| total.contains_key(name));
            add(&mut total, &used);
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    fn show(amounts: &Amounts) -> String {
        check::pretty(amounts)
    }

    #[test]
    fn quota_names_map_to_counted_resources() {
        let cases = [
            ("pods", Some(("", "pods"))),
            ("requests.cpu", Some(("", "pods"))),
            ("requests.nvidia.com/gpu", Some(("", "pods"))),
            ("limits.memory", Some(("", "pods"))),
            ("hugepages-2Mi", Some(("", "pods"))),
            ("services.nodeports", Some(("", "services"))),
            ("requests.storage", Some(("", "persistentvolumeclaims"))),
            ("gold.storageclass.storage.k8s.io/requests.storage", Some(("", "persistentvolumeclaims"))),
            ("count/deployments.apps", Some(("apps", "deployments"))),
            ("count/pods", Some(("", "pods"))),
            ("secrets", Some(("", "secrets"))),
            ("gpu.deviceclass.resource.k8s.io/devices", Some(RESOURCE_CLAIMS)),
            ("requests.deviceclass.resource.kubernetes.io/gpu", Some(("", "pods"))),
            ("count/events", None),
            ("nonsense", None),
        ];
        for (name, expected) in cases {
            assert_eq!(counted_resource(name), expected, "{name}");
        }
    }

    #[test]
    fn usage_counts_allocated_node_ports_and_rounds_storage_up() {
        let used = |resource: &str, name: &str, spec: Value| {
            let devices = &Devices::default();
            let evaluator = Evaluator { resource: ("", resource), now: Timestamp::UNIX_EPOCH, devices };
            evaluator.usage(&json!({"spec": spec}))[name].to_string()
        };
        let balancer = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false,
            "ports": [{"nodePort": 30001}, {"port": 2}]});
        assert_eq!(used("services", "services.nodeports", balancer), "1");
        let fraction = json!({"resources": {"requests": {"storage": "1500m"}}});
        assert_eq!(used("persistentvolumeclaims", "requests.storage", fraction), "2");
    }

    #[test]
    fn usage_totals_count_only_pods_in_scope() {
        let pod = |cpu: &str, deadline: Value| {
            json!({"spec": {"activeDeadlineSeconds": deadline,
                "containers": [{"resources": {"requests": {"cpu": cpu}}}]}})
        };
        let pods = [pod("1", json!(null)), pod("500m", json!(5)), pod("250m", json!(null))];
        let total = |scopes: Value| {
            let spec = json!({"hard": {"pods": "9", "requests.cpu": "9", "secrets": "1"}, "scopes": scopes});
            let devices = &Devices::default();
            show(
                &Evaluator { resource: ("", "pods"), now: Timestamp::UNIX_EPOCH, devices }
                    .total(&spec, &pods),
            )
        };
        assert_eq!(total(json!([])), "pods=3,requests.cpu=1750m");
        assert_eq!(total(json!(["Terminating"])), "pods=1,requests.cpu=500m");
        assert_eq!(total(json!(["NotTerminating"])), "pods=2,requests.cpu=1250m");
    }
}
