//! `pods/binding`, and `bindings`: a scheduler assigns a pod to a node.

use std::sync::Arc;

use isopod_api::field::{Error, Path};
use isopod_api::object::{child_mut, set_condition};
use isopod_api::release::Gate;
use isopod_api::release::changes::requests::BINDING_VALIDATES_NODE_NAME;
use isopod_api::status::Status;
use isopod_api::{Value, json, names};

use crate::body::RequestBody;
use crate::context::{Ctx, timestamp};
use crate::layers::Operation;
use crate::options::WriteOptions;
use crate::registry::Resource;
use crate::registry::decode::{decode_kind, media, read_body};
use crate::registry::storage::ResponseFormat;
use crate::registry::write::{Manager, Part, Write, name_of};
use crate::respond::HandlerResult;
use crate::server::ApiServer;

fn assigned(pod: &Value, binding: &Value, node: &str, ctx: &Ctx) -> Result<Value, Status> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let conflict = |why: String| Err(Status::conflict("", "pods/binding", name, &why));
    for (key, field) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
        let [asked, actual] =
            [binding, pod].map(|object| object["metadata"][key].as_str().unwrap_or_default());
        if !asked.is_empty() && asked != actual {
            return conflict(format!(
                "Precondition failed: {field} in precondition: {asked}, {field} in object meta: {actual}"
            ));
        }
    }
    if pod["metadata"]["deletionTimestamp"].is_string() {
        return conflict(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    if let Some(current) = pod["spec"]["nodeName"].as_str().filter(|n| !n.is_empty()) {
        return conflict(format!("pod {name} is already assigned to node {current:?}"));
    }
    if pod["spec"]["schedulingGates"].as_array().is_some_and(|g| !g.is_empty()) {
        return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    let mut new = pod.clone();
    child_mut(&mut new, "spec").insert("nodeName", node.into());
    if Gate::ClearingNominatedNodeNameAfterBinding.is_on() {
        child_mut(&mut new, "status").remove("nominatedNodeName");
    }
    let labels = Gate::PodTopologyLabelsAdmission.is_on().then_some("labels");
    for field in std::iter::once("annotations").chain(labels) {
        if let Some(added) = binding["metadata"][field].as_object() {
            let meta = new.get_mut("metadata").expect("a stored pod has metadata");
            let all = child_mut(meta, field);
            added.iter().for_each(|(k, v)| drop(all.insert(k.clone(), v.clone())));
        }
    }
    set_condition(
        &mut new,
        json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null,
            "lastTransitionTime": timestamp(ctx.now)}),
    );
    Ok(new)
}

fn validate(ctx: &Ctx, binding: &Value) -> Result<(), Status> {
    // The URL of `pods/binding` names the pod too, that of `bindings` does not.
    let name = name_of(binding);
    if !ctx.info.name.is_empty() && ctx.info.name != name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let target = &binding["target"];
    let mut errors = Vec::new();
    let at = Path::new("target");
    let kind = target["kind"].as_str().unwrap_or_default();
    if !matches!(kind, "" | "Node") {
        errors.push(Error::not_supported(&at.child("kind"), kind, &["Node", "<empty>"]));
    }
    let node = target["name"].as_str().unwrap_or_default();
    if node.is_empty() {
        errors.push(Error::required(&at.child("name"), ""));
    } else if BINDING_VALIDATES_NODE_NAME.is_on() {
        let faults = names::is_dns1123_subdomain(node).into_iter();
        errors.extend(faults.map(|why| Error::invalid(&at.child("name"), node, why)));
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid("", "Binding", name, &errors)) }
}

/// Serves a POST of a Binding.
pub(super) async fn serve(
    server: &ApiServer,
    ctx: &Arc<Ctx>,
    resource: &Arc<Resource>,
    body: RequestBody,
) -> HandlerResult {
    let options = WriteOptions::parse(&ctx.query, "CreateOptions", false)?;
    let facts = isopod_api::facts::builtin().kind("", "v1", "Binding");
    let schema = &facts.ok_or_else(|| Status::internal("no Binding"))?.schema;
    let bytes = read_body(body).await?;
    let mut binding =
        decode_kind(ctx, &bytes, media(ctx)?, schema, ("", "v1", "Binding"), options.field_validation)?;
    // As in upstream, `spec.nodeName` gets no field manager.
    let manager = Manager::nobody();
    let judged = server.write(ctx, resource, &options, &manager);
    judged.admit_checked(Operation::Create, &mut binding, |binding| validate(ctx, binding)).await?;
    let name = name_of(&binding);
    let node = binding["target"]["name"].as_str().unwrap_or_default();
    let pods = server.registry().resource("", "v1", "pods").ok_or_else(Status::no_such_resource)?;
    let write = server.write(ctx, &pods, &options, &manager);
    let write = Write { name, subresource: "binding", admission: &[], wanted: ResponseFormat::Json, ..write };
    let mut change = |pod: &Value| assigned(pod, &binding, node, ctx);
    write.update(Part::Subresource, &mut change, None).await?;
    super::success(ctx, resource)
}
