//! No listener of its Gateway accepts a route.

use super::gateway_api::namespace_of;
use isopod_api::view::gateway::{Gateway, Listener, ParentReference};
use isopod_api::view::meta::Condition;
use isopod_api::view::{AnyObject, View};

use super::gateway_api::GATEWAYS;
use crate::network::cluster::{Cluster, first_of};
use crate::{Cause, Step, Subject};

const CAUSE: Cause = Cause::RouteNotAccepted;

/// Reads a condition that is false, of the parent with this reference.
pub(super) fn check(
    cluster: &Cluster<'_>,
    route: &Subject,
    parent: &ParentReference,
    condition: &Condition,
) -> Option<Step> {
    if condition.type_() != "Accepted" {
        return None;
    }
    let (namespace, name) = (namespace_of(parent.as_object_reference(), &route.namespace), parent.name());
    let kind = parent.field(ParentReference::KIND).get().unwrap_or("Gateway");
    let reason = condition.reason();
    let section = parent
        .field(ParentReference::SECTION_NAME)
        .get()
        .map(|name| format!(" named {name}"))
        .unwrap_or_default();
    let port = parent.port().map(|port| format!(" on port {port}")).unwrap_or_default();
    let detail = match reason {
        "NoMatchingParent" if !section.is_empty() || !port.is_empty() => {
            format!("it has no listener{section}{port}")
        }
        "NotAllowedByListeners" => {
            format!("no listener{section}{port} allows {}s from namespace {}", route.kind, route.namespace)
        }
        _ => condition.message().to_owned(),
    };
    let message = format!("{kind} {namespace}/{name} does not accept the route ({reason}): {detail}");
    let gateway = (kind == "Gateway")
        .then(|| cluster.facts.get::<AnyObject>(&GATEWAYS, namespace, name).ok()?)
        .flatten();
    let hint = match gateway {
        Some(gateway) => {
            let listeners = Gateway::of(gateway.json()).spec().listeners().iter();
            format!("its listeners are: {}", first_of(listeners.map(|found| listener(found, namespace)), 10))
        }
        None => "compare the route's parentRefs and hostnames with the listener's name, hostname \
                 and allowedRoutes"
            .to_owned(),
    };
    Some(Step::problem(CAUSE, route.clone(), message).with_hint(hint))
}

fn listener(listener: &Listener, namespace: &str) -> String {
    let allowed = listener.allowed_routes().namespaces();
    let from = match allowed.from() {
        "All" => "all namespaces".to_owned(),
        "Selector" => format!("namespaces that match {}", allowed.selector().json()),
        _ => format!("only namespace {namespace}"),
    };
    let host =
        listener.field(Listener::HOSTNAME).get().map(|host| format!(" for {host}")).unwrap_or_default();
    let (name, protocol) = (listener.name(), listener.protocol());
    format!(
        "{name} ({protocol} on port {}{host}, allowedRoutes from {from})",
        listener.port().unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{gateway_shop, survey};

    #[test]
    fn only_a_condition_of_the_current_generation_counts() {
        let condition = json!({"type": "Accepted", "status": "False", "observedGeneration": 1,
            "reason": "NoMatchingParent", "message": "no such listener"});
        let at = |generation: i64| {
            survey(&gateway_shop(&json!({"metadata": {"generation": generation},
                "status": {"parents": [{"parentRef": {"name": "edge", "sectionName": "web"},
                    "conditions": [condition]}]}})))
        };
        expect![[r#"
            problem RouteNotAccepted: Gateway shop/edge does not accept the route (NoMatchingParent): it has no listener named web
              hint: its listeners are: http (HTTP on port 80, allowedRoutes from only namespace shop)
        "#]].assert_eq(&at(1));
        assert_eq!(at(2), "");
    }

    #[test]
    fn excluded_namespace_is_named() {
        let condition = json!({"type": "Accepted", "status": "False", "reason": "NotAllowedByListeners"});
        let parent = json!({"parentRef": {"name": "edge", "namespace": "infra"}, "conditions": [condition]});
        expect![[r#"
            problem RouteNotAccepted: Gateway infra/edge does not accept the route (NotAllowedByListeners): no listener allows HTTPRoutes from namespace shop
              hint: compare the route's parentRefs and hostnames with the listener's name, hostname and allowedRoutes
        "#]].assert_eq(&survey(&gateway_shop(&json!({"status": {"parents": [parent]}}))));
    }
}
