//! The addresses and ports at which clients outside the cluster reach a Service.

mod load_balancer_pending;
mod not_announced;
pub(super) mod port_in_use;
pub(super) mod port_not_exposed;
pub(super) mod source_ranges;

use std::net::IpAddr;

use isopod_api::view::View;
use isopod_api::view::core::{Event, Pod, Service};

use crate::network::cluster::{Cluster, subject_of};
use crate::network::service::Client;
use crate::{Resource, Step};

use isopod_ingress_core::endpoints::load_balancer_addresses;

use super::request::Request;
use super::service;

/// Whether the Service leads to the built-in ingress, whose problems belong to the routes.
pub(super) fn is_of_ingress(service: &Service) -> bool {
    service.metadata().labels().get(isopod_ingress_core::MANAGED_BY) == Some(isopod_ingress_core::MANAGER)
}

/// Whether a node still records an event that it repeats every minute while a fault lasts. No event marks the end. After a
/// burst of 25, its recorder sends only one in five minutes.
fn is_repeated(event: &Event, age: i64) -> bool {
    age <= if event.count() < 25 { 75 } else { 375 }
}

pub(super) fn of_service(cluster: &Cluster<'_>, service: &Service) -> Vec<Step> {
    let subject = subject_of(&Resource::SERVICES, service);
    load_balancer_pending::check(cluster, service)
        .or_else(|| not_announced::check(cluster, service))
        .or_else(|| port_in_use::check(cluster, &subject, service.json(), None))
        .into_iter()
        .collect()
}

/// Whether the nodes are the load balancer, and its status leaves out those without a pod.
fn is_local_on_nodes(cluster: &Cluster<'_>, service: &Service) -> bool {
    let ips: Vec<IpAddr> = load_balancer_addresses(service).iter().filter_map(|ip| ip.parse().ok()).collect();
    service.spec().external_traffic_policy().text() == "Local"
        && !port_not_exposed::nodes_at(cluster, &ips).is_empty()
}

/// The chain of a request that goes to a Service without a route; `None` if no Service has its address and port.
pub(super) fn of_request<'f>(
    cluster: &Cluster<'f>,
    request: &Request<'_>,
    scope: Option<&str>,
    source: Option<&'f Pod>,
) -> Option<Vec<Step>> {
    let ips: Vec<String> = request.addresses.as_ref().ok()?.iter().map(IpAddr::to_string).collect();
    let services = cluster.facts.list::<Service>(&Resource::SERVICES, scope).ok()?;
    let number = i64::from(request.port);
    let nodes = || port_not_exposed::nodes_at(cluster, request.addresses.as_ref().map_or(&[], Vec::as_slice));
    for service in services.into_iter().filter(|service| !is_of_ingress(service)) {
        let (spec, subject) = (service.spec(), subject_of(&Resource::SERVICES, service));
        let external = spec.external_ips().iter().map(str::to_owned);
        let is_external = external
            .chain(load_balancer_addresses(service))
            .any(|address| ips.contains(&address) || address == request.host)
            || is_local_on_nodes(cluster, service) && !nodes().is_empty();
        let is_balanced = is_external && spec.ports().iter().any(|port| port.port() == number);
        let is_internal = ips.iter().any(|ip| ip == spec.cluster_ip());
        let node_port = spec.ports().iter().find(|port| port.node_port() == number);
        let (first, port) = if is_internal {
            (
                Step::ok(
                    subject.clone(),
                    format!(
                        "{} is the cluster IP of {subject}, which only nodes and pods reach",
                        request.host
                    ),
                ),
                number,
            )
        } else if is_balanced {
            (Step::ok(subject.clone(), format!("{}:{number} belongs to {subject}", request.host)), number)
        } else if let Some(port) = node_port {
            (port_not_exposed::of_node_port(cluster, request, &subject), port.port())
        } else {
            continue;
        };
        let mut steps = vec![first];
        if is_balanced {
            steps.extend(source_ranges::step(service));
            steps.extend(not_announced::check(cluster, service).filter(|_| source.is_none()));
        }
        if !is_internal && source.is_none() {
            steps.extend(service::no_local_pod::at_nodes(cluster, service, &nodes()));
        }
        steps.extend(port_in_use::check(cluster, &subject, service.json(), Some(request.port)));
        let keeps_address = !is_internal && spec.external_traffic_policy().text() == "Local";
        let client = match source {
            // A node port hides a pod behind its node's address.
            Some(pod) if is_balanced => Client::Pod(pod),
            None if keeps_address => Client::Unmasked,
            _ => Client::Outside,
        };
        steps.extend(service::follow_number(cluster, service, u16::try_from(port).ok()?, client));
        return Some(steps);
    }
    None
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed};

    #[test]
    fn node_port_and_cluster_ip_lead_to_the_service() {
        let world = changed([
            json!({"kind": "Service", "spec": {"ports": [{"port": 80, "targetPort": 8080, "nodePort": 30080}]}}),
        ]);
        expect![[r#"
            ok: port 30080 is a node port of Service shop/web
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(&world, "http://192.0.2.1:30080/"));
        expect![[r#"
            ok: 10.43.0.5 is the cluster IP of Service shop/web, which only nodes and pods reach
            problem ServicePortMissing: Service shop/web has no TCP port 8080
              hint: 8080 is the targetPort, which only the pods have: use port 80
        "#]]
        .assert_eq(&ask_url(&world, "http://10.43.0.5:8080/"));
    }

    #[test]
    fn policy_without_addresses_denies_all_outside_clients() {
        let with = |traffic: &str, peer| {
            let service = json!({"kind": "Service", "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}},
                "spec": {"type": "LoadBalancer", "externalTrafficPolicy": traffic}});
            let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [peer]}]});
            ask_url(&changed([service, crate::network::testing::policy(&spec)]), "http://192.0.2.7/")
        };
        assert!(!with("Cluster", json!({"podSelector": {}})).contains("problem"));
        assert!(!with("Local", json!({"ipBlock": {"cidr": "203.0.113.0/24"}})).contains("problem"));
        expect![[r#"
            ok: 192.0.2.7:80 belongs to Service shop/web
            ok: Service shop/web has 1 ready pod
            problem IngressDenied: NetworkPolicy deny does not admit any client outside the cluster to port 8080
              hint: add an ingress rule with an ipBlock for the clients' addresses
            ok: pod web-1 listens on port 8080
        "#]].assert_eq(&with("Local", json!({"podSelector": {}})));
    }
}
