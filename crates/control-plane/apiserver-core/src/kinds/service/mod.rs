//! Services. Addresses and node ports are allocated by the API server, around these functions.

mod columns;
mod validate;
mod warnings;

use std::collections::BTreeSet;

use isopod_api::object::child_mut;
use isopod_api::{Map, Value};

use super::shared::{list_at, str_at};
use super::{Context, Strategy};

pub(super) use columns::load_balancer;
pub(super) use validate::{load_balancer_ingress, name_rule};

pub(super) const STRATEGIES: &[&Strategy] = &[&Strategy {
    group: "",
    kind: "Service",
    // Validation refuses a leading digit while `RelaxedServiceNameValidation` is off.
    name: super::meta::label,
    create_on_update: true,
    prepare_for_update,
    validate: validate::service,
    validate_update: validate::service_update,
    validate_status_update: validate::service_status,
    warnings: |service, _| warnings::service(service),
    status_warnings: super::ip::load_balancer_warnings,
    columns: columns::SERVICE,
    row: columns::service,
    selectable: &[("spec.clusterIP", "spec.clusterIP"), ("spec.type", "spec.type")],
    ..Strategy::DEFAULT
}];

/// Whether Services of this type have cluster IPs.
pub fn needs_cluster_ip(service: &Value) -> bool {
    str_at(service, "spec.type") != "ExternalName"
}

/// Whether Services of this type may have NodePorts, allocated or chosen by the client.
pub fn takes_node_ports(service: &Value) -> bool {
    matches!(str_at(service, "spec.type"), "NodePort" | "LoadBalancer")
}

/// Whether each port of the Service gets a NodePort.
pub fn needs_node_ports(service: &Value) -> bool {
    match str_at(service, "spec.type") {
        "NodePort" => true,
        "LoadBalancer" => {
            super::shared::at(service, "spec.allocateLoadBalancerNodePorts") != Some(&Value::Bool(false))
        }
        _ => false,
    }
}

/// Whether the Service is a load balancer with `externalTrafficPolicy: Local`, and so needs a health check NodePort.
pub fn needs_health_check_port(service: &Value) -> bool {
    str_at(service, "spec.type") == "LoadBalancer" && str_at(service, "spec.externalTrafficPolicy") == "Local"
}

/// Keeps allocated values that an update omits, since clients reapply old manifests, and drops those that the new type
/// does not use.
fn prepare_for_update(new: &mut Value, old: &Value, _: &Context<'_>) {
    let old_spec = old.get("spec").and_then(Value::as_object).cloned().unwrap_or_default();
    let (had_ip, has_ip) = (needs_cluster_ip(old), needs_cluster_ip(new));
    let keeps_ports = needs_node_ports(old) && needs_node_ports(new);
    let loses_ports = takes_node_ports(old) && !takes_node_ports(new);
    let health = needs_health_check_port(old) && needs_health_check_port(new);
    let old_ports = list_at(old, "spec.ports").to_vec();
    let spec = child_mut(new, "spec");
    if had_ip && has_ip {
        keep_addresses(spec, &old_spec);
    } else if had_ip && !has_ip {
        // Cluster IPs that are sent back unchanged with the new type are dropped.
        for key in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            if spec.get(key) == old_spec.get(key) {
                spec.remove(key);
            }
        }
    }
    if let Some(ports) = spec.get_mut("ports").and_then(Value::as_array_mut) {
        if keeps_ports {
            keep_node_ports(ports, &old_ports);
        } else if loses_ports && node_ports(ports).is_subset(&node_ports(&old_ports)) {
            for port in ports.iter_mut().filter_map(Value::as_object_mut) {
                port.remove("nodePort");
            }
        }
    }
    if health && spec.get("healthCheckNodePort").and_then(Value::as_i64).unwrap_or(0) == 0 {
        copy(spec, &old_spec, &["healthCheckNodePort"]);
    }
    drop_unused(new, old);
    if str_at(new, "spec.type") != "LoadBalancer" && !list_at(new, "status.loadBalancer.ingress").is_empty() {
        child_mut(new, "status").insert("loadBalancer", Value::Object(Map::new()));
    }
}

/// Keeps allocated cluster IPs and IP families that an update omits, and derives `clusterIPs` from a lone `clusterIP`.
/// A downgrade to single-stack need not remove the second IP.
fn keep_addresses(spec: &mut Map, old: &Map) {
    for key in ["clusterIP", "clusterIPs", "ipFamilies"] {
        if is_empty(spec.get(key)) {
            copy(spec, old, &[key]);
        }
    }
    if spec.get("ipFamilyPolicy").is_none_or(Value::is_null) {
        copy(spec, old, &["ipFamilyPolicy"]);
    }
    if spec.get("clusterIP") != old.get("clusterIP")
        && spec.get("clusterIPs") == old.get("clusterIPs")
        && let Some(one) = spec.get("clusterIP").cloned()
    {
        spec.insert("clusterIPs", Value::Array(vec![one]));
    }
    let single = spec.get("ipFamilyPolicy").and_then(Value::as_str) == Some("SingleStack");
    for key in ["clusterIPs", "ipFamilies"] {
        if single
            && spec.get(key) == old.get(key)
            && let Some(Value::Array(all)) = spec.get_mut(key)
        {
            all.truncate(1);
        }
    }
}

/// Clears fields that the new Service type does not use, unless the update changes them.
fn drop_unused(new: &mut Value, old: &Value) {
    let balanced = |service: &Value| str_at(service, "spec.type") == "LoadBalancer";
    let external = |service: &Value| {
        matches!(str_at(service, "spec.type"), "LoadBalancer" | "NodePort")
            || (str_at(service, "spec.type") == "ClusterIP"
                && !list_at(service, "spec.externalIPs").is_empty())
    };
    let unbalanced = balanced(old) && !balanced(new);
    let internal = external(old) && !external(new);
    let unchecked = needs_health_check_port(old) && !needs_health_check_port(new);
    let named = str_at(new, "spec.type") == "ExternalName";
    for (gone, field) in [
        (unbalanced, "allocateLoadBalancerNodePorts"),
        (unbalanced, "loadBalancerClass"),
        (unchecked, "healthCheckNodePort"),
        (internal, "externalTrafficPolicy"),
        (named, "internalTrafficPolicy"),
    ] {
        let before = old.get("spec").and_then(|spec| spec.get(field));
        let spec = child_mut(new, "spec");
        if gone && spec.get(field) == before {
            spec.remove(field);
        }
    }
}

fn node_ports(ports: &[Value]) -> BTreeSet<i64> {
    ports.iter().filter_map(|port| port["nodePort"].as_i64()).filter(|number| *number != 0).collect()
}

/// A port without a NodePort keeps that of the old port with the same name, unless the update assigns it to another
/// port.
fn keep_node_ports(ports: &mut [Value], old: &[Value]) {
    let chosen = node_ports(ports);
    for port in ports.iter_mut().filter(|port| port["nodePort"].as_i64().unwrap_or(0) == 0) {
        let before = old.iter().find(|old| str_at(old, "name") == str_at(port, "name"));
        let kept = before.and_then(|old| old["nodePort"].as_i64()).filter(|kept| !chosen.contains(kept));
        if let (Some(port), Some(kept)) = (port.as_object_mut(), kept) {
            port.insert("nodePort", kept.into());
        }
    }
}

fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Array(list)) => list.is_empty(),
        Some(_) => false,
    }
}

fn copy(to: &mut Map, from: &Map, keys: &[&str]) {
    for key in keys {
        if let Some(value) = from.get(key) {
            to.insert(*key, value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn allocations_survive_an_update_that_leaves_them_out() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"],
            "ipFamilies": ["IPv4"], "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30001}]}});
        let mut new = json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP"}]}});
        let context = Context::TEST;
        prepare_for_update(&mut new, &old, &context);
        assert_eq!(new, old);
        let mut new = old.clone();
        new["spec"]["type"] = "ClusterIP".into();
        prepare_for_update(&mut new, &old, &context);
        assert_eq!(new["spec"]["ports"], json!([{"port": 80, "protocol": "TCP"}]));
        let mut new = json!({"spec": {"type": "ExternalName", "clusterIP": "10.0.0.1"}});
        prepare_for_update(&mut new, &old, &context);
        assert_eq!(new, json!({"spec": {"type": "ExternalName"}}));
    }

    #[test]
    fn node_ports_are_kept_by_name() {
        let service = |ports: Value| json!({"spec": {"type": "NodePort", "ports": ports}});
        let old = service(
            json!([{"name": "a", "port": 1, "nodePort": 30001}, {"name": "b", "port": 2, "nodePort": 30002}]),
        );
        let kept = |ports: Value| {
            let mut new = service(ports);
            prepare_for_update(&mut new, &old, &Context::TEST);
            [0, 1].map(|i| new["spec"]["ports"][i]["nodePort"].as_i64())
        };
        let renumbered = json!([{"name": "a", "port": 2}, {"name": "b", "port": 3}]);
        assert_eq!(kept(renumbered), [Some(30001), Some(30002)]);
        let moved = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2, "nodePort": 30001}]);
        assert_eq!(kept(moved), [None, Some(30001)]);
    }

    #[test]
    fn load_balancer_status_is_cleared_when_the_type_changes() {
        let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let service = |kind: &str| json!({"spec": {"type": kind}, "status": status});
        let mut new = service("ClusterIP");
        prepare_for_update(&mut new, &service("LoadBalancer"), &Context::TEST);
        assert_eq!(new["status"], json!({"loadBalancer": {}}));
    }

    #[test]
    fn single_stack_policy_drops_the_secondary_ip_family() {
        let old = json!({"spec": {"type": "ClusterIP", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1", "fd00::1"],
            "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"}});
        let changed = |spec: Value| {
            let mut new = json!({"spec": spec});
            prepare_for_update(&mut new, &old, &Context::TEST);
            (new["spec"]["clusterIPs"].clone(), new["spec"]["ipFamilies"].clone())
        };
        let mut patched = old["spec"].clone();
        patched["ipFamilyPolicy"] = "SingleStack".into();
        let one = (json!(["10.0.0.1"]), json!(["IPv4"]));
        assert_eq!(changed(patched), one);
        assert_eq!(changed(json!({"type": "ClusterIP", "ipFamilyPolicy": "SingleStack"})), one);
        assert_eq!(
            changed(json!({"type": "ClusterIP"})),
            (json!(["10.0.0.1", "fd00::1"]), json!(["IPv4", "IPv6"]))
        );
        assert_eq!(changed(json!({"type": "ClusterIP", "clusterIP": "10.0.0.2"})).0, json!(["10.0.0.2"]));
    }
}
