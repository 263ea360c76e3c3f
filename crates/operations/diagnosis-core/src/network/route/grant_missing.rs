//! A route or a Gateway refers to another namespace, which does not allow that.

use isopod_api::Value;
use isopod_api::view::core::Service;
use isopod_api::view::gateway::{BackendRef, ReferenceGrant, Route};
use isopod_api::view::meta::Condition;
use isopod_api::view::{AnyObject, View};
use isopod_rules::messages::ingress::NO_GRANT;

use crate::network::cluster::Cluster;
use crate::{Cause, Fix, Resource, Step, Subject};

const CAUSE: Cause = Cause::ReferenceGrantMissing;

/// Reads a condition that is false.
pub(super) fn check(
    cluster: &Cluster<'_>,
    subject: &Subject,
    object: &Value,
    condition: &Condition,
) -> Option<Step> {
    if condition.reason() != "RefNotPermitted" {
        return None;
    }
    let refusal = condition.message();
    let message = format!("a reference to another namespace is not allowed: {refusal}");
    let backends = Route::of(object).spec().rules().iter().flat_map(|rule| rule.backend_refs());
    let refused: Vec<&BackendRef> = backends
        .filter(|backend| {
            let (namespace, name) = (backend.namespace(), backend.name());
            NO_GRANT.read(refusal) == Some([namespace, "Service", name])
        })
        .collect();
    if !refused.is_empty() && refused.iter().all(|backend| backend.weight() == Some(0)) {
        // The condition names one reference, so others may be refused too.
        let message = format!(
            "{message}; that backend has weight 0, and the ReferenceGrants of the other backends are not checked"
        );
        return Some(Step::unexplained(subject.clone(), message));
    }
    let step = Step::problem(CAUSE, subject.clone(), message);
    let is_absent = refused.first().is_some_and(|backend| {
        let (namespace, name) = (backend.namespace(), backend.name());
        matches!(cluster.facts.get::<Service>(&Resource::SERVICES, namespace, name), Ok(None))
    });
    if is_absent {
        return Some(step.with_hint("that Service does not exist: check its name and namespace first"));
    }
    let fixes = grants(cluster, subject, object, refusal);
    Some(match fixes.is_empty() {
        false => step.with_fix(fixes),
        true => step.with_hint("create a ReferenceGrant in the namespace of the Service or Secret"),
    })
}

/// Allows the reference that the built-in controller's message names, and the others into a namespace that has no grant for
/// the subject's.
fn grants(cluster: &Cluster<'_>, subject: &Subject, object: &Value, message: &str) -> Vec<Fix> {
    let Some(named) = NO_GRANT.read(message) else { return Vec::new() };
    let backends = Route::of(object)
        .spec()
        .rules()
        .iter()
        .flat_map(|rule| rule.backend_refs())
        .filter(|backend| backend.weight() != Some(0));
    let services = backends.map(|backend| [backend.namespace(), "Service", backend.name()]);
    let secrets =
        super::gateway_api::certificates(object).map(|((namespace, name), _)| [namespace, "Secret", name]);
    let is_closed = |namespace: &str| {
        let admits = |grant: &&AnyObject| {
            ReferenceGrant::of(grant.json())
                .spec()
                .from()
                .iter()
                .any(|from| from.namespace() == subject.namespace.as_str())
        };
        !["", subject.namespace.as_str()].contains(&namespace)
            && cluster
                .facts
                .list::<AnyObject>(&super::gateway_api::GRANTS, Some(namespace))
                .is_ok_and(|all| !all.iter().any(admits))
    };
    let refused = services.chain(secrets).filter(|reference| *reference == named || is_closed(reference[0]));
    std::collections::BTreeSet::from_iter(refused)
        .into_iter()
        .map(|reference| grant(subject, reference))
        .collect()
}

fn grant(subject: &Subject, [namespace, kind, name]: [&str; 3]) -> Fix {
    let from = serde_json::json!({"group": "gateway.networking.k8s.io", "kind": subject.kind,
        "namespace": subject.namespace});
    let grant = serde_json::json!({"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "ReferenceGrant",
        "metadata": {"generateName": format!("from-{}-", subject.namespace)},
        "spec": {"from": [from], "to": [{"group": "", "kind": kind, "name": name}]}});
    Fix::create(namespace, &grant.to_string())
}
