//! The `/flagz` and `/statusz` endpoints (KEP-4828, KEP-4827).
//!
//! Both answer in plain text, or as a `config.k8s.io` object to a client that asks for that kind in `Accept`.

use std::fmt::Write as _;

use http::header;
use isopod_api::status::Status;
use isopod_api::{Value, json, yaml};

use crate::body::Body;
use crate::context::{Ctx, timestamp};
use crate::negotiate;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::version::GIT_VERSION;

const COMPONENT: &str = "apiserver";
const GROUP: &str = "config.k8s.io";
const DEPRECATED: &str = "v1alpha1";
const EMULATION_VERSION: &str = "1.36";
/// The endpoints for debugging and monitoring.
const PATHS: [&str; 7] = ["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version"];

/// Serves `/flagz`.
pub(crate) fn flagz(server: &ApiServer, ctx: &Ctx) -> HandlerResult {
    let (mut text, mut flags) = (String::new(), json!({}));
    for (name, value) in &server.config.flags {
        let _ = writeln!(text, "{name}={value}");
        flags[name.as_str()] = json!(value);
    }
    negotiated(ctx, "Flagz", &text, json!({"flags": flags}))
}

/// Serves `/statusz`.
pub(crate) fn statusz(server: &ApiServer, ctx: &Ctx) -> HandlerResult {
    let up = (ctx.now.as_second() - server.started.as_second()).max(0);
    let version = GIT_VERSION.trim_start_matches('v');
    let text = format!(
        "\nStarted: {}\nUp: {} hr {:02} min {:02} sec\nBinary version: {version}\n\
         Emulation version: {EMULATION_VERSION}\nPaths: {}\n",
        server.started.strftime("%a %b %e %H:%M:%S UTC %Y"),
        up / 3600,
        up / 60 % 60,
        up % 60,
        PATHS.join(" "),
    );
    let object = json!({"startTime": timestamp(server.started), "uptimeSeconds": up, "goVersion": "",
        "binaryVersion": version, "emulationVersion": EMULATION_VERSION, "paths": PATHS.to_vec()});
    negotiated(ctx, "Statusz", &text, object)
}

/// Responds with `text` or with `object`, whichever the client prefers.
fn negotiated(ctx: &Ctx, kind: &str, text: &str, mut object: Value) -> HandlerResult {
    let page = kind.to_lowercase();
    let accept = Some(ctx.header(header::ACCEPT).trim()).filter(|accept| !accept.is_empty());
    for range in negotiate::ranges(accept.unwrap_or("*/*")) {
        if matches!(range.media, "text/plain" | "text/*" | "*/*") {
            let warning = "Warning: This format is for debugging and may change. Do not parse it.";
            return Ok(respond::text(200, format!("\n{COMPONENT} {page}\n{warning}\n{text}")));
        }
        let version = range.param("v");
        if (range.param("g"), range.param("as")) != (GROUP, kind)
            || !["v1beta1", DEPRECATED].contains(&version)
        {
            continue;
        }
        object["kind"] = json!(kind);
        object["apiVersion"] = json!(format!("{GROUP}/{version}"));
        object["metadata"] = json!({"name": COMPONENT});
        let response = match range.media {
            "application/json" => respond::json_value(200, &object),
            "application/yaml" => {
                respond::with_body(200, "application/yaml", Body::full(yaml::to_string(&object)))
            }
            _ => continue,
        };
        if version == DEPRECATED {
            ctx.warn(format!(
                "This version of the {page} endpoint is deprecated. Please use a newer version."
            ));
        }
        return Ok(response);
    }
    Err(Status::not_acceptable(&format!("text/plain, application/json;g={GROUP};v=v1beta1;as={kind}")))
}
