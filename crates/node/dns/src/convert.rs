//! Converts API objects to zone records. Pure.

use crate::zone::{Endpoint, Kind, Port, Service};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::net::IpAddr;
use std::sync::Arc;

fn protocol(word: Option<&str>) -> &'static str {
    match word {
        Some("UDP") => "udp",
        Some("SCTP") => "sctp",
        _ => "tcp",
    }
}

fn number(port: i32) -> u16 {
    u16::try_from(port).unwrap_or(0)
}

/// The Service as the zone sees it; `None` while it has no address.
pub(crate) fn service(object: &core::Service, slices: &[Arc<EndpointSlice>]) -> Option<Service> {
    let spec = object.spec.as_ref()?;
    let endpoints = || slices.iter().flat_map(|slice| endpoints(slice)).collect();
    let kind = if spec.type_.as_deref() == Some("ExternalName") {
        Kind::External(spec.external_name.clone()?)
    } else if is_headless(spec) {
        Kind::Headless(endpoints())
    } else {
        let mut texts: Vec<&String> = spec.cluster_ips.iter().flatten().collect();
        if texts.is_empty() {
            texts.extend(spec.cluster_ip.iter());
        }
        let ips: Vec<IpAddr> = texts.iter().filter_map(|ip| isopod_api::ip::parse(ip)).collect();
        if ips.is_empty() {
            return None;
        }
        let port = |p: &core::ServicePort| Port {
            name: p.name.clone().unwrap_or_default(),
            protocol: protocol(p.protocol.as_deref()),
            port: number(p.port),
        };
        Kind::Cluster(ips, spec.ports.iter().flatten().map(port).collect(), endpoints())
    };
    Some(Service { namespace: object.metadata.namespace.clone()?, name: object.metadata.name.clone()?, kind })
}

fn is_headless(spec: &core::ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None") || spec.cluster_ips.iter().flatten().any(|ip| ip == "None")
}

/// The ready endpoints of a slice. With `publishNotReadyAddresses`, the EndpointSlice controller marks all as ready.
fn endpoints(slice: &EndpointSlice) -> Vec<Endpoint> {
    let ports: Arc<[Port]> = slice
        .ports
        .iter()
        .flatten()
        .filter_map(|p| {
            Some(Port {
                name: p.name.clone().unwrap_or_default(),
                protocol: protocol(p.protocol.as_deref()),
                port: number(p.port?),
            })
        })
        .collect();
    let ready = slice
        .endpoints
        .iter()
        .flatten()
        .filter(|e| e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true));
    ready
        .flat_map(|e| e.addresses.iter().map(move |address| (e, address)))
        .filter_map(|(e, address)| {
            let ip = isopod_api::ip::parse(address)?;
            let named = e.hostname.as_ref().filter(|name| !name.is_empty());
            let hostname = named.map_or_else(|| dashed(address), |name| name.to_ascii_lowercase());
            Some(Endpoint { hostname, ip, ports: ports.clone() })
        })
        .collect()
}

/// An address as a DNS label, which must not end in a hyphen.
fn dashed(address: &str) -> String {
    let label = address.replace(['.', ':'], "-").to_ascii_lowercase();
    if label.ends_with('-') { label + "0" } else { label }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_cluster_ip_service_has_named_endpoints() {
        let object =
            json!({"metadata": {"name": "s", "namespace": "ns"}, "spec": {"clusterIP": "10.43.0.9"}});
        let slice = json!({"metadata": {}, "addressType": "IPv6", "ports": [{"name": "all"}], "endpoints": [
            {"addresses": ["2001:db8:5::"]}, {"addresses": ["2001:db8::1"], "hostname": "one"},
            {"addresses": ["2001:db8::2"], "conditions": {"ready": false}}]});
        let service = service(&from_value(object).unwrap(), &[Arc::new(from_value(slice).unwrap())]).unwrap();
        let names: Vec<_> = service.kind.endpoints().iter().map(|e| (&*e.hostname, e.ports.len())).collect();
        assert_eq!(names, [("2001-db8-5--0", 0), ("one", 0)]);
    }
}
