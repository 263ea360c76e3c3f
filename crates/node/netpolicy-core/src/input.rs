//! The pod fields that policies depend on.

use isopod_api::keys::POD_LABELS;
use isopod_nftables::Protocol;
use isopod_rules::pod::{is_terminal, long_running};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A pod with its own IPs, or a group of pods that differ only in their IPs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Addresses.
    pub ips: Vec<IpAddr>,
    /// Ports that have a name.
    pub ports: Vec<(Protocol, String, u16)>,
    /// Whether it runs on this node, and policies that select it are to be enforced here.
    pub local: bool,
}

impl Pod {
    /// A local pod. `attached` are the IPs that the pod network assigned, which are known before the API has them and
    /// are never stale. `None` for pods that policies do not apply to: `hostNetwork` pods and terminated pods.
    #[must_use]
    pub fn local(pod: &core::Pod, attached: Vec<IpAddr>) -> Option<Self> {
        let spec = pod.spec.as_ref()?;
        if spec.host_network == Some(true) || is_terminal(pod) {
            return None;
        }
        let ports = long_running(spec).flat_map(|c| c.ports.iter().flatten());
        let named = |port: &core::ContainerPort| {
            named(port.protocol.as_deref(), port.name.as_ref(), port.container_port)
        };
        Some(Self {
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            ips: attached,
            ports: ports.filter_map(named).collect(),
            local: true,
        })
    }

    /// Pods anywhere in the cluster, as published by the network policy peers controller.
    #[must_use]
    pub fn peers(slice: &EndpointSlice) -> Option<Self> {
        let labels = POD_LABELS.get(slice.metadata.annotations.as_ref()?)?;
        let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        let ports = slice.ports.iter().flatten();
        let ports = ports.filter_map(|port| named(port.protocol.as_deref(), port.name.as_ref(), port.port?));
        Some(Self {
            labels: serde_json::from_str(labels).ok()?,
            ips: addresses.filter_map(|ip| isopod_api::ip::parse(ip)).collect(),
            ports: ports.collect(),
            local: false,
        })
    }
}

fn named(protocol: Option<&str>, name: Option<&String>, port: i32) -> Option<(Protocol, String, u16)> {
    Some((
        Protocol::parse(protocol)?,
        name.filter(|name| !name.is_empty())?.clone(),
        u16::try_from(port).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_labels_are_read_from_either_spelling_of_their_annotation() {
        for key in ["isopod.io/pod-labels", "isopod.dev/pod-labels"] {
            let mut slice = EndpointSlice::default();
            slice.metadata.annotations = Some([(key.to_owned(), r#"{"app":"db"}"#.to_owned())].into());
            assert_eq!(Pod::peers(&slice).unwrap().labels["app"], "db", "{key}");
        }
    }
}
