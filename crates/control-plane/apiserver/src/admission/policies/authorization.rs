//! Requires read access to a policy's parameters to create or bind the policy, since its messages can reveal them.

use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::object::split_api_version;
use isopod_api::status::Status;
use isopod_apiserver_core::rbac::escalation;
use isopod_apiserver_core::verb::Verb;

use super::params::ParamKind;
use super::{GROUP, text};
use crate::layers::{AdmissionRequest, Attributes, Decision, Layers, Objects};

/// Checks that the author of a policy or binding may read its parameters. `policies` is the policy resource's plural.
///
/// # Errors
/// If the author lacks the permission.
pub(in crate::admission) async fn confirm(
    request: &AdmissionRequest<'_>,
    policies: &str,
    layers: &Layers,
    objects: &dyn Objects,
) -> Result<(), Status> {
    let (new, old) = (&request.object["spec"], &request.old["spec"]);
    let is_policy = request.resource == policies;
    let field = if is_policy { "paramKind" } else { "paramRef" };
    let is_same = new[field] == old[field] && (is_policy || new["policyName"] == old["policyName"]);
    if new[field].is_null() || is_same || escalation::exempt(request.user) {
        return Ok(());
    }
    let kind = match is_policy {
        true => new["paramKind"].clone(),
        false => {
            let policy = objects.get(GROUP, policies, "", text(new, "/policyName")).await?;
            policy.map(|policy| policy["spec"]["paramKind"].clone()).unwrap_or_default()
        }
    };
    let (group, version, resource) = resource_of_param_kind(&kind, objects).await?;
    let reference = &new["paramRef"];
    let (verb, name, namespace) = match (is_policy, text(reference, "/name")) {
        (true, _) => (Verb::Get, "*", "*"),
        (false, "") => (Verb::List, "", text(reference, "/namespace")),
        (false, name) => (Verb::Get, name, text(reference, "/namespace")),
    };
    let attributes = Attributes {
        verb: verb.clone(),
        group,
        version,
        resource,
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        is_resource: true,
        ..Attributes::default()
    };
    if let Decision::Allow(_) = layers.authorize(request.user, &attributes).await {
        return Ok(());
    }
    let user = &request.user.name;
    let why = if is_policy {
        let (kind, version) = (text(&kind, "/kind"), text(&kind, "/apiVersion"));
        format!(
            "user {user:?} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={version})"
        )
    } else {
        format!("user {user:?} does not have \"{verb}\" permission on the object referenced by paramRef")
    };
    let fault = Error::forbidden(&Path::new("spec").child(field), why);
    Err(Status::invalid(GROUP, text(request.object, "/kind"), request.name, &[fault]))
}

/// The group, version and plural of a kind, with `*` for unknown parts.
async fn resource_of_param_kind(
    kind: &Value,
    objects: &dyn Objects,
) -> Result<(String, String, String), Status> {
    let any = || "*".to_owned();
    if kind.is_null() {
        return Ok((any(), any(), any()));
    }
    let (group, version) = split_api_version(text(kind, "/apiVersion"));
    let plural = match ParamKind::find(kind, objects).await? {
        Ok(Some(found)) => found.plural().to_owned(),
        _ => any(),
    };
    Ok((group.to_owned(), version.to_owned(), plural))
}
