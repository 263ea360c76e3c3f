//! A route or a Gateway refers to another namespace, which does not allow that.

use isopod_api::Value;
use isopod_api::view::core::Service;

use crate::network::cluster::{Cluster, items, text};
use crate::{Cause, Fix, Resource, Step, Subject};

const CAUSE: Cause = Cause::new("ReferenceGrantMissing");

/// Reads a condition that is false.
pub(super) fn check(
    cluster: &Cluster<'_>,
    subject: &Subject,
    object: &Value,
    condition: &Value,
) -> Option<Step> {
    if condition["reason"] != "RefNotPermitted" {
        return None;
    }
    let refusal = text(&condition["message"]);
    let message = format!("a reference to another namespace is not allowed: {refusal}");
    let backends = items(&object["spec"]["rules"]).iter().flat_map(|rule| items(&rule["backendRefs"]));
    let refused: Vec<&Value> = backends
        .filter(|backend| {
            let (namespace, name) = (text(&backend["namespace"]), text(&backend["name"]));
            refusal.ends_with(&format!("namespace {namespace} allows Service {name}"))
        })
        .collect();
    if !refused.is_empty() && refused.iter().all(|backend| backend["weight"] == 0) {
        // The condition names one reference, so others may be refused too.
        let message = format!(
            "{message}; that backend has weight 0, and the ReferenceGrants of the other backends are not checked"
        );
        return Some(Step::unexplained(subject.clone(), message));
    }
    let step = Step::problem(CAUSE, subject.clone(), message);
    let is_absent = refused.first().is_some_and(|backend| {
        let (namespace, name) = (text(&backend["namespace"]), text(&backend["name"]));
        matches!(cluster.facts.get::<Service>(&Resource::SERVICES, namespace, name), Ok(None))
    });
    if is_absent {
        return Some(step.with_hint("that Service does not exist: check its name and namespace first"));
    }
    Some(match grant(subject, object, refusal) {
        Some(fix) => step.with_fix([fix]),
        None => step.with_hint("create a ReferenceGrant in the namespace of the Service or Secret"),
    })
}

/// Allows only the reference that the built-in controller's message names.
fn grant(subject: &Subject, object: &Value, message: &str) -> Option<Fix> {
    let backends = items(&object["spec"]["rules"]).iter().flat_map(|rule| items(&rule["backendRefs"]));
    let services = backends.map(|backend| ("Service", (text(&backend["namespace"]), text(&backend["name"]))));
    let secrets = super::gateway_api::certificates(object).map(|(secret, _)| ("Secret", secret));
    let (kind, (namespace, name)) = services.chain(secrets).find(|(kind, (namespace, name))| {
        message.ends_with(&format!("namespace {namespace} allows {kind} {name}"))
    })?;
    let from = serde_json::json!({"group": "gateway.networking.k8s.io", "kind": subject.kind,
        "namespace": subject.namespace});
    let grant = serde_json::json!({"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "ReferenceGrant",
        "metadata": {"generateName": format!("from-{}-", subject.namespace)},
        "spec": {"from": [from], "to": [{"group": "", "kind": kind, "name": name}]}});
    Some(Fix::create(namespace, &grant.to_string()))
}
