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
            if let Some(wanted) = aggregated::accepted_version(ctx.header(http::header::ACCEPT)) {
                return Ok(aggregated::serve(server, ctx, prefix, wanted));
            }
            let value = if *prefix == "api" { legacy::api(server) } else { legacy::apis(server) };
            Ok(respond::json_value(200, &value))
        }
        ["api", version] => legacy::resources(server, "", version),
        ["apis", group] => legacy::group(server, group),
        ["apis", group, version] => legacy::resources(server, group, version),
        _ => Err(Status::no_such_resource()),
    }
}
