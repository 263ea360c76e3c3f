//! Aggregated discovery: everything in one document, with an ETag.
//!
//! Unlike upstream, the verbs and subresources of custom resources are sorted, and a `responseKind` always has its
//! group and version. The meaning is the same.

use std::collections::{BTreeMap, HashMap};

use http::{HeaderValue, header};
use isopod_api::facts::Name;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::apidiscovery::APIResourceDiscovery;
use isopod_api::{Value, json};
use sha2::Digest as _;

use super::published::Document;
use crate::aggregator::Aggregator;
use crate::body::Body;
use crate::context::Ctx;
use crate::negotiate::{self, Accept, Media};
use crate::registry::served::Group;
use crate::registry::{Resource, Served};
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;

/// The media type and version of `apidiscovery.k8s.io` that a client prefers to an unaggregated document.
pub(super) fn accepted_form(accept: &str) -> Option<(Media, &'static str)> {
    for range in negotiate::ranges(accept) {
        let Some(media) = negotiate::media_of(range.media) else { continue };
        match (range.param("g"), range.param("as"), range.param("v")) {
            ("apidiscovery.k8s.io", "APIGroupDiscoveryList", "v2") => return Some((media, "v2")),
            ("apidiscovery.k8s.io", "APIGroupDiscoveryList", "v2beta1") => return Some((media, "v2beta1")),
            ("", "", "") => return None,
            _ => {}
        }
    }
    None
}

/// Serves the document, or 304 if the client's ETag matches.
pub(super) fn serve(
    server: &ApiServer,
    ctx: &Ctx,
    prefix: &str,
    media: Media,
    version: &'static str,
) -> HandlerResult {
    let key = match (prefix, version) {
        ("api", "v2") => "api v2",
        ("api", _) => "api v2beta1",
        (_, "v2") => "apis v2",
        _ => "apis v2beta1",
    };
    let document = {
        let edition = server.aggregator.edition();
        let served = server.registry().served();
        let mut cached = server.published.aggregated.lock();
        if cached.0 != (served.edition(), edition) {
            *cached = ((served.edition(), edition), BTreeMap::new());
        }
        cached.1.entry(key).or_insert_with(|| make(&server.aggregator, &served, prefix, version)).clone()
    };
    let unchanged = ctx.header(header::IF_NONE_MATCH).trim_matches('"') == document.etag;
    let mut response = respond::with_body(if unchanged { 304 } else { 200 }, media.as_str(), Body::empty());
    if !unchanged {
        let accept = respond::indented(ctx, Accept { media, ..Accept::default() });
        let body = if accept == Accept::default() {
            document.body
        } else {
            let value = Value::from_json(&document.body).map_err(Status::internal)?;
            respond::encode_built_in(&value, &accept)
        };
        response = respond::compressed(response, body, negotiate::accepts_gzip(&ctx.parts.headers));
    }
    let content_type =
        format!("{};g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList", media.as_str());
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::try_from(content_type).map_err(Status::internal)?);
    if let Ok(etag) = HeaderValue::from_str(&format!("\"{}\"", document.etag)) {
        response.headers_mut().insert(header::ETAG, etag);
    }
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

fn make(aggregator: &Aggregator, served: &Served, prefix: &str, version: &str) -> Document {
    let chosen: Vec<Group> = match prefix {
        "api" => served.group("").cloned().into_iter().collect(),
        _ => aggregator.groups(served),
    };
    let mut resources: HashMap<(&Name, &Name), Vec<&Resource>> = HashMap::new();
    for resource in served.resources() {
        resources.entry((&resource.facts.group, &resource.facts.version)).or_default().push(resource);
    }
    let items: Vec<Value> =
        chosen.iter().map(|group| group_item(aggregator, group, &mut resources)).collect();
    let value = json!({"kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {}, "items": items});
    let body = respond::encode_built_in(&value, &Accept::default());
    let etag = format!("{:X}", sha2::Sha512::digest(&body));
    Document { body, etag }
}

fn group_item<'s>(
    aggregator: &Aggregator,
    group: &'s Group,
    resources: &mut HashMap<(&'s Name, &'s Name), Vec<&'s Resource>>,
) -> Value {
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|version| {
            if let Some(entry) = aggregator.entry(&group.name, version) {
                return entry;
            }
            let mut resources = resources.remove(&(&group.name, version)).unwrap_or_default();
            resources.sort_by_key(|r| &r.facts.plural);
            let resources: Vec<Value> = resources.iter().map(|r| resource_item(r)).collect();
            json!({"version": version, "resources": resources, "freshness": "Current"})
        })
        .collect();
    let metadata = if group.name.is_empty() { json!({}) } else { json!({"name": group.name}) };
    json!({"metadata": metadata, "versions": versions})
}

fn resource_item(resource: &Resource) -> Value {
    let facts = &resource.facts;
    let kind =
        |group: &str, version: &str, kind: &str| json!({"group": group, "version": version, "kind": kind});
    let mut item = APIResourceDiscovery::from_json(json!({
        "resource": facts.plural,
        "responseKind": kind(&facts.group, &facts.version, &facts.kind),
        "scope": if facts.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": facts.singular,
        "verbs": facts.verbs,
    }));
    if !facts.short_names.is_empty() {
        item.set(APIResourceDiscovery::SHORT_NAMES, json!(facts.short_names));
    }
    if !facts.categories.is_empty() {
        item.set(APIResourceDiscovery::CATEGORIES, json!(facts.categories));
    }
    if !facts.subresources.is_empty() {
        let subs: Vec<Value> = facts
            .subresources
            .iter()
            .map(|s| {
                json!({"subresource": s.name, "responseKind": kind(&s.group, &s.version, &s.kind),
                    "verbs": s.verbs})
            })
            .collect();
        item.set(APIResourceDiscovery::SUBRESOURCES, subs);
    }
    item.into()
}
