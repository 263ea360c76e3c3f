//! Get.

use std::sync::Arc;

use isopod_api::status::Status;
use isopod_component_server::traces::{Kind, Span};

use super::{Registry, Resource};
use crate::cache::Entry;
use crate::options::parse_resource_version;

impl Registry {
    /// Gets one object. Without a resourceVersion the read is consistent; with one it may come from the cache once that
    /// has reached it.
    pub async fn entry(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        resource_version: &str,
    ) -> Result<Arc<Entry>, Status> {
        let stored = &resource.stored;
        let mut span = Span::nested(Kind::Internal, "cacher.Get");
        span.text("resource-version", resource_version);
        let found = if resource_version.is_empty() {
            // An object that the webhook cannot convert must not fail reads of the others.
            if !stored.cache.is_ready() && !stored.form.asks_webhook() {
                // The first read of a resource fills its cache; later ones send pre-encoded bytes.
                stored.fill_cache().await?;
            }
            span.scope(std::pin::pin!(stored.entry(namespace, name))).await?
        } else {
            let at_least = parse_resource_version(resource_version)?;
            let snapshot = self.snapshot(resource, Some(at_least)).await?;
            snapshot.get(&stored.key(namespace, name))?.cloned()
        };
        found.ok_or_else(|| resource.not_found(name))
    }
}
