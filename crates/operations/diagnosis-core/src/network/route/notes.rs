//! What a route does on purpose that can look like a failure: whom it admits, and how it speaks to the pods.

use isopod_api::view::View;
use isopod_api::view::gateway::Gateway;
use isopod_rules::messages::ingress::{AUTH_SECRET, NOBODY_LOGS_IN};
use std::sync::Arc;

use isopod_api::Value;
use isopod_api::view::core::Service;
use isopod_ingress_core::policy::RateLimit;
use isopod_ingress_core::{Access, Backend};

use crate::network::cluster::Cluster;
use crate::{Step, Subject};

/// No event marks the end of what it reports, so an older one is left out.
const RECENT_SECONDS: i64 = 600;

pub(super) fn clients<'a>(
    route: &Subject,
    restrictions: impl IntoIterator<Item = &'a Arc<Access>>,
    limits: &[RateLimit],
) -> Vec<Step> {
    let needs = restrictions.into_iter().filter_map(|access| access.requirements());
    let needs = needs.map(|needs| {
        Step::unexplained(route.clone(), format!("the ingress admits only clients with {needs}"))
    });
    let limits = limits.iter().map(|limit| {
        let (requests, seconds) = (limit.requests, limit.period.as_secs());
        Step::ok(route.clone(), format!("each client is limited to {requests} requests in {seconds} s"))
    });
    needs.chain(limits).collect()
}

pub(super) fn client_certificates(subject: &Subject, gateway: &Value) -> Option<Step> {
    gateway.view::<Gateway>().spec().tls().frontend().if_set()?;
    Some(Step::unexplained(
        subject.clone(),
        "the Gateway's spec.tls.frontend may require a client certificate",
    ))
}

/// `None` for plain HTTP/1.1.
pub(super) fn protocol(route: &Subject, backend: &Backend) -> Option<Step> {
    let protocol = match (backend.tls.is_some(), backend.http2) {
        (false, false) => return None,
        (true, false) => "HTTPS",
        (false, true) => "HTTP/2 (gRPC) without TLS",
        (true, true) => "HTTP/2 (gRPC) with TLS",
    };
    let message = format!(
        "the ingress uses {protocol} to reach the pods of Service {}; cannot check whether the pods support it",
        backend.service
    );
    Some(
        Step::unexplained(route.clone(), message)
            .with_hint("if the pods serve plain HTTP, requests fail: check backend-protocol or appProtocol"),
    )
}

/// The recent warnings of an Ingress or a Gateway that only the ingress can find.
pub(super) fn recorded(cluster: &Cluster<'_>, subject: &Subject, object: &Value) -> Vec<Step> {
    let has_retry = object.metadata().annotations().contains_key(isopod_api::keys::ACME_RETRY);
    let reasons = [Some("AuthSecretInvalid"), has_retry.then_some("FeatureDisabled")];
    let events = reasons.into_iter().flatten().filter_map(|reason| cluster.event(object, &[reason]));
    // Whether nobody can log in is read from the Secret itself, if the user may.
    let is_known = |message: &str| {
        let name = AUTH_SECRET.read(message).map_or("", |[name, _]| name);
        message.ends_with(NOBODY_LOGS_IN)
            && cluster
                .facts
                .get::<isopod_api::view::core::Secret>(&crate::Resource::SECRETS, &subject.namespace, name)
                .is_ok()
    };
    events.filter(|(message, _)| !is_known(message)).filter_map(|event| recent(subject, event)).collect()
}

/// The ingress has refused to dial an address of the Service.
pub(super) fn not_allowed(cluster: &Cluster<'_>, route: &Subject, service: &Service) -> Option<Step> {
    recent(route, cluster.event(service.json(), &["BackendNotAllowed"])?)
}

fn recent(subject: &Subject, (message, age): (&str, i64)) -> Option<Step> {
    (age < RECENT_SECONDS)
        .then(|| Step::unexplained(subject.clone(), format!("{age} s ago, the ingress reported: {message}")))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed, event};
    use crate::{Inquiry, Resource};

    #[test]
    fn clients_protocol_and_rewrite_are_named() {
        let path = json!({"path": "/x(/|$)(.*)", "pathType": "ImplementationSpecific",
            "backend": {"service": {"name": "web", "port": {"number": 80}}}});
        let annotations = json!({"nginx.ingress.kubernetes.io/whitelist-source-range": "198.51.100.0/24",
            "nginx.ingress.kubernetes.io/limit-rps": "5",
            "nginx.ingress.kubernetes.io/backend-protocol": "HTTPS",
            "nginx.ingress.kubernetes.io/rewrite-target": "/$2"});
        let world = changed([json!({"kind": "Ingress", "metadata": {"annotations": annotations},
            "spec": {"rules": [{"host": "shop.example.com", "http": {"paths": [path]}}]}})]);
        let answer = ask_url(&world, "http://shop.example.com/x/api")
            + &world.ask(&Inquiry::Object(Resource::INGRESSES.subject("shop", "shop")));
        expect![[r#"
            ok: Ingress shop/shop, rule /x(/|$)(.*)
            unknown: the ingress admits only clients with an address in 198.51.100.0/24
            ok: each client is limited to 5 requests in 1 s
            ok: the rule rewrites the path to /api
            unknown: the ingress uses HTTPS to reach the pods of Service web; cannot check whether the pods support it
              hint: if the pods serve plain HTTP, requests fail: check backend-protocol or appProtocol
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: Ingress shop/shop is served by the built-in ingress, whose class is the default
            unknown: the ingress admits only clients with an address in 198.51.100.0/24
            ok: each client is limited to 5 requests in 1 s
            ok: the rules rewrite the path to /$2
            unknown: the ingress uses HTTPS to reach the pods of Service web; cannot check whether the pods support it
              hint: if the pods serve plain HTTP, requests fail: check backend-protocol or appProtocol
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&answer);
    }

    #[test]
    fn only_a_recent_refusal_is_shown() {
        let at = |time| {
            ask_url(&changed([event("web", "BackendNotAllowed", "denied", time)]), "http://shop.example.com/")
        };
        assert!(at("11:59").contains("unknown: 60 s ago, the ingress reported: denied"));
        assert!(!at("11:00").contains("denied"));
    }
}
