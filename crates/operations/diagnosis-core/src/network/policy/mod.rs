//! Whether NetworkPolicies allow a connection.
//!
//! A pod and its own node can always reach each other. Cluster DNS runs on the node, so an egress policy that forgets
//! DNS breaks nothing, and the ingress passes a default-deny policy on its own node.

mod egress_denied;
mod ingress_denied;
mod names;
mod route_denied;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_api::view::networking::NetworkPolicy;

use crate::network::cluster::Cluster;
use crate::network::service::Target;
use crate::{Fix, Resource, Step, Unknown};

use isopod_netpolicy_core::{Connection, NamespacedPod, Protocol};
use names::Policies;
pub(super) use route_denied::from_ingress;

/// One end of a connection, as policies see it.
struct End {
    namespace: String,
    labels: Option<BTreeMap<String, String>>,
    pod: Option<isopod_netpolicy_core::Pod>,
    ip: IpAddr,
}

impl End {
    /// An address that no selector matches.
    fn address(ip: IpAddr) -> Self {
        End { namespace: String::new(), labels: None, pod: None, ip }
    }

    /// `None` until the pod has an address.
    fn of(cluster: &Cluster<'_>, pod: &Pod) -> Option<Self> {
        let (ip, namespace) = (pod.status().pod_ip().parse().ok()?, pod.metadata().namespace());
        let Some(pod) = isopod_netpolicy_core::Pod::local(pod, vec![ip]) else {
            return Some(End::address(ip));
        };
        Some(End {
            namespace: namespace.to_owned(),
            labels: cluster.namespace_labels(namespace).ok(),
            pod: Some(pod),
            ip,
        })
    }

    fn placed(&self) -> Option<NamespacedPod<'_>> {
        Some(NamespacedPod {
            namespace: &self.namespace,
            labels: self.labels.as_ref(),
            pod: self.pod.as_ref()?,
        })
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Ingress,
    Egress,
}

/// The policies that isolate one end, if none of them allows the connection.
fn denying(
    cluster: &Cluster<'_>,
    direction: Direction,
    (from, to): (&End, &End),
    (protocol, port): (&str, u16),
) -> Result<Option<Policies>, Unknown> {
    let isolated = if direction == Direction::Egress { from } else { to };
    if isolated.pod.is_none() {
        return Ok(None);
    }
    let policies =
        cluster.facts.list::<NetworkPolicy>(&Resource::NETWORK_POLICIES, Some(&isolated.namespace))?;
    let policies: Vec<Arc<NetworkPolicy>> =
        policies.into_iter().map(|policy| Arc::new(policy.clone())).collect();
    let nobody = isopod_netpolicy_core::Pod {
        labels: BTreeMap::new(),
        ips: Vec::new(),
        ports: Vec::new(),
        local: false,
    };
    let connection = Connection {
        source: from.placed().unwrap_or(NamespacedPod { namespace: "", labels: None, pod: &nobody }),
        source_range: from.ip.into(),
        destination: SocketAddr::new(to.ip, port),
        protocol: Protocol::parse(Some(protocol)).unwrap_or(Protocol::Tcp),
        target: to.placed(),
    };
    let allow = |policies: &[Arc<NetworkPolicy>]| match direction {
        Direction::Egress => connection.may_leave(policies),
        Direction::Ingress => connection.may_enter(policies),
    };
    if allow(&policies) {
        return Ok(None);
    }
    let isolating = policies.iter().filter(|policy| !allow(std::slice::from_ref(policy)));
    // A namespace's labels decide only where a policy selects by them.
    if isolating.clone().any(|policy| policy.spec().json().to_string().contains("namespaceSelector")) {
        for end in [from, to].into_iter().filter(|end| end.pod.is_some()) {
            cluster.namespace_labels(&end.namespace)?;
        }
    }
    let names = isolating.map(|policy| policy.metadata().name().to_owned()).collect();
    Ok(Some(Policies { namespace: isolated.namespace.clone(), names }))
}

/// The labels that a pod shares with its replacements; `None` if it has none.
fn selector(pod: &Pod) -> Option<serde_json::Value> {
    let mut labels = pod.metadata().labels().to_map();
    labels.retain(|key, _| {
        !["-hash", "controller-uid", "job-name", "pod-name", "-index", "-generation"]
            .iter()
            .any(|end| key.ends_with(end))
    });
    (!labels.is_empty()).then(|| serde_json::json!({"matchLabels": labels}))
}

fn peer(pod: &Pod) -> Option<serde_json::Value> {
    if pod.spec().host_network() {
        return None;
    }
    let namespace =
        serde_json::json!({"matchLabels": {"kubernetes.io/metadata.name": pod.metadata().namespace()}});
    Some(serde_json::json!({"namespaceSelector": namespace, "podSelector": selector(pod)?}))
}

/// Adds the fix: a new policy that allows only these peers and this port.
fn allowing(
    step: Step,
    direction: Direction,
    pod: &Pod,
    peers: Option<Vec<serde_json::Value>>,
    (protocol, port): (&str, u16),
) -> Step {
    let (Some(selector), Some(peers)) = (selector(pod), peers) else {
        return step.with_hint(format!(
            "add a NetworkPolicy that allows the pod's port {port}; a pod needs labels to be selected"
        ));
    };
    let (kind, rules, side) = match direction {
        Direction::Ingress => ("Ingress", "ingress", "from"),
        Direction::Egress => ("Egress", "egress", "to"),
    };
    let policy = serde_json::json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"generateName": format!("allow-{rules}-{port}-")},
        "spec": {"podSelector": selector, "policyTypes": [kind], rules: [{side: peers, "ports": [{"protocol": protocol, "port": port}]}]}});
    step.with_fix([Fix::create(pod.metadata().namespace(), &policy.to_string())])
}

/// The policies of both ends of a connection between pods.
pub(super) fn between(cluster: &Cluster<'_>, source: &Pod, target: &Target<'_>) -> Vec<Step> {
    let is_on_host = source.spec().host_network() || target.pod.spec().host_network();
    if std::ptr::eq(source, target.pod)
        || is_on_host && source.spec().node_name() == target.pod.spec().node_name()
    {
        return Vec::new();
    }
    let (Some(from), Some(to)) = (End::of(cluster, source), End::of(cluster, target.pod)) else {
        return Vec::new();
    };
    let steps: Vec<Step> = [
        egress_denied::check(cluster, source, (&from, &to), Some(target), target.number),
        ingress_denied::check(cluster, source, (&from, &to), target),
    ]
    .into_iter()
    .flatten()
    .collect();
    if steps.is_empty() { vec![Step::ok(None, "no NetworkPolicy denies the connection")] } else { steps }
}

/// For a pod whose egress policies would block a nameserver elsewhere.
pub(super) fn to_dns(cluster: &Cluster<'_>, source: &Pod) -> Option<Step> {
    let ends = (&End::of(cluster, source)?, &End::address([198, 51, 100, 1].into()));
    let names = denying(cluster, Direction::Egress, ends, ("UDP", 53)).ok()??;
    Some(Step::ok(None, format!("the pod's own node answers DNS, so {} block it", names.do_not())))
}

/// The egress policies for an address that is no pod's.
pub(super) fn to_address(cluster: &Cluster<'_>, source: &Pod, ip: IpAddr, port: u16) -> Option<Step> {
    if source.status().host_ip().parse() == Ok(ip) {
        return None;
    }
    egress_denied::check(cluster, source, (&End::of(cluster, source)?, &End::address(ip)), None, port)
}

/// The client's address is not known, so this can only name the policies that matter.
pub(super) fn from_outside(cluster: &Cluster<'_>, target: &Target<'_>) -> Vec<Step> {
    if cluster.is_survey {
        return Vec::new();
    }
    let Some(to) = End::of(cluster, target.pod) else { return Vec::new() };
    let anybody = End::address([198, 51, 100, 1].into());
    match denying(cluster, Direction::Ingress, (&anybody, &to), (target.protocol, target.number)) {
        Ok(None) => Vec::new(),
        Ok(Some(names)) => vec![
            Step::unexplained(
                target.subject(),
                format!(
                    "{} admit all clients to port {}, and your client's address is not known",
                    names.do_not(),
                    target.number
                ),
            )
            .with_details(ingress_denied::port_confusion(cluster, (&anybody, &to), target)),
        ],
        Err(why) => vec![Step::unchecked(target.subject(), "NetworkPolicies", &why)],
    }
}

/// A client that keeps its address matches no selector, so policies without an `ipBlock` treat all such clients alike.
pub(super) fn from_unmasked(cluster: &Cluster<'_>, target: &Target<'_>) -> Vec<Step> {
    let to_all = || {
        let ends = (&End::address([198, 51, 100, 1].into()), &End::of(cluster, target.pod)?);
        let denied = denying(cluster, Direction::Ingress, ends, (target.protocol, target.number)).ok()??;
        let policies =
            cluster.facts.list::<NetworkPolicy>(&Resource::NETWORK_POLICIES, Some(&denied.namespace)).ok()?;
        let has_addresses = policies.iter().any(|policy| {
            denied.names.iter().any(|name| name == policy.metadata().name())
                && policy.spec().ingress().json().to_string().contains("ipBlock")
        });
        (!has_addresses).then_some(denied)
    };
    let Some(names) = to_all() else { return from_outside(cluster, target) };
    let message =
        format!("{} admit any client outside the cluster to port {}", names.do_not(), target.number);
    let confusion = End::of(cluster, target.pod).and_then(|to| {
        ingress_denied::port_confusion(cluster, (&End::address([198, 51, 100, 1].into()), &to), target)
    });
    let hint = match confusion {
        Some(_) => format!("allow port {} in the policy", target.number),
        None => "add an ingress rule with an ipBlock for the clients' addresses".to_owned(),
    };
    vec![
        Step::problem(ingress_denied::CAUSE, target.subject(), message)
            .with_details(confusion)
            .with_hint(hint),
    ]
}
