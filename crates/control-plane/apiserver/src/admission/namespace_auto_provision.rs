//! The NamespaceAutoProvision admission plugin: creates a missing namespace when an object is created in it.
//!
//! As in upstream, the namespace is created by `system:apiserver`, and passes through admission itself.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::json;
use isopod_api::status::{Reason, Status};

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
        let server =
            self.objects.loopback().ok_or_else(|| request.forbidden("not ready to handle request"))?;
        let namespace = json!({"metadata": {"name": name}});
        match server.request(http::Method::POST, "/api/v1/namespaces", &namespace).await {
            Err(status) if status.reason != Reason::AlreadyExists => Err(request.forbidden(status.message)),
            _ => Ok(()),
        }
    }
}
