//! CNI capability arguments of a pod: port mappings and bandwidth limits.

use crate::error::{BandwidthError, Error};
use isopod_api::quantity::Quantity;
use isopod_cri::{PodNetworkRequest, v1::Protocol};
use serde_json::{Map, Value, json};

/// The valid bandwidth limits in bits per second, as upstream.
const RATES: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

/// The pod's capability arguments, by capability name.
pub(super) fn arguments(request: &PodNetworkRequest) -> Result<Map<String, Value>, Error> {
    let mut out = Map::new();
    if !request.host_ports.is_empty() {
        out.insert("portMappings".into(), host_ports(request));
    }
    let bandwidth = bandwidth(request)?;
    if !bandwidth.is_empty() {
        out.insert("bandwidth".into(), bandwidth.into());
    }
    out.insert("io.kubernetes.cri.pod-annotations".into(), json!(request.annotations));
    Ok(out)
}

fn host_ports(request: &PodNetworkRequest) -> Value {
    let mappings = request.host_ports.iter().map(|port| {
        let protocol = match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let ip = port.host_ip.map(|ip| ip.to_string()).unwrap_or_default();
        json!({"hostPort": port.host_port, "containerPort": port.container_port, "protocol": protocol, "hostIP": ip})
    });
    mappings.collect()
}

/// The limits in the pod's annotations, each with the largest burst that plugins accept.
fn bandwidth(request: &PodNetworkRequest) -> Result<Map<String, Value>, Error> {
    let mut out = Map::new();
    for way in ["ingress", "egress"] {
        let annotation = format!("kubernetes.io/{way}-bandwidth");
        let Some(text) = request.annotations.get(&annotation) else { continue };
        let refuse =
            |reason| Error::Bandwidth { annotation: annotation.clone(), value: text.clone(), reason };
        let rate = text.parse::<Quantity>().map_err(|error| refuse(error.into()))?.value();
        if !RATES.contains(&rate) {
            return Err(refuse(BandwidthError::OutOfRange));
        }
        out.insert(format!("{way}Rate"), rate.into());
        out.insert(format!("{way}Burst"), u32::MAX.into());
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(ingress: &str) -> Result<Value, Error> {
        let request = PodNetworkRequest {
            netns_path: String::new(),
            namespace: String::new(),
            name: String::new(),
            uid: String::new(),
            sandbox_id: String::new(),
            host_ports: vec![],
            annotations: [("kubernetes.io/ingress-bandwidth".to_owned(), ingress.to_owned())].into(),
        };
        arguments(&request).map(|mut all| all.remove("bandwidth").unwrap_or_default())
    }

    #[test]
    fn bandwidth_annotation_becomes_a_capability_or_is_refused() {
        assert_eq!(
            limited("10M").unwrap(),
            json!({"ingressRate": 10_000_000, "ingressBurst": 4_294_967_295_u32})
        );
        for wrong in ["10", "2P", "fast"] {
            let error = limited(wrong).unwrap_err().to_string();
            assert!(error.starts_with("annotation kubernetes.io/ingress-bandwidth: "), "{error}");
        }
    }
}
