//! `pods/binding`, and `bindings`: a scheduler assigns a pod to a node.
//!
//! An invalid Binding is the client's error, and gets 422 where upstream returns 500. Unlike upstream, it cannot give a
//! pod invalid labels.

use std::sync::Arc;

use isopod_api::field::{Error, Path};
use isopod_api::object::set_condition;
use isopod_api::release::Gate;
use isopod_api::release::changes::requests::BINDING_VALIDATES_NODE_NAME;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::core::{Binding, Pod, PodSpec, PodStatus};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json, names};

use crate::body::RequestBody;
use crate::context::{Ctx, timestamp};
use crate::layers::Operation;
use crate::options::WriteOptions;
use crate::registry::Resource;
use crate::registry::decode::read_kind;
use crate::registry::storage::ResponseFormat;
use crate::registry::write::{Manager, Part, Write};
use crate::respond::HandlerResult;
use crate::server::ApiServer;

fn assigned(pod: &Pod, binding: &Binding, ctx: &Ctx) -> Result<Value, Status> {
    let name = pod.metadata().name();
    let conflict = |why: String| Err(Status::conflict("", "pods/binding", name, &why));
    for (key, field) in [(ObjectMeta::UID, "UID"), (ObjectMeta::RESOURCE_VERSION, "ResourceVersion")] {
        let [asked, actual] = [binding.metadata(), pod.metadata()].map(|meta| meta.field(key).text());
        if !asked.is_empty() && asked != actual {
            return conflict(format!(
                "Precondition failed: {field} in precondition: {asked}, {field} in object meta: {actual}"
            ));
        }
    }
    if pod.metadata().deletion_timestamp().is_set() {
        return conflict(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    let current = pod.spec().node_name();
    if !current.is_empty() {
        return conflict(format!("pod {name} is already assigned to node {current:?}"));
    }
    if !pod.spec().scheduling_gates().is_empty() {
        return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    let mut new = pod.clone();
    new.spec_mut().set(PodSpec::NODE_NAME, binding.target().name());
    if Gate::ClearingNominatedNodeNameAfterBinding.is_on() {
        new.status_mut().remove(PodStatus::NOMINATED_NODE_NAME);
    }
    for (key, value) in binding.metadata().annotations().iter() {
        new.metadata_mut().annotations_mut().insert(key, value);
    }
    if Gate::PodTopologyLabelsAdmission.is_on() {
        for (key, value) in binding.metadata().labels().iter() {
            new.metadata_mut().labels_mut().insert(key, value);
        }
    }
    set_condition(
        new.json_mut(),
        json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null,
            "lastTransitionTime": timestamp(ctx.now)}),
    );
    Ok(new.into())
}

fn validate(ctx: &Ctx, binding: &Binding) -> Result<(), Status> {
    // The URL of `pods/binding` names the pod too, that of `bindings` does not.
    let name = binding.metadata().name();
    if !ctx.info.name.is_empty() && ctx.info.name != name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let target = binding.target();
    let mut errors = Vec::new();
    let at = Path::new("target");
    let kind = target.kind();
    if !matches!(kind, "" | "Node") {
        errors.push(Error::not_supported(&at.child("kind"), kind, &["Node", "<empty>"]));
    }
    let node = target.name();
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
    let mut binding = read_kind(ctx, body, schema, ("", "v1", "Binding"), options.field_validation).await?;
    // As in upstream, `spec.nodeName` gets no field manager.
    let manager = Manager::nobody();
    let judged = server.write(ctx, resource, &options, &manager);
    judged.admit_checked(Operation::Create, &mut binding, |binding| validate(ctx, binding.view())).await?;
    let name = binding.metadata().name();
    let pods = server.registry().resource("", "v1", "pods").ok_or_else(Status::no_such_resource)?;
    let write = server.write(ctx, &pods, &options, &manager);
    let write =
        Write { name, subresource: "binding", admission: &[], wanted: ResponseFormat::Protobuf, ..write };
    let mut change = |pod: &Value| assigned(pod.view(), binding.view(), ctx);
    write.update(Part::Subresource, &mut change, None).await?;
    super::success(ctx, resource)
}
