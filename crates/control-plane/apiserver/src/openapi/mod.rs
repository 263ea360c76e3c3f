//! OpenAPI v2 (JSON and gnostic protobuf) and v3 (an index and one document per group version).
//!
//! Documents are large and rarely read, so each is assembled from [`parts`] on demand, one at a time. ETags depend only
//! on the API version and the CRDs, so a client with a current copy never causes a document to be built.
//!
//! The documents serve to describe resources, whose schemas are upstream's; client libraries are generated from
//! upstream's published documents. So these omit `x-kubernetes-unions`, the `HEAD` and `OPTIONS` methods of proxy
//! subresources, and the paths of discovery, `/version` and the deprecated `/watch/`. They declare `Status` as the
//! response of every delete, and define the option types of `exec` and similar subresources. Each group's document has
//! all of `meta/v1`, and `DeleteOptions` and `WatchEvent` are named only in served versions.
//!
//! The descriptions of operations, parameters, list kinds and table columns are isopod's own, because `k8s-openapi` has
//! only upstream's descriptions of types and fields.

mod custom;
mod gnostic;
mod packed;
mod parameters;
mod parts;
mod paths;
pub(crate) mod remote;

use std::sync::Arc;

use http::{HeaderValue, Response, header};
use isopod_api::facts::Name;
use isopod_api::status::Status;
use isopod_api::{Map, Value, json};
use sha2::Digest as _;

use crate::body::Body;
use crate::context::Ctx;
use crate::negotiate;
use crate::registry::Served;
use crate::registry::served::Group;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
pub(crate) use parts::Documents;
use parts::{Format, Part};

const V2_PROTO: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V2_PROTO_OLD: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// Serves a request below `/openapi`.
pub(crate) async fn serve(server: &Arc<ApiServer>, ctx: &Ctx, segments: &[&str]) -> HandlerResult {
    match segments {
        ["openapi", "v2"] => v2(server, ctx).await,
        ["openapi", "v3"] => Ok(respond::json_value(200, &index(server))),
        ["openapi", "v3", rest @ ..] => v3(server, ctx, rest).await,
        _ => Err(Status::no_such_resource()),
    }
}

/// A hash that changes whenever the document at a path may have.
fn hash(place: &str, definitions: &str) -> String {
    let built = env!("CARGO_PKG_VERSION");
    let selection = isopod_api::release::Selection::current();
    let digest = sha2::Sha512::digest(format!("{selection:?} {built} {place}{definitions}"));
    format!("{digest:X}")
}

fn group_versions(server: &ApiServer) -> Vec<(Name, Name)> {
    let served = server.registry().served();
    let versions = |group: &Group| group.versions.iter().map(|v| (group.name.clone(), v.clone())).collect();
    served.groups().iter().flat_map::<Vec<_>, _>(versions).collect()
}

fn group_version_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

/// A hash of the run-time inputs of a group version's document, or of the whole document; empty if there are none.
fn fingerprint(server: &ApiServer, only: Option<(&str, &str)>) -> String {
    format!("{}{}", server.config.runtime_config, custom::fingerprint(&server.registry().served(), only))
}

fn index(server: &ApiServer) -> Value {
    let mut paths = Map::new();
    for (group, version) in group_versions(server) {
        let place = group_version_path(&group, &version);
        let definitions = fingerprint(server, Some((&group, &version)));
        let url = format!("/openapi/v3/{place}?hash={}", hash(&place, &definitions));
        paths.insert(place, json!({"serverRelativeURL": url}));
    }
    json!({"paths": paths})
}

async fn v3(server: &Arc<ApiServer>, ctx: &Ctx, rest: &[&str]) -> HandlerResult {
    let wanted = rest.join("/");
    let found = group_versions(server).into_iter().find(|(g, v)| group_version_path(g, v) == wanted);
    let Some((group, version)) = found else { return Err(Status::no_such_resource()) };
    let asked = ctx.query.get("hash");
    let etag = hash(&wanted, &fingerprint(server, Some((&group, &version))));
    if !asked.is_empty() && asked != etag {
        let mut response = respond::with_body(301, "text/plain", Body::empty());
        let url = format!("/openapi/v3/{wanted}?hash={etag}");
        if let Ok(url) = HeaderValue::from_str(&url) {
            response.headers_mut().insert(header::LOCATION, url);
        }
        return Ok(response);
    }
    if let Some(unchanged) = unchanged(ctx, &etag) {
        return Ok(unchanged);
    }
    let parts =
        build_parts(server, move |documents, served| documents.of_group(served, &group, &version)).await?;
    Ok(document(ctx, "application/json", Format::V3, &parts, &etag))
}

/// Builds the parts of a document on a blocking thread.
async fn build_parts(
    server: &Arc<ApiServer>,
    of: impl FnOnce(&Documents, &Served) -> Vec<Arc<Part>> + Send + 'static,
) -> Result<Vec<Arc<Part>>, Status> {
    let documents = Arc::clone(&server.published.openapi);
    let _turn = documents.turn.lock().await;
    let (kept, served) = (Arc::clone(&documents), server.registry.served_now());
    tokio::task::spawn_blocking(move || of(&kept, &served)).await.map_err(Status::internal)
}

async fn v2(server: &Arc<ApiServer>, ctx: &Ctx) -> HandlerResult {
    let ranges = ctx.header(header::ACCEPT).to_owned();
    let first = negotiate::ranges(&ranges)
        .into_iter()
        .find(|r| matches!(r.media, "application/json" | "*/*" | "application/*" | V2_PROTO | V2_PROTO_OLD));
    let proto = first.is_some_and(|r| matches!(r.media, V2_PROTO | V2_PROTO_OLD));
    let added = fingerprint(server, None);
    let etag = hash(if proto { "v2 proto" } else { "v2" }, &added);
    if let Some(unchanged) = unchanged(ctx, &etag) {
        return Ok(unchanged);
    }
    let format = if proto { Format::V2Proto } else { Format::V2 };
    let parts = build_parts(server, move |documents, served| documents.of_all(served, format)).await?;
    let kind =
        if proto { "application/com.github.proto-openapi.spec.v2.v1.0+protobuf" } else { "application/json" };
    Ok(document(ctx, kind, format, &parts, &etag))
}

fn unchanged(ctx: &Ctx, etag: &str) -> Option<Response<Body>> {
    if ctx.header(header::IF_NONE_MATCH).trim_matches('"') != etag {
        return None;
    }
    let mut response = respond::with_body(304, "application/json", Body::empty());
    set_etag(&mut response, etag);
    Some(response)
}

fn set_etag(response: &mut Response<Body>, etag: &str) {
    if let Ok(value) = HeaderValue::from_str(&format!("\"{etag}\"")) {
        response.headers_mut().insert(header::ETAG, value);
    }
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding, Accept"));
}

fn document(
    ctx: &Ctx,
    kind: &'static str,
    format: Format,
    parts: &[Arc<Part>],
    etag: &str,
) -> Response<Body> {
    let pieces = parts::join(format, parts);
    let mut response = if ctx.header(header::ACCEPT_ENCODING).contains("gzip") {
        let mut response = respond::with_body(200, kind, Body::full(pieces.gzip()));
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response
    } else {
        respond::with_body(200, kind, Body::Chunks(Box::new(pieces.plain())))
    };
    set_etag(&mut response, etag);
    response
}
