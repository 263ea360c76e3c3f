//! `/isopod/why`: hands a request to the mounted diagnosis, with a client that has the caller's identity.
//!
//! Each read of that client is queued, authorized and audited as the caller's own. So the request itself needs no
//! right, and takes no seat, for which its own reads could otherwise wait.

use std::sync::Arc;

use futures::TryStreamExt;
use http_body_util::BodyExt;
use isopod_api::identity::USER_ANONYMOUS;
use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;

use crate::body::Body;
use crate::context::Ctx;
use crate::respond::HandlerResult;
use crate::server::ApiServer;

/// Whether this server answers a request with a diagnosis.
pub(crate) fn is_request(server: &ApiServer, ctx: &Ctx) -> bool {
    ctx.info.path == "/isopod/why" && ctx.info.verb == Verb::Get && server.config.why.is_some()
}

pub(crate) async fn serve(server: &Arc<ApiServer>, ctx: &Ctx) -> HandlerResult {
    let handler = server.config.why.clone().ok_or_else(Status::no_such_resource)?;
    if ctx.user.name == USER_ANONYMOUS {
        return Err(Status::unauthorized());
    }
    let mut request = ctx.parts.clone();
    request.extensions.insert(kube::Client::from(server.in_process(ctx.user.clone())));
    Ok(streamed(handler.respond(request).await))
}

/// The response of a mounted handler.
pub(crate) fn streamed(
    response: http::Response<isopod_http_connection::mounted::Body>,
) -> http::Response<Body> {
    response.map(|body| Body::stream(body.into_data_stream().err_into()))
}
