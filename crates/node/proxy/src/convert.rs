//! Converts API objects to the input types of the rules. Pure.

use crate::config::{Config, DetectLocal, NodePortAddresses};
use ipnet::IpNet;
use isopod_api::ip;
use isopod_proxy_core::input::{self, Endpoint, Family, Hold, NodeView, Protocol, Service, ServicePort};
use isopod_rules::traffic::Activation;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The label that assigns a Service or EndpointSlice to another proxy.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
/// Label of the slices of headless Services.
const HEADLESS: &str = "service.kubernetes.io/headless";
/// The older form of `loadBalancerSourceRanges`, as a comma-separated list.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The zone label of a node.
const ZONE: &str = "topology.kubernetes.io/zone";
/// Taint of a node that is about to be removed: load balancers should send it no more traffic.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// Default timeout of ClientIP session affinity.
const AFFINITY_SECONDS_DEFAULT: u32 = 10_800;

type Labels = Option<BTreeMap<String, String>>;

fn has(labels: &Labels, name: &str) -> bool {
    labels.as_ref().is_some_and(|labels| labels.contains_key(name))
}

/// The relevant fields of this node's Node object, and the ranges of the cluster's ServiceCIDRs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) zone: Option<String>,
    pub(crate) eligible: bool,
    pub(crate) pod_cidrs: Vec<IpNet>,
    pub(crate) service_cidrs: Vec<IpNet>,
}

impl NodeInfo {
    pub(crate) fn of(node: &core::Node) -> Self {
        let status = node.status.as_ref().and_then(|s| s.addresses.as_ref());
        let all: Vec<_> = status.into_iter().flatten().collect();
        let of_type = |wanted: &str| -> Vec<IpAddr> {
            all.iter().filter(|a| a.type_ == wanted).filter_map(|a| ip::parse(&a.address)).collect()
        };
        let mut addresses = of_type("InternalIP");
        if addresses.is_empty() {
            addresses = of_type("ExternalIP");
        }
        let taints = node.spec.as_ref().and_then(|s| s.taints.as_ref());
        let leaving = taints.into_iter().flatten().any(|t| t.key == TO_BE_DELETED);
        let pod_cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
        Self {
            addresses,
            pod_cidrs: pod_cidrs.filter_map(|cidr| ip::parse_cidr(cidr)).collect(),
            service_cidrs: Vec::new(),
            zone: node.metadata.labels.as_ref().and_then(|l| l.get(ZONE)).cloned(),
            eligible: !leaving && node.metadata.deletion_timestamp.is_none(),
        }
    }

    /// The IP families to serve: the cluster's or, if no CIDRs are configured, IPv4, plus IPv6 if the node has it.
    fn families(&self, config: &Config) -> Vec<Family> {
        let mut families = config.families();
        if families.is_empty() {
            let ipv6 = self.addresses.iter().any(IpAddr::is_ipv6);
            families.extend([Some(Family::V4), ipv6.then_some(Family::V6)].into_iter().flatten());
        }
        families
    }

    pub(crate) fn view(&self, config: &Config) -> NodeView {
        let families = self.families(config);
        let service_cidrs = config.service_cidrs.iter().chain(&self.service_cidrs).copied();
        let service_cidrs =
            service_cidrs.filter(|cidr| families.contains(&Family::of(cidr.addr()))).collect();
        NodeView {
            families,
            cluster_cidrs: match config.detect_local {
                DetectLocal::NodeCidr => self.pod_cidrs.clone(),
                _ => config.cluster_cidrs.clone(),
            },
            pod_interface: config.detect_local.interface(),
            node_ips: self.addresses.clone(),
            service_cidrs: IpNet::aggregate(&service_cidrs),
            masquerade_all: config.masquerade_all,
            masquerade_bit: config.masquerade_bit,
            node_port_addresses: match &config.node_port_addresses {
                NodePortAddresses::Primary => input::NodePortAddresses::Only(self.addresses.clone()),
                NodePortAddresses::Within(ranges) => input::NodePortAddresses::Within(ranges.clone()),
            },
            ..NodeView::default()
        }
    }
}

/// What the autoscalers of the Service with these slices ask for.
pub(crate) fn metered(slices: &[Arc<EndpointSlice>]) -> Option<Hold> {
    Activation::of_service(slices).map(|activation| match activation {
        Activation::Counted => Hold::Nothing,
        Activation::Awake => Hold::Unserved,
        Activation::Asleep => Hold::All,
    })
}

/// Converts a Service to the rules' input. `None` if this proxy does not serve it.
pub(crate) fn service(service: &core::Service) -> Option<Service> {
    let spec = service.spec.as_ref()?;
    let labels = &service.metadata.labels;
    if has(labels, OTHER_PROXY) || has(labels, HEADLESS) || spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    let mut cluster_ips = ips(spec.cluster_ips.iter().flatten());
    if cluster_ips.is_empty() {
        cluster_ips = ips(spec.cluster_ip.iter());
    }
    // Headless ("None") and not yet allocated ones have no address that parses.
    if cluster_ips.is_empty() {
        return None;
    }
    let balancer =
        service.status.as_ref().and_then(|s| s.load_balancer.as_ref()).and_then(|l| l.ingress.as_ref());
    let external_local = spec.external_traffic_policy.as_deref() == Some("Local");
    Some(Service {
        metered: None,
        cluster_ips,
        external_ips: ips(spec.external_ips.iter().flatten()),
        load_balancer_ips: ips(balancer
            .into_iter()
            .flatten()
            .filter(|i| i.ip_mode.as_deref() != Some("Proxy"))
            .filter_map(|i| i.ip.as_ref())),
        source_ranges: spec
            .load_balancer_source_ranges
            .iter()
            .flatten()
            .filter_map(|range| ip::parse_cidr(range.trim()))
            .collect(),
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local,
        affinity_seconds: affinity(spec),
        health_check_node_port: spec
            .health_check_node_port
            .and_then(port)
            .filter(|_| external_local && spec.type_.as_deref() == Some("LoadBalancer")),
        ports: spec.ports.iter().flatten().filter_map(service_port).collect(),
    })
}

/// Applies the source ranges annotation if the node itself is the Service's load balancer. Upstream leaves the
/// annotation to the load balancer, and the field takes precedence over it.
pub(crate) fn add_annotated_ranges(service: &mut Service, object: &core::Service, node: &NodeInfo) {
    let annotation = object.metadata.annotations.as_ref().and_then(|all| all.get(SOURCE_RANGES));
    if let Some(list) = annotation
        && service.source_ranges.is_empty()
        && service.load_balancer_ips.iter().any(|ip| node.addresses.contains(ip))
    {
        service.source_ranges = list.split(',').filter_map(|range| ip::parse_cidr(range.trim())).collect();
    }
}

fn affinity(spec: &core::ServiceSpec) -> Option<u32> {
    if spec.session_affinity.as_deref() != Some("ClientIP") {
        return None;
    }
    let config = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref());
    let seconds = config.and_then(|c| c.timeout_seconds).and_then(|s| u32::try_from(s).ok());
    Some(seconds.filter(|s| *s > 0).unwrap_or(AFFINITY_SECONDS_DEFAULT))
}

fn service_port(p: &core::ServicePort) -> Option<ServicePort> {
    Some(ServicePort {
        name: p.name.clone().unwrap_or_default(),
        protocol: Protocol::parse(p.protocol.as_deref())?,
        port: port(p.port)?,
        node_port: p.node_port.and_then(port),
    })
}

fn port(number: i32) -> Option<u16> {
    u16::try_from(number).ok().filter(|n| *n > 0)
}

fn ips<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<IpAddr> {
    texts.filter_map(|text| ip::parse(text)).collect()
}

/// Whether this proxy handles the slice.
pub(crate) fn is_ours(slice: &EndpointSlice) -> bool {
    !has(&slice.metadata.labels, OTHER_PROXY) && !has(&slice.metadata.labels, HEADLESS)
}

/// Adds the endpoints of a slice, as seen from the node called `node_name`.
pub(crate) fn endpoints(slice: &EndpointSlice, node_name: &str, node: &NodeInfo, out: &mut Vec<Endpoint>) {
    if slice.address_type == "FQDN" || !is_ours(slice) {
        return;
    }
    for p in slice.ports.iter().flatten() {
        let (Some(number), Some(protocol)) = (p.port.and_then(port), Protocol::parse(p.protocol.as_deref()))
        else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            // Like upstream, use only the first address; the others belong to the same endpoint.
            let Some(address) = endpoint.addresses.first().and_then(|a| ip::parse(a)) else { continue };
            let conditions = endpoint.conditions.as_ref();
            let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
            let hints = endpoint.hints.as_ref();
            let zones = hints.and_then(|h| h.for_zones.as_ref()).filter(|z| !z.is_empty());
            let nodes = hints.and_then(|h| h.for_nodes.as_ref()).filter(|n| !n.is_empty());
            out.push(Endpoint {
                port_name: p.name.clone().unwrap_or_default(),
                protocol,
                address,
                port: number,
                ready,
                serving: conditions.and_then(|c| c.serving).unwrap_or(true),
                terminating: conditions.and_then(|c| c.terminating).unwrap_or(false),
                local: endpoint.node_name.as_deref() == Some(node_name),
                node_hint: nodes.map(|nodes| nodes.iter().any(|n| n.name == node_name)),
                zone_hint: zones.map(|zones| zones.iter().any(|z| Some(&z.name) == node.zone.as_ref())),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn convert(spec: Value, labels: Value) -> Option<Service> {
        let object = json!({"metadata": {"name": "s", "namespace": "ns", "labels": labels}, "spec": spec});
        service(&serde_json::from_value(object).unwrap())
    }

    #[test]
    fn headless_external_name_and_other_proxies_services_are_skipped() {
        let ports = json!([{"port": 80}]);
        let served = json!({"clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9"], "ports": ports});
        assert!(convert(served.clone(), json!({})).is_some());
        assert!(convert(served.clone(), json!({OTHER_PROXY: "mine"})).is_none());
        assert!(convert(served, json!({HEADLESS: ""})).is_none());
        assert!(
            convert(json!({"clusterIP": "None", "clusterIPs": ["None"], "ports": ports}), json!({}))
                .is_none()
        );
        assert!(convert(json!({"type": "ExternalName", "externalName": "example.org"}), json!({})).is_none());
        assert!(convert(json!({"ports": ports}), json!({})).is_none());
    }

    #[test]
    fn service_conversion_keeps_affinity_and_drops_unknown_protocols() {
        let got = convert(
            json!({"clusterIP": "10.43.0.9", "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}},
                "ports": [{"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053},
                    {"name": "odd", "port": 1, "protocol": "ICMP"}]}),
            json!({}),
        )
        .unwrap();
        assert_eq!(got.affinity_seconds, Some(60));
        let port =
            ServicePort { name: "dns".into(), protocol: Protocol::Udp, port: 53, node_port: Some(30053) };
        assert_eq!(got.ports, [port]);
    }

    #[test]
    fn endpoint_conversion_keeps_conditions_locality_and_hints() {
        let slice: EndpointSlice = serde_json::from_value(json!({
            "metadata": {"name": "s-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "s"}},
            "addressType": "IPv4",
            "ports": [{"name": "", "port": 80}, {"name": "all"}],
            "endpoints": [
                {"addresses": ["10.42.0.5"], "nodeName": "me", "hints": {"forZones": [{"name": "a"}]}},
                {"addresses": ["10.42.1.5"], "conditions": {"ready": false, "terminating": true},
                    "hints": {"forNodes": [{"name": "other"}]}},
                {"addresses": []},
            ],
        }))
        .unwrap();
        assert_eq!(isopod_client::index_keys::service_of(&slice).as_deref(), Some("ns/s"));
        let node = NodeInfo { zone: Some("a".into()), ..NodeInfo::default() };
        let mut got = Vec::new();
        endpoints(&slice, "me", &node, &mut got);
        let summary: Vec<_> = got
            .iter()
            .map(|e| (e.ready, e.serving, e.terminating, e.local, e.node_hint, e.zone_hint))
            .collect();
        assert_eq!(
            summary,
            [(true, true, false, true, None, Some(true)), (false, true, true, false, Some(false), None)]
        );
    }

    #[test]
    fn node_view_includes_service_cidrs_and_pod_cidrs_from_the_api() {
        let cidrs = |list: &[&str]| list.iter().map(|cidr| cidr.parse().unwrap()).collect::<Vec<IpNet>>();
        let service_cidrs = cidrs(&["10.43.0.0/16"]);
        let config = Config { service_cidrs, detect_local: DetectLocal::NodeCidr, ..Config::new("n") };
        let node = json!({"metadata": {}, "spec": {"podCIDRs": ["10.42.1.0/24"]}});
        let mut node = NodeInfo::of(&serde_json::from_value(node).unwrap());
        node.service_cidrs = cidrs(&["10.50.0.0/24", "10.43.0.0/16", "fd43::/112"]);
        let view = node.view(&config);
        assert_eq!(view.service_cidrs, cidrs(&["10.43.0.0/16", "10.50.0.0/24"]));
        assert_eq!(view.cluster_cidrs, cidrs(&["10.42.1.0/24"]));
    }

    #[test]
    fn a_node_that_is_the_load_balancer_honors_the_source_ranges_annotation() {
        let ranges = |field: Value, balancer: &str| {
            let object = json!({"metadata": {"annotations": {SOURCE_RANGES: "10.0.0.0/8, 172.16.0.0/12"}},
                "spec": {"clusterIP": "10.43.0.9", "loadBalancerSourceRanges": field},
                "status": {"loadBalancer": {"ingress": [{"ip": balancer}]}}});
            let object: core::Service = serde_json::from_value(object).unwrap();
            let node = NodeInfo { addresses: vec![[192, 0, 2, 1].into()], ..NodeInfo::default() };
            let mut converted = service(&object).unwrap();
            add_annotated_ranges(&mut converted, &object, &node);
            format!("{:?}", converted.source_ranges)
        };
        assert_eq!(ranges(json!([]), "192.0.2.1"), "[10.0.0.0/8, 172.16.0.0/12]");
        assert_eq!(ranges(json!(["198.51.100.0/24"]), "192.0.2.1"), "[198.51.100.0/24]");
        assert_eq!(ranges(json!([]), "203.0.113.9"), "[]");
    }

    #[test]
    fn service_addresses_with_leading_zeros_are_decimal() {
        let spec = json!({"clusterIP": "010.043.0.9", "externalIPs": ["::ffff:192.0.2.1"],
                "loadBalancerSourceRanges": [" 010.0.0.1/008"]});
        let got = convert(spec, json!({})).unwrap();
        let shown = format!("{:?} {:?} {:?}", got.cluster_ips, got.external_ips, got.source_ranges);
        assert_eq!(shown, "[10.43.0.9] [192.0.2.1] [10.0.0.0/8]");
    }
}
