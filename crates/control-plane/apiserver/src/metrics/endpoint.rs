//! The `/metrics` endpoint, and the gauges that are sampled when it is scraped.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use isopod_metrics::{Exposition, Target, Type};
use sha2::{Digest as _, Sha256};

use super::observation::NON_RESOURCE;
use super::{admission, requests};
use crate::bootstrap::identity_lease::lease_name;
use crate::registry::Registry;
use crate::server::ApiServer;
use crate::{reload, store_space};

/// The API server's metrics as text, with those of a store and an ingress controller in the same process, which have no
/// port of their own.
pub(crate) async fn render(server: &ApiServer) -> String {
    let sizes = store_space::sizes_bytes(&server.registry.stores).await;
    super::register();
    let mut out = Target::ApiServer.scrape();
    Target::Etcd.write_own(&mut out);
    Target::Ingress.write_own(&mut out);
    write_requests(&mut out, server);
    write_storage(&mut out, &server.registry);
    if !sizes.is_empty() {
        out.family("apiserver_storage_size_bytes", Type::Gauge, "[STABLE] Size of the store's database.");
    }
    for (store, size) in sizes {
        out.sample(&[("storage_cluster_id", store)], size as f64);
    }
    admission::write(&mut out);
    server.flow.write_metrics(&mut out);
    server.aggregator.write_metrics(&mut out);
    let id = server.config.hostname.as_deref().map(lease_name);
    let id_hash = id.map(|id| format!("sha256:{:x}", Sha256::digest(id))).unwrap_or_default();
    reload::write_metrics(&mut out, &id_hash);
    if let Some(issuers) = &server.config.authentication.issuers {
        issuers.write_metrics(&mut out, &id_hash);
    }
    out.finish()
}

fn write_requests(out: &mut Exposition, server: &ApiServer) {
    let served = server.registry.served_now();
    let mut rows = NON_RESOURCE.snapshot("", "", "");
    for resource in served.resources() {
        let facts = &resource.facts;
        rows.extend(resource.requests.snapshot(&facts.group, &facts.version, &facts.plural));
    }
    requests::write(out, &rows);
    let (reads, writes) = server.flow.peaks();
    out.family(
        "apiserver_current_inflight_requests",
        Type::Gauge,
        "[STABLE] The last second's peak of requests being served.",
    );
    out.sample(&[("request_kind", "mutating")], f64::from(writes));
    out.sample(&[("request_kind", "readOnly")], f64::from(reads));
}

/// Objects are counted in the watch caches, so a resource has no count until it is first read.
fn write_storage(out: &mut Exposition, registry: &Registry) {
    let caches: Vec<_> = registry.stores.all().iter().flat_map(|feed| feed.caches()).collect();
    // A kind that a webhook converts has a cache for each version.
    let (mut objects, mut events) = (BTreeMap::new(), BTreeMap::new());
    for cache in &caches {
        let key = (cache.spec.group.as_str(), cache.spec.resource.as_str());
        *events.entry(key).or_insert(0) += cache.events_received.load(Ordering::Relaxed);
        if cache.is_ready() {
            let count = objects.entry(key).or_insert(0);
            *count = cache.counts().0.max(*count);
        }
    }
    let help = "[STABLE] (Deprecated since 1.34.0) Stored objects. Use apiserver_resource_objects.";
    out.family("apiserver_storage_objects", Type::Gauge, help);
    for (&(group, resource), count) in &objects {
        out.sample(&[("resource", &isopod_api::status::qualified(group, resource))], *count as f64);
    }
    out.family("apiserver_resource_objects", Type::Gauge, "[ALPHA] Stored objects.");
    for (&(group, resource), count) in &objects {
        out.sample(&[("group", group), ("resource", resource)], *count as f64);
    }
    out.family(
        "apiserver_storage_events_received_total",
        Type::Counter,
        "[BETA] Watch events from the store.",
    );
    for (&(group, resource), count) in events.iter().filter(|(_, count)| **count > 0) {
        out.sample(&[("group", group), ("resource", resource)], *count as f64);
    }
}
