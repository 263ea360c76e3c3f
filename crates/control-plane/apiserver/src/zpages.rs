//! The API server's `/flagz` and `/statusz`.

use http::header;
use isopod_api::status::Status;
use isopod_component_server::zpages::{NotAcceptable, Page, Subject, is_enabled};

use crate::body::Body;
use crate::context::Ctx;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::version;

/// The endpoints for debugging and monitoring.
const PATHS: [&str; 7] = ["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version"];
const NOT_FOUND: &str = "404 page not found\n";

/// Serves `/flagz`.
pub(crate) fn flagz(server: &ApiServer, ctx: &Ctx) -> HandlerResult {
    if !is_enabled("/flagz") {
        return Ok(respond::text(404, NOT_FOUND));
    }
    respond_with(ctx, subject(server).flagz(ctx.header(header::ACCEPT)))
}

/// Serves `/statusz`.
pub(crate) fn statusz(server: &ApiServer, ctx: &Ctx) -> HandlerResult {
    if !is_enabled("/statusz") {
        return Ok(respond::text(404, NOT_FOUND));
    }
    respond_with(ctx, subject(server).statusz(ctx.header(header::ACCEPT), ctx.now))
}

fn subject(server: &ApiServer) -> Subject<'_> {
    let (started, flags) = (server.started, &server.config.flags);
    Subject { name: "apiserver", git_version: version::reported(), started, flags, paths: &PATHS }
}

fn respond_with(ctx: &Ctx, page: Result<Page, NotAcceptable>) -> HandlerResult {
    let page = page.map_err(|NotAcceptable(formats)| Status::not_acceptable(&formats))?;
    if let Some(warning) = page.warning {
        ctx.warn(warning);
    }
    let mut response = respond::with_body(200, page.content_type, Body::full(page.body));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
    Ok(response)
}
