//! Tests of the addresses, events and finalizer that a LoadBalancer Service gets.

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::ServiceStatus;
use isopod_api::view::meta::ObjectMeta;
use isopod_rules::load_balancer::EXCLUDED;

use super::*;
use crate::plan::describe;

fn node(name: &str, ready: &str, labels: Value, addresses: &[(&str, &str)]) -> Arc<Node> {
    let addresses: Vec<_> = addresses.iter().map(|(t, a)| json!({"type": t, "address": a})).collect();
    let status = json!({"addresses": addresses});
    isopod_fixtures::named(name).labels(labels).condition("Ready", ready).status(status).arc()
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
    let spec = json!({"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": 80}]});
    let service = isopod_fixtures::namespaced("web").uid("u").version("7").created("2026-01-02T00:00:00Z");
    let mut service = service.spec(spec).json();
    for (part, fields) in change.as_object().unwrap() {
        for (name, value) in fields.as_object().unwrap() {
            service[part][name] = value.clone();
        }
    }
    Service::from_json(service)
}

fn with_addresses(ips: &[&str]) -> Value {
    let ingress: Vec<_> = ips.iter().map(|ip| json!({"ip": ip})).collect();
    let ips: Vec<IpAddr> = ips.iter().map(|ip| ip.parse().unwrap()).collect();
    let conditions = ownership::with(
        &Service::default(),
        Some((Ownership::Assigned, Origin::Nodes, &ips)),
        Timestamp::UNIX_EPOCH,
    );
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
    let slice = EndpointSlice::from_json(json!({
        "addressType": "IPv4", "endpoints": [slice("a", false), slice("b", true), slice("inner", true)],
    }));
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
        (
            "policy Local without a selector, before the first slice",
            json!({"spec": {"externalTrafficPolicy": "Local"}}),
            &without_pods,
            Some(&[][..]),
            vec![ensuring],
        ),
        ("no nodes", json!({}), &empty, Some(&[][..]), vec![ensuring, "UnAvailableLoadBalancer"]),
        ("as it should be", with_addresses(&all), &view, None, vec![]),
        ("the first nodes", with_addresses(&[]), &view, Some(&all[..]), vec![ensured]),
        ("other nodes", with_addresses(&all[1..]), &view, Some(&all[..]), vec!["UpdatedLoadBalancer"]),
        ("the last node", with_addresses(&all), &empty, Some(&[][..]), vec!["UnAvailableLoadBalancer"]),
        ("another's class", json!({"spec": {"loadBalancerClass": "x.io/y"}}), &view, None, vec![]),
        ("another type", json!({"spec": {"type": "NodePort"}}), &view, None, vec![]),
        ("deleted", json!({"metadata": {"deletionTimestamp": "2026-01-02T00:00:00Z"}}), &view, None, vec![]),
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
fn service_moves_between_node_addresses_and_the_pool() {
    let mut service = service(json!({}));
    let assignment = Assignment { addresses: vec![[192, 0, 2, 9].into()], shortfall: None };
    for (assignment, pooled) in [(None, 0), (Some(assignment), 1), (None, 0)] {
        let view = View { nodes: nodes(), assignment, ..View::default() };
        assert!(sync(&mut service, &view) && !sync(&mut service, &view));
        assert_eq!(isopod_rules::load_balancer::pool_addresses(&service).len(), pooled);
        assert_eq!(ownership::recorded(&service), Some(Ownership::Assigned));
    }
}

#[test]
fn a_node_stays_listed_while_its_terminating_endpoint_serves() {
    let endpoint = |node: &str, ready: bool, serving: bool| {
        let conditions = json!({"ready": ready, "serving": serving, "terminating": !ready});
        json!({"addresses": ["10.42.0.1"], "nodeName": node, "conditions": conditions})
    };
    let endpoints = vec![endpoint("a", false, true), endpoint("b", true, true), endpoint("c", false, false)];
    let slice = json!({"addressType": "IPv4", "endpoints": endpoints});
    let slices = vec![Arc::new(EndpointSlice::from_json(slice))];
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

#[test]
fn a_disabled_controller_only_releases_deleted_services_and_yields_to_other_load_balancers() {
    let plan = |change: &Value| describe(&reconcile_abandoned(&service(change.clone()), &View::default()));
    let (mut deleted, mut taken) = (with_addresses(&["10.0.0.1"]), with_addresses(&["10.0.0.1"]));
    assert_eq!(plan(&deleted), "");
    deleted["metadata"]["deletionTimestamp"] = json!("2026-01-02T00:00:00Z");
    taken["status"]["loadBalancer"] = json!({"ingress": [{"ip": "198.51.100.1"}]});
    let mut adopted = with_addresses(&["10.0.0.1"]);
    adopted["metadata"]["annotations"] = json!({"metallb.io/ip-allocated-from-pool": "lan"});
    for (change, reason) in
        [(&deleted, "DeletedLoadBalancer"), (&taken, "OtherLoadBalancer"), (&adopted, "OtherLoadBalancer")]
    {
        let plan = plan(change);
        assert!(plan.contains(reason) && plan.contains("\"finalizers\":[\"x\"]"), "{plan}");
    }
    // The finalizer is a cloud controller manager's.
    deleted["status"] = json!({});
    assert_eq!(plan(&deleted), "");
}

/// Applies the controller's write, if it has one.
fn sync(service: &mut Service, view: &View) -> bool {
    let plan = reconcile(service, view);
    let Some(crate::plan::Step::One(action)) = plan.steps.first() else { return false };
    let crate::plan::Write::Patch { body, .. } = &action.write else { panic!("{action:?}") };
    let patch = Service::from_json(body.value());
    service.metadata_mut().set(ObjectMeta::FINALIZERS, patch.finalizers());
    let status = service.status_mut().set(ServiceStatus::CONDITIONS, patch.status().conditions());
    if let Some(balancer) = patch.status().load_balancer().if_set() {
        status.set(ServiceStatus::LOAD_BALANCER, balancer);
    }
    true
}

#[test]
fn service_is_yielded_to_another_load_balancer_controller() {
    let mut in_cloud = nodes();
    Arc::make_mut(&mut in_cloud[0]).spec_mut().set(NodeSpec::PROVIDER_ID, "aws:///i-1");
    // The other one insists on its addresses, as MetalLB does.
    for (what, nodes, theirs, writes, held) in [
        ("an address of a pool", nodes(), json!([{"ip": "198.51.100.7"}]), 2, false),
        ("no pool", nodes(), json!([]), 3, false),
        ("a pool of one node's address", nodes(), json!([{"ip": "10.0.0.1"}]), 3, false),
        ("a cloud's host name", in_cloud, json!([{"hostname": "lb.example.com"}]), 2, true),
    ] {
        let view = View { nodes, ..View::default() };
        let theirs = json!({"ingress": theirs});
        let (mut service, mut count) = (service(json!({})), 0);
        while count < 10 && sync(&mut service, &view) {
            service.status_mut().set(ServiceStatus::LOAD_BALANCER, theirs.clone());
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
        service.status_mut().remove(ServiceStatus::CONDITIONS);
        assert!(sync(&mut service, &view) && !sync(&mut service, &view));
        assert_eq!(ownership::recorded(&service), Some(ownership));
        assert_eq!(is_held(&service), ownership == Ownership::Assigned);
    }
}

#[test]
fn service_with_a_conflicting_port_gets_no_address() {
    let other = |name: &str, day: u8, change: Value| {
        let mut other = service(change);
        other.metadata_mut().set(ObjectMeta::NAME, name);
        other.metadata_mut().set(ObjectMeta::UID, name);
        other.metadata_mut().set(ObjectMeta::CREATION_TIMESTAMP, json!(format!("2026-01-0{day}T00:00:00Z")));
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
            text.contains(&format!("port 80/TCP of the nodes is in use by Service d/{name}\nrequeue 300s")),
            waits,
            "{text}"
        );
    }
}
