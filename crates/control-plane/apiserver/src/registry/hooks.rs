//! Write hooks for kinds that need more than their strategy, such as reading the store or writing other objects. The
//! feature that needs a hook supplies it; the write path knows none by name.

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::status::Status;

use super::Stored;
use super::write::Write;
use super::writer::Writer;
use crate::layers::Rollbacks;

/// Steps around the writes of one resource.
#[async_trait]
pub(crate) trait Hook: Send + Sync {
    /// Storage group and plural of the resource.
    fn resource(&self) -> (&'static str, &'static str);

    /// Allocates the values of a valid object that must be unique, before validating admission. `rollbacks` releases
    /// them if the write fails; a dry run reserves nothing.
    async fn allocate(
        &self,
        _new: &mut Value,
        _old: Option<&Value>,
        _rollbacks: &mut Rollbacks,
        _dry_run: bool,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Runs after an object was updated or deleted.
    async fn after_store(&self, _old: &Value, _new: Option<&Value>) {}

    /// The store lease that objects are written under; 0 for none.
    async fn lease(&self) -> Result<i64, Status> {
        Ok(0)
    }
}

impl Write<'_> {
    /// Runs the allocations of a write of the object itself; a subresource has none.
    pub(super) async fn allocate(
        &self,
        new: &mut Value,
        old: Option<&Value>,
        rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        match self.writer.hook(&self.resource.stored) {
            Some(hook) if self.subresource.is_empty() => {
                hook.allocate(new, old, rollbacks, self.options.dry_run).await
            }
            _ => Ok(()),
        }
    }
}

impl Writer {
    /// Runs after an object was deleted.
    pub(super) async fn after_delete(&self, stored: &Stored, object: &Value) {
        if let Some(hook) = self.hook(stored) {
            hook.after_store(object, None).await;
        }
    }

    /// The store lease that a resource's objects are written under.
    pub(super) async fn lease(&self, stored: &Stored) -> Result<i64, Status> {
        match self.hook(stored) {
            Some(hook) => hook.lease().await,
            None => Ok(0),
        }
    }
}
