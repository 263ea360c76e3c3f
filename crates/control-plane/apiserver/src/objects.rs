//! The interface through which authenticators, authorizers and admission plugins access stored objects.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::status::Reason;
use isopod_api::status::Status;

use crate::egress::Egress;

/// Internal access to stored objects: from the watch cache, in the storage version, without authentication,
/// authorization or admission. Implemented by [`Writer`](crate::registry::writer::Writer).
#[async_trait]
pub trait Objects: Send + Sync {
    /// One object; `namespace` is empty for cluster-scoped resources.
    async fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status>;
    /// The same, but never older than the moment of the call.
    async fn get_latest(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status>;
    /// All objects of a resource, of one namespace unless `namespace` is empty.
    async fn list(&self, group: &str, resource: &str, namespace: &str) -> Result<Vec<Value>, Status>;
    /// All objects of a resource, never older than the moment of the call.
    async fn list_latest(&self, group: &str, resource: &str) -> Result<Vec<Value>, Status>;
    /// Like [`Objects::get`], but shares the object, for read-only use on the request path.
    async fn shared(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status> {
        Ok(self.get(group, resource, namespace, name).await?.map(Arc::new))
    }
    /// Like [`Objects::list`], but shares the objects, for read-only use on the request path.
    async fn shared_list(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Value>>, Status> {
        Ok(self.list(group, resource, namespace).await?.into_iter().map(Arc::new).collect())
    }
    /// The revision of the newest cached change to the resource. Callers rebuild data derived from [`Objects::list`],
    /// such as the RBAC index, when it advances.
    async fn revision(&self, group: &str, resource: &str) -> Result<i64, Status>;
    /// Creates an object as the system itself: metadata is filled in, defaults and rules apply.
    async fn create(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        object: Value,
    ) -> Result<Value, Status>;
    /// Updates a stored object, retrying on conflict. `change` gets the current object and returns the new one, or
    /// `None` to leave it unchanged.
    async fn update(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
        change: &mut (dyn FnMut(Value) -> Result<Option<Value>, Status> + Send),
    ) -> Result<Value, Status>;
    /// Dials webhooks and other endpoints named in API objects.
    fn egress(&self) -> Egress {
        Egress::default()
    }
    /// Deletes an object immediately; a missing object is not an error.
    async fn delete(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Result<(), Status>;

    /// Creates an object unless it exists.
    async fn ensure(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        object: Value,
    ) -> Result<(), Status> {
        // Check first: creating an existing object can fail with another error, such as its IP being allocated.
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if self.get_latest(group, resource, namespace, name).await?.is_some() {
            return Ok(());
        }
        match self.create(group, resource, namespace, object).await {
            Err(status) if status.reason != Reason::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    }
}
