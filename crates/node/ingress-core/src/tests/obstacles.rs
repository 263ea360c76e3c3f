//! Warnings that depend on other objects.

use super::*;

fn findings(objects: &Objects, taken: &[(u16, PortHolder)]) -> Vec<String> {
    let taken = taken.iter().map(|(port, holder)| (Socket::tcp(*port), holder.clone())).collect();
    let found = crate::obstacles(&objects.world(), &FakeLookup, &taken);
    found.iter().map(|(_, warning)| format!("{}: {}", warning.reason, warning.text)).collect()
}

fn with_ingress(class: &str, service: &str, port: &Value) -> Objects {
    let mut objects = Objects::default();
    let backend = json!({"service": {"name": service, "port": port}});
    objects
        .add("IngressClass", "isopod", json!({"controller": INGRESS_CONTROLLER}))
        .add("IngressClass", "quiet", json!({"controller": "example.com/other"}))
        .add("Ingress", "web", json!({"ingressClassName": class, "defaultBackend": backend}));
    objects
}

#[test]
fn missing_backend_or_class_is_reported_unless_another_controller_has_the_ingress() {
    for (class, service, port, want) in [
        ("isopod", "web", json!({"number": 80}), None),
        ("isopod", "web", json!({"name": "http"}), None),
        ("isopod", "missing", json!({"number": 80}), Some("BackendNotFound: Service missing does not")),
        ("isopod", "web", json!({"number": 81}), Some("the Service has 80 (http), 443 (tls)")),
        (
            "isopod",
            "web",
            json!({"name": "htp"}),
            Some("BackendPortNotFound: Service web has no TCP port named"),
        ),
        ("quiet", "missing", json!({"number": 80}), None),
        ("nginx", "web", json!({"number": 80}), Some("to one of: isopod, quiet")),
    ] {
        let found = findings(&with_ingress(class, service, &port), &[]);
        assert_eq!(found.len(), usize::from(want.is_some()), "{class} {service} {port}: {found:?}");
        assert!(found.concat().contains(want.unwrap_or_default()), "{found:?}");
    }
}

#[test]
fn taken_port_is_reported_on_the_objects_that_need_it() {
    let mut objects = with_ingress("isopod", "web", &json!({"number": 80}));
    let listeners = json!([{"name": "a", "port": 8080, "protocol": "HTTP"}]);
    objects.add("GatewayClass", "isopod", json!({"controllerName": GATEWAY_CONTROLLER})).add(
        "Gateway",
        "edge",
        json!({"gatewayClassName": "isopod", "listeners": listeners}),
    );
    let process = PortHolder::Process("n1".to_owned());
    let found = findings(&objects, &[(80, process.clone()), (443, process), (8080, PortHolder::Service)]);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[0].starts_with("PortInUse: Port 80/TCP is not served: another process on node n1"));
    assert!(found[1].starts_with("PortInUse: Port 8080/TCP is not served: a Service"));
}

#[test]
fn acme_annotation_is_reported_while_acme_is_off_and_the_secret_is_missing() {
    for (tls, want) in [
        (json!([{"secretName": "missing"}]), "FeatureDisabled"),
        (json!([{"secretName": "issued"}]), ""),
        (json!([]), "InvalidAnnotation"),
    ] {
        let mut objects = with_ingress("isopod", "web", &json!({"number": 80}));
        let (_, meta, data) = objects.0.last_mut().unwrap();
        meta.annotations_mut().insert("kubernetes.io/tls-acme", "true");
        data["spec"]["tls"] = tls;
        assert_eq!(findings(&objects, &[]).concat().split(':').next(), Some(want));
    }
}

#[test]
fn a_bad_list_of_namespaces_is_reported_on_routes_listener_sets_and_classes() {
    for kind in ["HTTPRoute", "ListenerSet", "IngressClass"] {
        let mut objects = Objects::default();
        objects.add(kind, "web", json!({}));
        objects.0[0].1.annotations_mut().insert("isopod.io/share-hosts-with", "team-*");
        assert!(findings(&objects, &[]).concat().starts_with("InvalidAnnotation"), "{kind}");
    }
}

#[test]
fn own_annotations_without_effect_are_reported() {
    for (key, value, want) in [
        ("isopod.io/https-redirect", "false", ""),
        ("isopod.io/https-redirect", "true", "InvalidAnnotation"),
        ("isopod.io/enable-underscores-in-headers", "true", ""),
        ("isopod.io/enable-underscores-in-headers", "on", "InvalidAnnotation"),
        ("isopod.io/share-hosts-with", "shop, blog,*", ""),
        ("isopod.io/share-hosts-with", "team-*", "InvalidAnnotation"),
        ("isopod.io/acme-retry", "1", "FeatureDisabled"),
    ] {
        let mut objects = with_ingress("isopod", "web", &json!({"number": 80}));
        objects.0.last_mut().unwrap().1.annotations_mut().insert(key, value);
        let found = findings(&objects, &[]).concat();
        assert_eq!(
            (found.split(':').next(), found.contains(key)),
            (Some(want), !want.is_empty()),
            "{key}={value}"
        );
    }
}

/// Has a Service with only a UDP port, and a Secret that does not load.
struct Unusable;

impl Lookup for Unusable {
    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        let service = json!({"spec": {"ports": [{"port": 80, "protocol": "UDP"}]}});
        Some(Arc::new(Service::from_json(service)))
    }
    fn has_certificate(&self, _: &str, _: &str) -> bool {
        false
    }
    fn has_secret(&self, _: &str, _: &str) -> bool {
        true
    }
    fn namespace_labels(&self, _: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
}

#[test]
fn event_tells_an_unusable_port_or_secret_from_a_missing_one() {
    let class = json!({"metadata": {"name": "isopod"}, "spec": {"controller": INGRESS_CONTROLLER}});
    let ingress = json!({"metadata": {"namespace": "d", "name": "web"},
        "spec": {"ingressClassName": "isopod", "tls": [{"secretName": "tls"}],
            "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    let world = ClusterObjects {
        ingress_classes: vec![Item::of(&class)],
        ingresses: vec![Item::of(&ingress)],
        ..ClusterObjects::default()
    };
    let found = crate::obstacles(&world, &Unusable, &BTreeMap::new());
    assert!(found[0].1.text.ends_with("the Service has only UDP ports"), "{found:?}");
    let found = crate::evaluate(&world, &Unusable, jiff::Timestamp::UNIX_EPOCH).warnings;
    assert!(found[0].text.starts_with("Secret tls exists, but its tls.key does not match"), "{found:?}");
}
