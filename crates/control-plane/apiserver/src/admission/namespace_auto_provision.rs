//! The NamespaceAutoProvision admission plugin: creates a missing namespace when an object is created in it.
//!
//! Unlike upstream's, the namespace is written by the server itself, and does not pass through admission.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::json;
use isopod_api::status::Status;

use crate::layers::{Admission, AdmissionPhase, AdmissionRequest, Objects, Operation, Rollbacks};

pub(super) struct NamespaceAutoProvision {
    objects: Arc<dyn Objects>,
}

impl NamespaceAutoProvision {
    pub(super) fn new(objects: &Arc<dyn Objects>) -> Self {
        Self { objects: objects.clone() }
    }
}

#[async_trait]
impl Admission for NamespaceAutoProvision {
    fn name(&self) -> &'static str {
        "NamespaceAutoProvision"
    }

    fn handles(&self, operation: Operation, group: &str, resource: &str, _subresource: &str) -> bool {
        operation == Operation::Create && (group, resource) != ("", "namespaces")
    }

    fn runs_in(&self, phase: AdmissionPhase) -> bool {
        phase == AdmissionPhase::Mutating
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        let name = request.namespace;
        if request.dry_run
            || name.is_empty()
            || self.objects.shared("", "namespaces", "", name).await?.is_some()
        {
            return Ok(());
        }
        let created = self.objects.ensure("", "namespaces", "", json!({"metadata": {"name": name}})).await;
        created.map_err(|status| request.forbidden(status.message))
    }
}
