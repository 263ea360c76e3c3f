//! API discovery: the served groups, versions and resources.

use std::sync::Arc;

use isopod_api::status::Status;

use crate::context::Ctx;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;

mod aggregated;
mod legacy;
mod published;

pub(crate) use published::Published;

/// Serves `/api`, `/apis` and below, and `/`.
pub(crate) fn serve(server: &Arc<ApiServer>, ctx: &Ctx, segments: &[&str]) -> HandlerResult {
    match segments {
        [] | [""] => Ok(respond::json_value(200, &legacy::root(server))),
        [prefix @ ("api" | "apis")] => {
            if let Some((media, version)) = aggregated::accepted_form(ctx.header(http::header::ACCEPT)) {
                return aggregated::serve(server, ctx, prefix, media, version);
            }
            let value = if *prefix == "api" { legacy::api(server) } else { legacy::apis(server) };
            respond::document(ctx, &value)
        }
        ["api", version] => respond::document(ctx, &legacy::resources(server, "", version)?),
        ["apis", group] => match legacy::group(server, group) {
            Some(value) => respond::document(ctx, &value),
            None => server.check_paths_installed().map(|()| respond::text(404, "404 page not found\n")),
        },
        ["apis", group, version] => respond::document(ctx, &legacy::resources(server, group, version)?),
        _ => Err(Status::no_such_resource()),
    }
}
