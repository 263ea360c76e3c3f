//! A Gateway or a route is not accepted. The conditions that its controller has set are the evidence.

use super::gateway_api::namespace_of;
use isopod_api::Value;
use isopod_api::view::List;
use isopod_api::view::gateway::{Gateway, ParentReference, Route};
use isopod_api::view::meta::Condition;
use isopod_api::view::{AnyObject, View};
use isopod_ingress_core::{Backend, ClusterObjects, Item, Kind, PortName};

use super::gateway_api::{CLASSES, GATEWAYS, ROUTES, certificates};
use super::{gateway_missing, gateway_not_accepted, grant_missing, notes, route_not_accepted, table};
use crate::network::cluster::Cluster;
use crate::network::service::Client;
use crate::{Cause, Resource, Step, Subject};

use crate::network::certificate;

const NO_BACKEND: Cause = Cause::RouteWithoutBackend;

pub(super) fn follow<'f>(cluster: &Cluster<'f>, resource: &Resource, object: &'f Value) -> Vec<Step> {
    let subject = resource.subject(object.metadata().namespace(), object.metadata().name());
    if *resource == GATEWAYS {
        return gateway(cluster, &subject, object);
    }
    if !ROUTES.contains(resource) {
        return Vec::new();
    }
    let route = Route::of(object);
    let mut steps: Vec<Step> = route
        .spec()
        .parent_refs()
        .iter()
        .filter_map(|parent| {
            gateway_missing::check(cluster, &subject, parent)
                .or_else(|| class_of_parent(cluster, &subject, parent))
        })
        .collect();
    let parents = route.status().parents();
    let conditions = parents
        .iter()
        .flat_map(|parent| failed(object, parent.conditions()).map(move |condition| (parent, condition)));
    steps.extend(conditions.filter_map(|(parent, condition)| {
        route_not_accepted::check(cluster, &subject, parent.parent_ref(), condition)
            .or_else(|| grant_missing::check(cluster, &subject, object, condition))
    }));
    if steps.is_empty() {
        steps.push(if parents.is_empty() {
            Step::unexplained(subject.clone(), format!("no controller has accepted {subject}"))
        } else {
            Step::ok(subject.clone(), format!("{subject} is accepted"))
        });
    }
    let is_ours =
        parents.iter().any(|parent| parent.controller_name() == isopod_ingress_core::GATEWAY_CONTROLLER);
    if is_ours && subject.kind == "HTTPRoute" && has_no_backend(route) {
        let message =
            format!("{subject} has no backend with a weight above 0, so its requests get status 500");
        let step = Step::problem(NO_BACKEND, subject.clone(), message);
        steps.push(step.with_hint("add a Service to backendRefs, or raise a weight"));
    }
    for reference in route.spec().rules().iter().flat_map(|rule| rule.backend_refs()) {
        let port = reference.port().and_then(|port| u16::try_from(port).ok());
        let is_used = ["", "Service"].contains(&reference.kind()) && reference.weight() != Some(0);
        let Some(port) = port.filter(|_| is_used) else { continue };
        let backend = Backend::new(
            namespace_of(reference.as_object_reference(), &subject.namespace),
            reference.name(),
            PortName::Number(port),
        );
        steps.extend(super::backend(
            cluster,
            &subject,
            &backend,
            if is_ours { Client::Ingress } else { Client::Outside },
        ));
    }
    steps
}

/// Whether no rule forwards or redirects. A single such rule may block a path on purpose.
fn has_no_backend(route: &Route) -> bool {
    route.spec().rules().iter().all(|rule| {
        rule.backend_refs().iter().all(|backend| backend.weight() == Some(0))
            && rule.filters().iter().all(|filter| filter.type_() != "RequestRedirect")
    })
}

/// No controller writes the status of a route whose Gateway has an unknown class.
fn class_of_parent(cluster: &Cluster<'_>, route: &Subject, parent: &ParentReference) -> Option<Step> {
    let namespace = namespace_of(parent.as_object_reference(), &route.namespace);
    let subject = GATEWAYS.subject(namespace, parent.name());
    let is_gateway = parent.kind().is_empty() || parent.kind() == GATEWAYS.kind;
    gateway_not_accepted::of_class(
        cluster,
        &subject,
        is_gateway.then(|| cluster.facts.get_any(&subject))?.ok()??,
    )
}

/// The conditions that are false for the object's current generation.
fn failed<'v>(object: &'v Value, conditions: &'v List<Condition>) -> impl Iterator<Item = &'v Condition> {
    conditions.iter().filter(|condition| {
        let seen = condition.field(Condition::OBSERVED_GENERATION).get();
        condition.status() == "False" && seen.is_none_or(|seen| seen >= object.metadata().generation())
    })
}

fn gateway(cluster: &Cluster<'_>, subject: &Subject, object: &Value) -> Vec<Step> {
    if let Some(step) = gateway_not_accepted::of_class(cluster, subject, object) {
        return vec![step];
    }
    let status = Gateway::of(object).status();
    let conditions =
        [status.conditions()].into_iter().chain(status.listeners().iter().map(|it| it.conditions()));
    let mut steps: Vec<Step> = conditions
        .flat_map(|conditions| failed(object, conditions))
        .filter_map(|condition| {
            grant_missing::check(cluster, subject, object, condition)
                .or_else(|| gateway_not_accepted::check(subject, condition))
        })
        .collect();
    if steps.is_empty() {
        steps.push(Step::ok(subject.clone(), format!("{subject} has no refused listener")));
    }
    let classes = cluster.facts.list::<AnyObject>(&CLASSES, None).unwrap_or_default();
    let objects = ClusterObjects {
        gateway_classes: classes.iter().map(|class| Item::of(class.json())).collect(),
        gateways: vec![Item::of(object)],
        ..ClusterObjects::default()
    };
    let warnings = table::invalid_annotations(cluster, &objects, Kind::Gateway);
    steps.extend(warnings.into_iter().map(|warning| Step::unexplained(subject.clone(), warning.text)));
    steps.extend(notes::recorded(cluster, subject, object));
    steps.extend(notes::client_certificates(subject, object));
    let hosts = |host: Option<&'_ str>| host.filter(|host| !host.starts_with('*')).map(str::to_owned);
    steps.extend(certificates(object).map(|(secret, host)| {
        certificate::check(cluster, subject, Some(object), secret, hosts(host).as_deref().as_slice())
    }));
    steps
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed, gateway_shop, survey};

    #[test]
    fn request_follows_an_http_route() {
        expect![[r#"
            unknown: cannot check the name api.example.com: not available
            ok: HTTPRoute shop/api
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(&gateway_shop(&json!({})), "http://api.example.com/"));
    }

    #[test]
    fn gateway_or_grant_is_missing() {
        expect![[r#"
            problem GatewayMissing: Gateway shop/egde does not exist
              hint: did you mean edge?
        "#]]
        .assert_eq(&ask_url(
            &gateway_shop(&json!({"spec": {"parentRefs": [{"name": "egde"}]}})),
            "http://api.example.com/",
        ));
        let condition = json!({"type": "ResolvedRefs", "status": "False",
            "reason": "RefNotPermitted", "message": "no grant"});
        expect![[r#"
            problem ReferenceGrantMissing: a reference to another namespace is not allowed: no grant
              hint: create a ReferenceGrant in the namespace of the Service or Secret
        "#]]
        .assert_eq(&survey(&gateway_shop(&json!({"status": {"parents": [{"conditions": [condition]}]}}))));
    }

    #[test]
    fn route_needs_a_backend_or_a_redirect() {
        let parent = json!({"controllerName": isopod_ingress_core::GATEWAY_CONTROLLER});
        let is_reported = |rule| {
            let route = json!({"status": {"parents": [parent]}, "spec": {"rules": [rule]}});
            survey(&gateway_shop(&route)).contains("problem RouteWithoutBackend")
        };
        assert!(is_reported(json!({})));
        assert!(is_reported(json!({"backendRefs": [{"name": "web", "port": 80, "weight": 0}]})));
        assert!(!is_reported(json!({"backendRefs": [{"name": "web", "port": 80}]})));
        assert!(!is_reported(json!({"filters": [{"type": "RequestRedirect"}]})));
    }

    #[test]
    fn grant_is_the_fix_for_a_refused_service_that_gets_requests() {
        let condition = json!({"type": "ResolvedRefs", "status": "False", "reason": "RefNotPermitted",
            "message": "no ReferenceGrant in namespace b allows Service api"});
        let with = |weight: u32| {
            let backend = json!({"name": "api", "namespace": "b", "port": 80, "weight": weight});
            survey(&changed([
                json!({"kind": "Service", "metadata": {"name": "api", "namespace": "b"}}),
                json!({"kind": "HTTPRoute", "metadata": {"name": "api"}, "spec": {"rules": [{"backendRefs": [backend]}]},
                    "status": {"parents": [{"conditions": [condition]}]}}),
            ]))
        };
        assert!(
            with(1).contains(r#""to":[{"group":"","kind":"Service","name":"api"}]}}' | kubectl -n b create"#)
        );
        assert!(!with(0).contains("ReferenceGrantMissing"));
    }

    #[test]
    fn absent_service_gets_no_grant() {
        let condition = json!({"type": "ResolvedRefs", "status": "False", "reason": "RefNotPermitted",
            "message": "no ReferenceGrant in namespace b allows Service web"});
        let world = gateway_shop(&json!({"status": {"parents": [{"conditions": [condition]}]},
            "spec": {"rules": [{"backendRefs": [{"name": "web", "namespace": "b", "port": 80}]}]}}));
        expect![[r#"
            unknown: cannot check the name api.example.com: not available
            ok: HTTPRoute shop/api
            problem ReferenceGrantMissing: a reference to another namespace is not allowed: no ReferenceGrant in namespace b allows Service web
              hint: that Service does not exist: check its name and namespace first
            problem ServiceMissing: Service b/web does not exist
              hint: namespace shop has a Service web, whose DNS name is web.shop
        "#]].assert_eq(&ask_url(&world, "http://api.example.com/"));
    }

    #[test]
    fn name_is_compared_with_the_address_of_the_gateway() {
        let addresses = crate::Fact::Addresses(vec![[192, 0, 2, 1].into()]);
        let world =
            gateway_shop(&json!({})).with(crate::Need::Addresses("api.example.com".to_owned()), addresses);
        assert!(
            ask_url(&world, "http://api.example.com/")
                .starts_with("ok: api.example.com resolves to 192.0.2.1")
        );
    }
}
