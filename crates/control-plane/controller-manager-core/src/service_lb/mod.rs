//! Services of type LoadBalancer without a cloud provider. Node addresses serve as the load balancer's addresses,
//! because kube-proxy also serves the Service's ports on them.
//!
//! The finalizer, events and node selection match upstream's staging/src/k8s.io/cloud-provider/controllers/service.
//! Deliberate differences:
//! - A Service whose port is taken by another Service stays pending, as it would if a cloud provider rejected it.
//! - With `externalTrafficPolicy: Local`, only nodes with a serving endpoint are listed, because no external load
//!   balancer runs health checks against them. While a Service's selector yields none, all nodes are listed, so that
//!   it is not pending for lack of pods.
//! - `loadBalancerIP` selects one of the nodes' addresses. Any other value causes a warning, and all are listed.
//! - A Service whose addresses another load balancer sets is left to it.

mod ownership;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_rules::node::is_ready;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::meta::{Meta, key, reference};
use crate::plan::{Action, Event, PatchKind, Plan, Tail, Target, Tolerate};
use ownership::Ownership;

/// Keeps a deleted Service until its load balancer is gone.
pub const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// The label that excludes a node from external load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Taint of a node that is about to be removed.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";
/// Interval between events for a Service that waits for a port: upstream's maximum retry delay.
const RETRY: Duration = Duration::from_secs(300);

/// The cluster state that one LoadBalancer Service is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// All nodes.
    pub nodes: Vec<Arc<Node>>,
    /// The Service's EndpointSlices, used with `externalTrafficPolicy: Local`.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// Services that want one of the same [`ports`]; the Service itself may be among them.
    pub others: Vec<Arc<Service>>,
    /// The current time.
    pub now: Timestamp,
}

fn is_balanced(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

fn is_held(service: &Service) -> bool {
    service.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

fn is_yielded(service: &Service) -> bool {
    ownership::recorded(service) == Some(Ownership::Yielded)
}

/// Whether this controller provides the Service's load balancer. One with a `loadBalancerClass` has another.
fn is_wanted(service: &Service) -> bool {
    let class = service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_ref());
    is_balanced(service) && class.is_none() && !service.deleting() && !is_yielded(service)
}

/// Whether the Service needs reconciling by this controller.
pub fn concerns(service: &Service) -> bool {
    is_wanted(service) || is_held(service) && !is_yielded(service)
}

/// The ports that the Service wants on the nodes, as `80/TCP`.
pub fn ports(service: &Service) -> Vec<String> {
    if !is_wanted(service) {
        return Vec::new();
    }
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| format!("{}/{}", port.port, port.protocol.as_deref().unwrap_or("TCP"))).collect()
}

/// Reconciles one Service.
pub fn reconcile(service: &Service, view: &View) -> Plan {
    let held = is_held(service);
    if !is_wanted(service) {
        let over = concerns(service) && (service.deleting() || !is_balanced(service));
        return if over { release(service, view.now) } else { Plan::nothing() };
    }
    let nodes: BTreeSet<IpAddr> = view.nodes.iter().flat_map(|node| node_addresses(node)).collect();
    let ownership = ownership::desired_ownership(service, &|ip| nodes.contains(&ip));
    if ownership == Ownership::Yielded {
        return yield_to_other(service, view);
    }
    let taken = view.others.iter().find_map(|other| Some((other, taken_by(service, other)?)));
    let mut addresses = if taken.is_some() { Vec::new() } else { addresses(service, view) };
    let unmet = select_requested(service, &mut addresses, &nodes).filter(|_| taken.is_none());
    let current = current(service);
    let mut plan = Plan::nothing();
    if !held || addresses != current || ownership::recorded(service) != Some(ownership) {
        let conditions = ownership::with(service, Some((ownership, &addresses)), view.now);
        let mut action = write(service, status(&addresses, conditions), true);
        let about = || reference(service);
        if !held {
            let event = Event::normal(about(), "EnsuringLoadBalancer", "Ensuring load balancer");
            action = action.ok_event(event);
        }
        if taken.is_none() {
            action = action.ok_event(if addresses.is_empty() {
                let text = "There are no available nodes for LoadBalancer";
                Event::warning(about(), "UnAvailableLoadBalancer", text)
            } else if current.is_empty() {
                Event::normal(about(), "EnsuredLoadBalancer", "Ensured load balancer")
            } else {
                Event::normal(about(), "UpdatedLoadBalancer", "Updated load balancer with new hosts")
            });
        }
        plan.push(action);
    }
    if let Some((other, port)) = taken {
        let text = format!(
            "Error syncing load balancer: failed to ensure load balancer: port {port} of the nodes is in use by Service {}",
            key(other.as_ref())
        );
        plan.note(Event::warning(reference(service), "SyncLoadBalancerFailed", text));
        plan.requeue(RETRY);
    }
    if let Some(text) = unmet {
        plan.note(Event::warning(reference(service), "LoadBalancerIPNotAssigned", text));
        plan.requeue(RETRY);
    }
    plan
}

/// Keeps only the `loadBalancerIP` of the addresses in its IP family. Returns why not, if it is not among them.
fn select_requested(
    service: &Service,
    addresses: &mut Vec<IpAddr>,
    nodes: &BTreeSet<IpAddr>,
) -> Option<String> {
    let text = service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|text| !text.is_empty())?;
    let why = match text.trim().parse::<IpAddr>() {
        Ok(requested) if addresses.contains(&requested) => {
            addresses.retain(|ip| *ip == requested || ip.is_ipv4() != requested.is_ipv4());
            return None;
        }
        Ok(requested) if !has_family(service, requested) => "the Service does not have its IP family",
        Ok(requested) if nodes.contains(&requested) => {
            "its node is not ready, is excluded from load balancers, or has no endpoint that the traffic policy allows"
        }
        Ok(_) => "it is not the address of a node, and the built-in load balancer has no others",
        Err(_) => "it is not an IP address",
    };
    Some(format!("spec.loadBalancerIP {text:?} is not assigned: {why}"))
}

/// Removes the addresses and the finalizer of a Service that no longer needs a load balancer.
fn release(service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let event = |reason, text: &str| Event::normal(reference(service), reason, text);
    plan.push(
        write(service, status(&[], ownership::with(service, None, now)), false)
            .ok_event(event("DeletingLoadBalancer", "Deleting load balancer"))
            .ok_event(event("DeletedLoadBalancer", "Deleted load balancer"))
            .tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
    );
    plan
}

/// Leaves the addresses to the load balancer that has set them.
fn yield_to_other(service: &Service, view: &View) -> Plan {
    // A cloud controller manager uses the same finalizer, and removes it. k3s sets provider IDs without having one.
    let mut providers = view.nodes.iter().filter_map(|node| node.spec.as_ref()?.provider_id.as_deref());
    let hold = is_held(service) && providers.any(|id| !id.starts_with("k3s://"));
    let conditions = ownership::with(service, Some((Ownership::Yielded, &[])), view.now);
    let text = "Another load balancer has changed the addresses, so the nodes' are not assigned";
    let mut plan = Plan::nothing();
    plan.push(write(service, json!({"conditions": conditions}), hold).ok_event(Event::normal(
        reference(service),
        "OtherLoadBalancer",
        text,
    )));
    plan
}

fn status(addresses: &[IpAddr], conditions: Value) -> Value {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
    json!({"loadBalancer": {"ingress": (!ingress.is_empty()).then_some(ingress)}, "conditions": conditions})
}

/// Patches the status and sets the finalizer in one write, which fails if the Service has changed.
fn write(service: &Service, status: Value, hold: bool) -> Action {
    let mut finalizers: Vec<&str> =
        service.finalizers().iter().map(String::as_str).filter(|finalizer| *finalizer != FINALIZER).collect();
    finalizers.extend(hold.then_some(FINALIZER));
    let body = json!({
        "metadata": {
            "resourceVersion": service.metadata.resource_version,
            "finalizers": (!finalizers.is_empty()).then_some(finalizers),
        },
        "status": status,
    });
    let text = "Error syncing load balancer: failed to update load balancer status: ";
    Action::patch_status(Target::of(service), PatchKind::Merge, body)
        .err_event(Event::warning(reference(service), "SyncLoadBalancerFailed", text).tail(Tail::Error))
}

/// The addresses that the Service has.
fn current(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    points.filter_map(|point| isopod_api::ip::parse(point.ip.as_ref()?)).collect()
}

/// Whether the Service is served in the family of an address.
fn has_family(service: &Service, ip: IpAddr) -> bool {
    let word = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    families.is_none_or(|families| families.iter().any(|family| family == word))
}

/// The port that the Service loses to the other one. A Service that has addresses keeps them; otherwise the older one
/// wins, even if it is itself waiting.
fn taken_by(service: &Service, other: &Service) -> Option<String> {
    let rank = |service: &Service| (current(service).is_empty(), service.created(), key(service));
    if service.uid() == other.uid() || rank(other) > rank(service) {
        return None;
    }
    let families = |service: &Service| service.spec.as_ref().and_then(|spec| spec.ip_families.clone());
    if let (Some(one), Some(two)) = (families(service), families(other))
        && !one.iter().any(|family| two.contains(family))
    {
        return None;
    }
    let others = ports(other);
    ports(service).into_iter().find(|port| others.contains(port))
}

/// The addresses of the nodes that take traffic for the Service, by the names of the nodes.
fn addresses(service: &Service, view: &View) -> Vec<IpAddr> {
    let policy = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref());
    let with_endpoint = (policy == Some("Local")).then(|| nodes_with_endpoint(&view.slices));
    let has_selector = service.spec.as_ref().is_some_and(|spec| spec.selector.is_some());
    let with_endpoint = with_endpoint.filter(|nodes| !nodes.is_empty() || !has_selector);
    let takes = |node: &&Arc<Node>| {
        is_eligible(node) && with_endpoint.as_ref().is_none_or(|nodes| nodes.contains(node.name()))
    };
    let mut nodes: Vec<&Arc<Node>> = view.nodes.iter().filter(takes).collect();
    nodes.sort_unstable_by_key(|node| node.name());
    let mut found = Vec::new();
    for ip in nodes.into_iter().flat_map(|node| node_addresses(node)) {
        if has_family(service, ip) && !found.contains(&ip) {
            found.push(ip);
        }
    }
    found
}

/// A node's addresses, external ones first. Behind NAT, packets for those arrive at the internal ones, so kube-proxy
/// needs both.
fn node_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let all = || node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let of = move |kind: &'static str| all().filter(move |address| address.type_ == kind);
    of("ExternalIP").chain(of("InternalIP")).filter_map(|address| isopod_api::ip::parse(&address.address))
}

/// The nodes with an endpoint that is ready, or terminating but still serving. kube-proxy stops serving an address as
/// soon as it is not listed, which would refuse a node's clients during its pod's whole grace period.
fn nodes_with_endpoint(slices: &[Arc<EndpointSlice>]) -> BTreeSet<&str> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let serving = endpoints.filter(|endpoint| {
        endpoint.conditions.as_ref().is_none_or(|conditions| {
            let is_draining = conditions.terminating == Some(true) && conditions.serving != Some(false);
            conditions.ready != Some(false) || is_draining
        })
    });
    serving.filter_map(|endpoint| endpoint.node_name.as_deref()).collect()
}

/// Whether a node accepts external traffic: it is ready, not about to be removed, and not excluded by its label.
fn is_eligible(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    is_ready(node)
        && !node.deleting()
        && !node.labels().contains_key(EXCLUDED)
        && !taints.any(|taint| taint.key == TO_BE_DELETED)
}

/// The node properties that affect load balancers; other node changes can be ignored.
pub fn facts(node: &Node) -> (bool, Vec<IpAddr>) {
    (is_eligible(node), node_addresses(node).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;

    fn node(name: &str, ready: &str, labels: Value, addresses: &[(&str, &str)]) -> Arc<Node> {
        let addresses: Vec<_> = addresses.iter().map(|(t, a)| json!({"type": t, "address": a})).collect();
        let node = json!({"metadata": {"name": name, "labels": labels},
            "status": {"conditions": [{"type": "Ready", "status": ready}], "addresses": addresses}});
        Arc::new(isopod_api::object::typed(&node).unwrap())
    }

    /// Three eligible nodes, of which one is dual-stack and one has an external address, and two ineligible ones.
    fn nodes() -> Vec<Arc<Node>> {
        vec![
            node("c", "True", json!({}), &[("InternalIP", "10.0.0.3"), ("ExternalIP", "192.0.2.3")]),
            node("a", "True", json!({}), &[("InternalIP", "10.0.0.1"), ("Hostname", "a")]),
            node("b", "True", json!({}), &[("InternalIP", "10.0.0.2"), ("InternalIP", "2001:db8::2")]),
            node("down", "Unknown", json!({}), &[("InternalIP", "10.0.0.4")]),
            node("inner", "True", json!({EXCLUDED: ""}), &[("InternalIP", "10.0.0.5")]),
        ]
    }

    /// A Service `d/web` of type LoadBalancer with port 80; `change` has what is special about it.
    fn service(change: Value) -> Service {
        let mut service = json!({
            "metadata": {"name": "web", "namespace": "d", "uid": "u", "resourceVersion": "7",
                "creationTimestamp": "2026-01-02T00:00:00Z"},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": 80}]},
        });
        for (part, fields) in change.as_object().unwrap() {
            for (name, value) in fields.as_object().unwrap() {
                service[part][name] = value.clone();
            }
        }
        isopod_api::object::typed(&service).unwrap()
    }

    fn with_addresses(ips: &[&str]) -> Value {
        let ingress: Vec<_> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        let ips: Vec<IpAddr> = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        let conditions =
            ownership::with(&Service::default(), Some((Ownership::Assigned, &ips)), Timestamp::UNIX_EPOCH);
        let status = json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions});
        json!({"metadata": {"finalizers": ["x", FINALIZER]}, "status": status})
    }

    /// The addresses that a plan sets, and the reasons of its events.
    fn addresses_and_events(service: &Service, view: &View) -> (Option<Vec<String>>, Vec<&'static str>) {
        let plan = reconcile(service, view);
        let mut addresses = None;
        let mut reasons = Vec::new();
        for step in &plan.steps {
            match step {
                crate::plan::Step::Note(event) => reasons.push(event.reason),
                crate::plan::Step::One(action) => {
                    let crate::plan::Write::Patch { body, .. } = &action.write else { panic!("{action:?}") };
                    let body = body.value();
                    let ingress = body["status"]["loadBalancer"]["ingress"].as_array().cloned();
                    let ips = ingress.unwrap_or_default();
                    addresses = Some(ips.iter().map(|i| i["ip"].as_str().unwrap().to_owned()).collect());
                    reasons.extend(action.on_ok.iter().map(|event| event.reason));
                }
                other => panic!("{other:?}"),
            }
        }
        (addresses, reasons)
    }

    #[test]
    fn ingress_lists_the_addresses_of_eligible_nodes() {
        let slice = |node: &str, ready: bool| json!({"addresses": ["10.42.0.1"], "nodeName": node, "conditions": {"ready": ready}});
        let slice: EndpointSlice = isopod_api::object::typed(&json!({
            "addressType": "IPv4", "endpoints": [slice("a", false), slice("b", true), slice("inner", true)],
        }))
        .unwrap();
        let view = View { nodes: nodes(), slices: vec![Arc::new(slice)], ..View::default() };
        let (empty, without_pods) = (View::default(), View { nodes: nodes(), ..View::default() });
        let all = ["10.0.0.1", "10.0.0.2", "192.0.2.3", "10.0.0.3"];
        let (ensuring, ensured) = ("EnsuringLoadBalancer", "EnsuredLoadBalancer");
        for (what, change, view, wanted, events) in [
            ("new", json!({}), &view, Some(&all[..]), vec![ensuring, ensured]),
            (
                "both families",
                json!({"spec": {"ipFamilies": ["IPv6", "IPv4"]}}),
                &view,
                Some(&["10.0.0.1", "10.0.0.2", "2001:db8::2", "192.0.2.3", "10.0.0.3"][..]),
                vec![ensuring, ensured],
            ),
            (
                "policy Local",
                json!({"spec": {"externalTrafficPolicy": "Local"}}),
                &view,
                Some(&["10.0.0.2"][..]),
                vec![ensuring, ensured],
            ),
            (
                "policy Local before the first pod",
                json!({"spec": {"externalTrafficPolicy": "Local", "selector": {"app": "web"}}}),
                &without_pods,
                Some(&all[..]),
                vec![ensuring, ensured],
            ),
            ("no nodes", json!({}), &empty, Some(&[][..]), vec![ensuring, "UnAvailableLoadBalancer"]),
            ("as it should be", with_addresses(&all), &view, None, vec![]),
            ("the first nodes", with_addresses(&[]), &view, Some(&all[..]), vec![ensured]),
            ("other nodes", with_addresses(&all[1..]), &view, Some(&all[..]), vec!["UpdatedLoadBalancer"]),
            ("the last node", with_addresses(&all), &empty, Some(&[][..]), vec!["UnAvailableLoadBalancer"]),
            ("another's class", json!({"spec": {"loadBalancerClass": "x.io/y"}}), &view, None, vec![]),
            ("another type", json!({"spec": {"type": "NodePort"}}), &view, None, vec![]),
            (
                "deleted",
                json!({"metadata": {"deletionTimestamp": "2026-01-02T00:00:00Z"}}),
                &view,
                None,
                vec![],
            ),
        ] {
            let wanted = wanted.map(|ips| ips.iter().map(ToString::to_string).collect());
            assert_eq!(addresses_and_events(&service(change), view), (wanted, events), "{what}");
        }
    }

    #[test]
    fn load_balancer_ip_selects_a_node_address_or_causes_a_warning() {
        let view = View { nodes: nodes(), ..View::default() };
        let all = "10.0.0.1 10.0.0.2 192.0.2.3 10.0.0.3";
        for (requested, families, expected, why) in [
            ("10.0.0.2", json!(["IPv4"]), "10.0.0.2", None),
            ("192.0.2.3", json!(["IPv4", "IPv6"]), "2001:db8::2 192.0.2.3", None),
            ("", json!(["IPv4"]), all, None),
            ("198.51.100.7", json!(["IPv4"]), all, Some("it is not the address of a node")),
            ("10.0.0.4", json!(["IPv4"]), all, Some("its node is not ready")),
            ("2001:db8::2", json!(["IPv4"]), all, Some("does not have its IP family")),
            ("auto", json!(["IPv4"]), all, Some("it is not an IP address")),
        ] {
            let mut service = service(json!({"spec": {"loadBalancerIP": requested, "ipFamilies": families}}));
            let (addresses, events) = addresses_and_events(&service, &view);
            assert_eq!(addresses.unwrap().join(" "), expected);
            assert_eq!(events.contains(&"LoadBalancerIPNotAssigned"), why.is_some(), "{requested}");
            assert!(why.is_none_or(|why| describe(&reconcile(&service, &view)).contains(why)), "{requested}");
            assert!(sync(&mut service, &view) && !sync(&mut service, &view), "{requested}");
        }
    }

    #[test]
    fn a_node_stays_listed_while_its_terminating_endpoint_serves() {
        let endpoint = |node: &str, ready: bool, serving: bool| {
            let conditions = json!({"ready": ready, "serving": serving, "terminating": !ready});
            json!({"addresses": ["10.42.0.1"], "nodeName": node, "conditions": conditions})
        };
        let endpoints =
            vec![endpoint("a", false, true), endpoint("b", true, true), endpoint("c", false, false)];
        let slice = json!({"addressType": "IPv4", "endpoints": endpoints});
        let slices = vec![Arc::new(isopod_api::object::typed(&slice).unwrap())];
        let view = View { nodes: nodes(), slices, ..View::default() };
        let (addresses, _) =
            addresses_and_events(&service(json!({"spec": {"externalTrafficPolicy": "Local"}})), &view);
        assert_eq!(addresses.unwrap(), ["10.0.0.1", "10.0.0.2"]);
    }

    #[test]
    fn load_balancer_is_removed_on_type_change_or_service_deletion() {
        let view = View { nodes: nodes(), ..View::default() };
        for (part, field, value) in
            [("spec", "type", "ClusterIP"), ("metadata", "deletionTimestamp", "2026-01-02T00:00:00Z")]
        {
            let mut change = with_addresses(&["10.0.0.1"]);
            change[part][field] = json!(value);
            let plan = reconcile(&service(change), &view);
            assert_eq!(
                describe(&plan),
                "patch services/web/status {\"metadata\":{\"finalizers\":[\"x\"],\"resourceVersion\":\"7\"},\
                 \"status\":{\"conditions\":null,\"loadBalancer\":{\"ingress\":null}}}\n  \
                 ok: DeletingLoadBalancer Deleting load balancer\n  \
                 ok: DeletedLoadBalancer Deleted load balancer\n"
            );
        }
    }

    /// Applies the controller's write, if it has one.
    fn sync(service: &mut Service, view: &View) -> bool {
        let plan = reconcile(service, view);
        let Some(crate::plan::Step::One(action)) = plan.steps.first() else { return false };
        let crate::plan::Write::Patch { body, .. } = &action.write else { panic!("{action:?}") };
        let patch: Service = isopod_api::object::typed(&body.value()).unwrap();
        let (status, new) = (service.status.get_or_insert_default(), patch.status.unwrap());
        (status.conditions, service.metadata.finalizers) = (new.conditions, patch.metadata.finalizers);
        status.load_balancer = new.load_balancer.or(status.load_balancer.take());
        true
    }

    #[test]
    fn service_is_yielded_to_another_load_balancer_controller() {
        let mut in_cloud = nodes();
        Arc::make_mut(&mut in_cloud[0]).spec.get_or_insert_default().provider_id =
            Some("aws:///i-1".to_owned());
        // The other one insists on its addresses, as MetalLB does.
        for (what, nodes, theirs, writes, held) in [
            ("an address of a pool", nodes(), json!([{"ip": "198.51.100.7"}]), 2, false),
            ("no pool", nodes(), json!([]), 3, false),
            ("a pool of one node's address", nodes(), json!([{"ip": "10.0.0.1"}]), 3, false),
            ("a cloud's host name", in_cloud, json!([{"hostname": "lb.example.com"}]), 2, true),
        ] {
            let view = View { nodes, ..View::default() };
            let theirs = isopod_api::object::typed(&json!({"ingress": theirs})).ok();
            let (mut service, mut count) = (service(json!({})), 0);
            while count < 10 && sync(&mut service, &view) {
                service.status.as_mut().unwrap().load_balancer.clone_from(&theirs);
                count += 1;
            }
            assert_eq!((count, is_held(&service)), (writes, held), "{what}");
            assert!(ports(&service).is_empty() && !concerns(&service), "{what}");
        }
    }

    #[test]
    fn ingress_without_a_condition_is_adopted_if_it_has_a_node_address() {
        let view = View { nodes: nodes(), ..View::default() };
        for (ips, ownership) in
            [(["10.0.0.1", "10.9.9.9"], Ownership::Assigned), (["10.9.9.8", "10.9.9.9"], Ownership::Yielded)]
        {
            let mut service = service(with_addresses(&ips));
            service.status.as_mut().unwrap().conditions = None;
            assert!(sync(&mut service, &view) && !sync(&mut service, &view));
            assert_eq!(ownership::recorded(&service), Some(ownership));
            assert_eq!(is_held(&service), ownership == Ownership::Assigned);
        }
    }

    #[test]
    fn service_with_a_conflicting_port_gets_no_address() {
        let other = |name: &str, day: u8, change: Value| {
            let mut other = service(change);
            other.metadata.name = Some(name.to_owned());
            other.metadata.uid = Some(name.to_owned());
            other.metadata.creation_timestamp =
                isopod_api::object::typed(&json!(format!("2026-01-0{day}T00:00:00Z"))).unwrap();
            Arc::new(other)
        };
        let two_ports = json!({"spec": {"ports": [{"port": 443}, {"port": 80, "protocol": "TCP"}]}});
        for (what, other, waits) in [
            ("older", other("old", 1, two_ports), true),
            ("younger", other("new", 3, json!({})), false),
            ("younger, and has it", other("new", 3, with_addresses(&["10.0.0.1"])), true),
            ("itself", Arc::new(service(json!({}))), false),
            (
                "another protocol",
                other("old", 1, json!({"spec": {"ports": [{"port": 80, "protocol": "UDP"}]}})),
                false,
            ),
            ("another family", other("old", 1, json!({"spec": {"ipFamilies": ["IPv6"]}})), false),
            ("another's class", other("old", 1, json!({"spec": {"loadBalancerClass": "x.io/y"}})), false),
        ] {
            let name = other.name().to_owned();
            let view = View { nodes: nodes(), others: vec![other], ..View::default() };
            let (addresses, events) = addresses_and_events(&service(json!({})), &view);
            assert_eq!(addresses.unwrap().is_empty(), waits, "{what}");
            assert_eq!(events.contains(&"SyncLoadBalancerFailed"), waits, "{what}");
            let text = describe(&reconcile(&service(json!({})), &view));
            assert_eq!(
                text.contains(&format!(
                    "port 80/TCP of the nodes is in use by Service d/{name}\nrequeue 300s"
                )),
                waits,
                "{text}"
            );
        }
    }
}
