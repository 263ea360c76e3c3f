//! Routes subresource requests to their handlers.

mod binding;
mod ephemeral;
mod eviction;
mod finalize;
pub(crate) mod projection;
mod scale;
mod sleeping;

use std::sync::Arc;

use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;

use crate::body::RequestBody;
use crate::context::Ctx;
use crate::registry::Resource;
use crate::registry::write::Part;
use crate::respond::{self, HandlerResult, ResponseObject};
use crate::server::ApiServer;
use crate::tunnel;
use projection::projection;

/// Serves a request to a subresource.
pub(crate) async fn serve(
    server: &Arc<ApiServer>,
    ctx: &Arc<Ctx>,
    resource: &Arc<Resource>,
    body: RequestBody,
) -> HandlerResult {
    let info = &ctx.info;
    let Some(sub) = resource.subresource(&info.subresource) else {
        return Err(Status::no_such_resource());
    };
    let facts = &resource.facts;
    let verb = &info.verb;
    if let Some(handler) = server.layers().virtual_resource(&facts.group, &facts.plural, sub.name) {
        if *verb != Verb::Create {
            return Err(Status::method_not_allowed());
        }
        return server.create_virtual(ctx, resource, &**handler, Some(sub), body).await;
    }
    let project = projection(resource, sub.name);
    let part = if project.is_some() { Part::Subresource } else { Part::Status };
    match (sub.name, verb) {
        ("log", Verb::Get) | ("exec" | "attach" | "portforward", Verb::Get | Verb::Create) => {
            tunnel::kubelet::serve(server, ctx, resource).await
        }
        // Under `/watch/`, permission to watch would be enough to connect.
        ("proxy", Verb::Watch) => Err(Status::no_such_resource()),
        ("proxy", _) => tunnel::proxy::serve(server, ctx, resource, body).await,
        ("scale", _) => scale::serve(server, ctx, resource, body).await,
        ("binding", Verb::Create) => create_binding(server, ctx, resource, body).await,
        ("eviction", Verb::Create) => {
            respond::accept(ctx)?;
            eviction::serve(server, ctx, resource, body).await
        }
        _ if part == Part::Status && sub.name != "status" => Err(Status::method_not_allowed()),
        (_, Verb::Get) => {
            let entry = server.registry.entry(resource, &info.namespace, &info.name, "").await?;
            respond::object(ctx, resource, 200, ResponseObject::Entry(entry))
        }
        (_, Verb::Update) => server.serve_update(ctx, resource, part, project, body).await,
        (_, Verb::Patch) => server.serve_patch(ctx, resource, part, project, body).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// Binds a pod, for a POST to `bindings` or `pods/binding`.
pub(crate) async fn create_binding(
    server: &Arc<ApiServer>,
    ctx: &Arc<Ctx>,
    resource: &Arc<Resource>,
    body: RequestBody,
) -> HandlerResult {
    // An unacceptable response must be known before the write.
    respond::accept(ctx)?;
    binding::serve(server, ctx, resource, body).await
}

/// The answer to a successful POST that stores nothing of its own.
fn success(ctx: &Ctx, resource: &Resource) -> HandlerResult {
    let status = isopod_api::json!({"kind": "Status", "apiVersion": "v1", "metadata": {},
        "status": "Success", "code": 201});
    ctx.audit_response(&status);
    Ok(respond::value_response(201, &status, &respond::accept(ctx)?, resource))
}
