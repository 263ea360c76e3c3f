//! Merges the OpenAPI documents of extension API servers into the local ones.

use std::sync::Arc;

use bytes::Bytes;
use http::header;
use http_body_util::BodyExt as _;
use isopod_api::status::Status;
use isopod_api::{Map, Value, json};
use isopod_apiserver_core::apiservices::openapi::add;

use super::packed::Packer;
use super::parts::{Format, Part};
use super::{V2_PROTO, V2_PROTO_OLD, build_parts, custom, document, hash, set_etag, unchanged};
use crate::aggregator::proxy;
use crate::body::Body;
use crate::context::Ctx;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::{negotiate, tunnel};

/// Serves a request below `/openapi`.
pub(crate) async fn serve(server: &Arc<ApiServer>, ctx: &Arc<Ctx>, segments: &[&str]) -> HandlerResult {
    match segments {
        ["openapi", "v2"] => v2(server, ctx, segments).await,
        ["openapi", "v3"] => {
            let added = server.aggregator.openapi_v3();
            let answer = super::serve(server, ctx, segments).await?;
            if added.is_empty() {
                return Ok(answer);
            }
            let mut index: Value =
                serde_json::from_slice(&read(answer.into_body()).await?).map_err(Status::internal)?;
            for (place, url) in added {
                index["paths"][place] = json!({"serverRelativeURL": url});
            }
            Ok(respond::json_value(200, &index))
        }
        ["openapi", "v3", "apis", group, version] => match server.aggregator.remote_of(group, version) {
            Some(remote) => match server.aggregator.converted_openapi(group, version) {
                Some(converted) => Ok(unchanged(ctx, &converted.hash).unwrap_or_else(|| {
                    let mut response =
                        respond::with_body(200, "application/json", Body::full(converted.json.clone()));
                    set_etag(&mut response, &converted.hash);
                    response
                })),
                None => proxy::serve(server, ctx, &remote, tunnel::no_body()).await,
            },
            None => super::serve(server, ctx, segments).await,
        },
        _ => super::serve(server, ctx, segments).await,
    }
}

async fn read(body: Body) -> Result<Bytes, Status> {
    body.collect().await.map(|collected| collected.to_bytes()).map_err(Status::internal)
}

/// OpenAPI v2, with the contributions of extension API servers as an extra part.
async fn v2(server: &Arc<ApiServer>, ctx: &Arc<Ctx>, segments: &[&str]) -> HandlerResult {
    let added = server.aggregator.openapi_v2();
    if added.is_empty() {
        return super::serve(server, ctx, segments).await;
    }
    let accept = ctx.header(header::ACCEPT).to_owned();
    let first = negotiate::ranges(&accept)
        .into_iter()
        .find(|r| matches!(r.media, "application/json" | "*/*" | "application/*" | V2_PROTO | V2_PROTO_OLD));
    let proto = first.is_some_and(|r| matches!(r.media, V2_PROTO | V2_PROTO_OLD));
    let (kind, format) = if proto { (V2_PROTO, Format::V2Proto) } else { ("application/json", Format::V2) };
    let etags: String = added.iter().map(|(etag, _)| format!("\n{etag}")).collect();
    let etag = hash(kind, &format!("{}{etags}", custom::fingerprint(&server.registry().served(), None)));
    if let Some(unchanged) = unchanged(ctx, &etag) {
        return Ok(unchanged);
    }
    let parts = build_parts(server, move |documents, served| {
        let mut all = json!({"paths": {}, "definitions": {}});
        added.iter().for_each(|(_, part)| add(&mut all, Value::clone(part)));
        let none = Map::new();
        let map = |key: &str| all[key].as_object().unwrap_or(&none);
        let mut parts = documents.of_all(served, format);
        let packer = &mut Packer::default();
        parts.push(Arc::new(Part::new(packer, format, map("paths"), map("definitions"))));
        parts
    });
    let parts = parts.await?;
    Ok(document(ctx, kind, format, &parts, &etag))
}
