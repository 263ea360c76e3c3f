//! kind's `Cluster` of `kind.x-k8s.io/v1alpha4`.
//!
//! Control-plane nodes become servers and workers agents, in their order. Unlike in kind, mounts and published ports
//! belong to the cluster and not to a node.

use super::{AGENTS, SERVERS, Target, Translator, USE_REGISTRIES_FILE, kubeadm};
use anyhow::Result;
use isopod_local_cluster::Role;
use isopod_local_cluster::network::PublishedPort;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

const USE_FLAGS: &str = "use --server-arg and --agent-arg";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Cluster {
    name: Option<String>,
    nodes: Vec<Node>,
    networking: Networking,
    feature_gates: BTreeMap<String, bool>,
    runtime_config: BTreeMap<String, String>,
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902")]
    kubeadm_json_patches: Vec<IgnoredAny>,
    containerd_config_patches: Vec<IgnoredAny>,
    #[serde(rename = "containerdConfigPatchesJSON6902")]
    containerd_json_patches: Vec<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Node {
    role: Option<NodeRole>,
    image: Option<String>,
    labels: BTreeMap<String, Option<String>>,
    extra_mounts: Vec<Mount>,
    extra_port_mappings: Vec<PortMapping>,
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902")]
    kubeadm_json_patches: Vec<IgnoredAny>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum NodeRole {
    ControlPlane,
    Worker,
}

#[derive(Deserialize, PartialEq)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    read_only: Option<bool>,
    selinux_relabel: Option<bool>,
    propagation: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PortMapping {
    container_port: u16,
    host_port: Option<i32>,
    listen_address: Option<String>,
    protocol: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Networking {
    ip_family: Option<String>,
    api_server_port: Option<i32>,
    api_server_address: Option<String>,
    pod_subnet: Option<String>,
    service_subnet: Option<String>,
    #[serde(rename = "disableDefaultCNI")]
    disable_default_cni: Option<bool>,
    kube_proxy_mode: Option<String>,
    dns_search: Option<Vec<String>>,
}

pub(super) fn translate(to: &mut Translator<'_>) -> Result<()> {
    let cluster: Cluster = to.document.to()?;
    to.result.name = cluster.name.filter(|name| !name.is_empty());
    networking(to, cluster.networking);
    for (gate, is_on) in &cluster.feature_gates {
        to.arg(&[SERVERS], &format!("--feature-gates={gate}={is_on}"));
    }
    if !cluster.feature_gates.is_empty() {
        let gates: Vec<String> =
            cluster.feature_gates.iter().map(|(gate, is_on)| format!("{gate}={is_on}")).collect();
        to.arg(&[AGENTS], &format!("--kubelet-arg=feature-gates={}", gates.join(",")));
    }
    for (api, value) in &cluster.runtime_config {
        to.arg(&[SERVERS], &format!("--runtime-config={api}={value}"));
    }
    to.unsupported(&[
        ("kubeadmConfigPatchesJSON6902", !cluster.kubeadm_json_patches.is_empty(), USE_FLAGS),
        ("containerdConfigPatches", !cluster.containerd_config_patches.is_empty(), USE_REGISTRIES_FILE),
        ("containerdConfigPatchesJSON6902", !cluster.containerd_json_patches.is_empty(), USE_REGISTRIES_FILE),
    ]);

    let (mut servers, mut agents) = (0, 0);
    let mut targets: Vec<Target> = Vec::new();
    for node in &cluster.nodes {
        let is_worker = node.role == Some(NodeRole::Worker);
        let (role, count) = if is_worker { (Role::Agent, &mut agents) } else { (Role::Server, &mut servers) };
        *count += 1;
        targets.push((role, Some(*count)));
    }
    if !cluster.nodes.is_empty() {
        to.set("nodes", "servers", servers);
        to.set("nodes", "agents", agents);
    }
    for (index, patch) in cluster.kubeadm_config_patches.iter().enumerate() {
        kubeadm::translate(to, &format!("kubeadmConfigPatches[{index}]"), patch, None, servers);
    }
    for (index, (node, target)) in cluster.nodes.iter().zip(targets).enumerate() {
        let at = format!("nodes[{index}]");
        to.image(&format!("{at}.image"), node.image.as_deref().unwrap_or_default(), "kindest/node");
        for (key, value) in &node.labels {
            let label = format!("{key}={}", value.as_deref().unwrap_or_default());
            to.label(&format!("{at}.labels"), &[target], &label);
        }
        for (index, patch) in node.kubeadm_config_patches.iter().enumerate() {
            kubeadm::translate(
                to,
                &format!("{at}.kubeadmConfigPatches[{index}]"),
                patch,
                Some(target),
                servers,
            );
        }
        let field = format!("{at}.kubeadmConfigPatchesJSON6902");
        to.unsupported(&[(field.as_str(), !node.kubeadm_json_patches.is_empty(), USE_FLAGS)]);
    }
    mounts(to, &cluster.nodes);
    ports(to, &cluster.nodes);
    Ok(())
}

fn networking(to: &mut Translator<'_>, networking: Networking) {
    // 0 and -1 ask for a free port.
    if let Some(port) = networking.api_server_port.filter(|port| !matches!(port, -1 | 0)) {
        to.set("networking.apiServerPort", "api-port", port);
    }
    to.api_address("networking.apiServerAddress", &networking.api_server_address.unwrap_or_default());
    for (flag, subnet) in
        [("cluster-cidr", networking.pod_subnet), ("service-cidr", networking.service_subnet)]
    {
        if let Some(subnet) = subnet.filter(|subnet| !subnet.is_empty()) {
            to.arg(&[SERVERS], &format!("--{flag}={subnet}"));
        }
    }
    if networking.disable_default_cni == Some(true) {
        to.without_pod_network();
    }
    let field = "networking.kubeProxyMode";
    match networking.kube_proxy_mode.as_deref().unwrap_or_default() {
        "" => {}
        "none" => to.arg(&[SERVERS, AGENTS], "--disable-kube-proxy"),
        "nftables" => to.arg(&[SERVERS, AGENTS], "--proxy-mode=nftables"),
        "iptables" | "ipvs" => to.warn(field, "has no effect: Services use nftables where it is available"),
        _ => to.refuse(field, "must be iptables, ipvs, nftables or none"),
    }
    let is_ipv4 = matches!(networking.ip_family.as_deref(), None | Some("" | "ipv4"));
    to.unsupported(&[("networking.ipFamily", !is_ipv4, "nodes have IPv4 only")]);
    to.ignore(&[("networking.dnsSearch", networking.dns_search.is_some(), "DNS follows the host's")]);
}

fn mounts(to: &mut Translator<'_>, nodes: &[Node]) {
    for (node_index, node) in nodes.iter().enumerate() {
        for (index, mount) in node.extra_mounts.iter().enumerate() {
            let at = format!("nodes[{node_index}].extraMounts[{index}]");
            let mode = if mount.read_only == Some(true) { "ro" } else { "rw" };
            to.mount(&at, &format!("{}:{}:{mode}", mount.host_path, mount.container_path));
            if !nodes.iter().all(|other| other.extra_mounts.contains(mount)) {
                to.warn(&at, "is mounted into every node");
            }
            let (relabel, propagation) = (format!("{at}.selinuxRelabel"), format!("{at}.propagation"));
            to.ignore(&[(relabel.as_str(), mount.selinux_relabel == Some(true), "nodes are not confined")]);
            match mount.propagation.as_deref() {
                None | Some("" | "None") => {}
                Some("HostToContainer") => {
                    to.warn(&propagation, "has no effect: mount what nodes need before `create`")
                }
                Some(_) => to.refuse(&propagation, "is not supported: a node's mounts do not reach the host"),
            }
        }
    }
}

fn ports(to: &mut Translator<'_>, nodes: &[Node]) {
    let mut seen: Vec<(usize, PublishedPort)> = Vec::new();
    for (node_index, node) in nodes.iter().enumerate() {
        for (index, mapping) in node.extra_port_mappings.iter().enumerate() {
            let at = format!("nodes[{node_index}].extraPortMappings[{index}]");
            let host_port = u16::try_from(mapping.host_port.filter(|port| *port != -1).unwrap_or_default());
            let Ok(host_port) = host_port else {
                to.refuse(&at, "hostPort is not a port");
                continue;
            };
            let address = mapping.listen_address.as_deref().unwrap_or_default();
            let protocol = mapping.protocol.as_deref().unwrap_or_default();
            let Some(port) = to.publish(&at, address, (host_port, mapping.container_port), protocol) else {
                continue;
            };
            let in_node = (port.node_port, port.transport);
            if seen
                .iter()
                .any(|(owner, other)| *owner != node_index && (other.node_port, other.transport) == in_node)
            {
                to.refuse(
                    &at,
                    "is not supported: another node has this port, and a published port cannot select one",
                );
            } else if nodes.len() > 1 {
                to.warn(
                    &at,
                    "leads to the first node that accepts the connection, which may not be the selected node",
                );
            }
            seen.push((node_index, port));
        }
    }
}
