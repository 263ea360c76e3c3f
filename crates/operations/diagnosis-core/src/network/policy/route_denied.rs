//! A policy does not admit a node that serves Ingresses to a pod on another node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use isopod_api::view::core::{Node, Pod, Service};

use crate::network::cluster::Cluster;
use crate::network::service::Target;
use crate::{Cause, Resource, Step, Unknown};

use super::{Direction, End, allowing, denying};

const CAUSE: Cause = Cause::IngressNodeDenied;

pub(in crate::network) fn from_ingress(cluster: &Cluster<'_>, targets: &[Target<'_>]) -> Vec<Step> {
    let Some(first) = targets.first() else { return Vec::new() };
    check(cluster, targets)
        .unwrap_or_else(|why| {
            Some(Step::unchecked(first.subject(), "whether NetworkPolicies admit the ingress", &why))
        })
        .or_else(|| from_own_node(cluster, first))
        .into_iter()
        .collect()
}

/// For a pod whose policies would deny its node's address.
fn from_own_node(cluster: &Cluster<'_>, target: &Target<'_>) -> Option<Step> {
    if cluster.is_survey {
        return None;
    }
    let ends = (&End::address(target.pod.status().host_ip().parse().ok()?), &End::of(cluster, target.pod)?);
    let names = denying(cluster, Direction::Ingress, ends, (target.protocol, target.number)).ok()??;
    let message =
        format!("a node always reaches its own pods, so {} block the ingress there", names.do_not());
    Some(Step::ok(target.subject(), message))
}

fn check(cluster: &Cluster<'_>, targets: &[Target<'_>]) -> Result<Option<Step>, Unknown> {
    let mut nodes_seen = BTreeSet::new();
    for target in targets.iter().filter(|target| nodes_seen.insert(target.pod.spec().node_name())) {
        if cluster
            .facts
            .names(&Resource::NETWORK_POLICIES, Some(target.pod.metadata().namespace()))
            .is_ok_and(|names| names.is_empty())
        {
            return Ok(None);
        }
        let Some(to) = End::of(cluster, target.pod) else { continue };
        let port = (target.protocol, target.number);
        let nodes = cluster.facts.list::<Node>(&Resource::NODES, None);
        let slices = cluster.slices("kube-system", "ingress-80")?;
        let serving: BTreeSet<&str> = slices
            .iter()
            .flat_map(|slice| slice.endpoints().iter())
            .filter_map(|endpoint| endpoint.node_name())
            .collect();
        let nodes = nodes?.into_iter().filter(|node| serving.contains(node.metadata().name()));
        let mut addresses = Vec::new();
        let mut denied = None;
        for node in nodes {
            let internal = node.status().addresses().iter().filter(|address| address.type_() == "InternalIP");
            let Some(ip) = internal
                .filter_map(|address| address.address().parse::<IpAddr>().ok())
                .find(|ip| ip.is_ipv4() == to.ip.is_ipv4())
            else {
                continue;
            };
            addresses.push(serde_json::json!({"ipBlock": {"cidr": ipnet::IpNet::from(ip).to_string()}}));
            if denied.is_none() && node.metadata().name() != target.pod.spec().node_name() {
                denied = denying(cluster, Direction::Ingress, (&End::address(ip), &to), port)?
                    .map(|names| (names, node.metadata().name(), ip));
            }
        }
        if let Some((names, node, ip)) = denied {
            let message = format!(
                "{} admit the ingress on node {node} to the pods on node {}",
                names.do_not(),
                target.pod.spec().node_name()
            );
            let step = Step::problem(CAUSE, target.subject(), message);
            if let Some(confusion) =
                super::ingress_denied::port_confusion(cluster, (&End::address(ip), &to), target)
            {
                return Ok(Some(
                    step.with_details([confusion])
                        .with_hint(format!("allow port {} in the policy", target.number)),
                ));
            }
            let exposed = match exposing(cluster, target.pod) {
                Ok(None) => {
                    return Ok(Some(allowing(step, Direction::Ingress, target.pod, Some(addresses), port)));
                }
                Ok(Some(name)) => format!("Service {name}"),
                Err(_) => "any NodePort or LoadBalancer Service".to_owned(),
            };
            return Ok(Some(step.with_hint(format!(
                "an ipBlock for the nodes' addresses admits the ingress to port {}, but can also admit \
                 outside clients of {exposed}, which arrive with a node's address",
                target.number
            ))));
        }
    }
    Ok(None)
}

/// The name of a Service through which outside clients reach the pod.
fn exposing<'f>(cluster: &Cluster<'f>, pod: &Pod) -> Result<Option<&'f str>, Unknown> {
    let services = cluster.facts.list::<Service>(&Resource::SERVICES, Some(pod.metadata().namespace()))?;
    let found = services.into_iter().find(|service| {
        let spec = service.spec();
        matches!(spec.type_().text(), "NodePort" | "LoadBalancer")
            && !spec.selector().is_empty()
            && spec.selector().iter().all(|(key, value)| pod.metadata().labels().get(key) == Some(value))
    });
    Ok(found.map(|service| service.metadata().name()))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed, policy, survey};

    #[test]
    fn default_deny_stops_the_ingress_only_between_nodes() {
        let deny = || policy(&json!({"podSelector": {}, "policyTypes": ["Ingress"]}));
        let metadata = json!({"name": "i", "namespace": "kube-system",
            "labels": {"kubernetes.io/service-name": "ingress-80"}});
        let slice =
            || json!({"kind": "EndpointSlice", "metadata": metadata, "endpoints": [{"nodeName": "n1"}]});
        assert_eq!(survey(&changed([deny(), slice()])), "");
        let placed = json!({"kind": "Pod", "status": {"hostIP": "192.0.2.1"}});
        expect![[r#"
            ok: Ingress shop/shop, rule /
            ok: Service shop/web has 1 ready pod
            ok: a node always reaches its own pods, so NetworkPolicy deny does not block the ingress there
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(&changed([deny(), slice(), placed]), "http://shop.example.com/"));
        expect![[r#"
            problem IngressNodeDenied: NetworkPolicy deny does not admit the ingress on node n1 to the pods on node n2
              fix: printf %s '{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"generateName":"allow-ingress-8080-"},"spec":{"ingress":[{"from":[{"ipBlock":{"cidr":"192.0.2.1/32"}}],"ports":[{"port":8080,"protocol":"TCP"}]}],"podSelector":{"matchLabels":{"app":"web"}},"policyTypes":["Ingress"]}}' | kubectl -n shop create -f -
        "#]].assert_eq(&survey(&changed([
            deny(),
            slice(),
            json!({"kind": "Pod", "spec": {"nodeName": "n2"}}),
        ])));
        let exposed = survey(&changed([
            deny(),
            slice(),
            json!({"kind": "Pod", "spec": {"nodeName": "n2"}}),
            json!({"kind": "Service", "spec": {"type": "NodePort"}}),
        ]));
        assert!(exposed.contains("outside clients of Service web") && !exposed.contains("fix:"), "{exposed}");
    }
}
