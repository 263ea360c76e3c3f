//! The ResourceQuota admission plugin: reserves a request's usage in the status of every matching quota, or denies it.
//!
//! A reservation is one conditional write to the quota, so two requests cannot both take the last unit. If the request
//! then fails, the reservation is rolled back; the quota controller's recalculation corrects any missed rollback.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::status::Status;
use isopod_apiserver_core::quota::{
    Amounts, Change, Devices, Evaluator, RESOURCE_CLAIMS, Reservation, extended_resource_owner, unreserve,
};

use crate::layers::{Admission, AdmissionRequest, Objects, Operation, Rollback, Rollbacks};

const RESOURCE: &str = "resourcequotas";

/// The ResourceQuota plugin: reserves quota for a request.
pub(super) struct ResourceQuota {
    objects: Arc<dyn Objects>,
}

impl ResourceQuota {
    pub(super) fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects }
    }

    /// What the usage of a ResourceClaim depends on.
    async fn devices(&self, namespace: &str, claim: &Value) -> Result<Devices, Status> {
        let (group, claims) = RESOURCE_CLAIMS;
        let classes = self.objects.shared_list(group, "deviceclasses", "").await?;
        let mut devices = Devices { classes, ..Devices::default() };
        if let Some(name) = extended_resource_owner(claim).and_then(|owner| owner["name"].as_str()) {
            devices.pods.extend(self.objects.get_latest("", "pods", namespace, name).await?.map(Arc::new));
            devices.claims = self.objects.shared_list(group, claims, namespace).await?;
        }
        Ok(devices)
    }

    /// Applies `reserve` to the latest stored quota and writes the result.
    async fn store(
        &self,
        namespace: &str,
        quota: &str,
        reserve: &(dyn Fn(&Value) -> Result<Option<Reservation>, Status> + Sync),
        rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        let mut charged = None;
        let mut change = |mut current: Value| {
            charged = None;
            let Some(reservation) = reserve(&current)? else { return Ok(None) };
            current["status"] = reservation.status;
            charged = Some(reservation.charged);
            Ok(Some(current))
        };
        match self.objects.update("", RESOURCE, namespace, quota, &mut change).await {
            // A quota that was deleted in the meantime limits nothing.
            Err(status) if status.code == 404 => return Ok(()),
            result => result?,
        };
        rollbacks.0.extend(charged.map(|charged| self.rollback(namespace, quota, charged)));
        Ok(())
    }

    fn rollback(&self, namespace: &str, quota: &str, charged: Amounts) -> Rollback {
        let (objects, namespace, quota) = (self.objects.clone(), namespace.to_owned(), quota.to_owned());
        Rollback(Box::new(move || {
            Box::pin(async move {
                let mut change = |mut current: Value| {
                    Ok(unreserve(&current, &charged).map(|status| {
                        current["status"] = status;
                        current
                    }))
                };
                if let Err(status) = objects.update("", RESOURCE, &namespace, &quota, &mut change).await {
                    tracing::debug!(
                        namespace,
                        quota,
                        error = status.message,
                        "failed to release reserved quota"
                    );
                }
            })
        }))
    }
}

fn name_of<'a>(object: &'a Value, name: &'a str) -> &'a str {
    let meta = &object["metadata"];
    let given = |field: &str| meta[field].as_str().filter(|name| !name.is_empty());
    given("name").or(given("generateName")).unwrap_or(name)
}

#[async_trait]
impl Admission for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, operation: Operation, group: &str, resource: &str, subresource: &str) -> bool {
        let charged = matches!(
            (group, resource, subresource),
            (_, _, "") | ("", "pods", "resize") | ("", "persistentvolumeclaims", "status")
        );
        matches!(operation, Operation::Create | Operation::Update) && charged
    }

    async fn validate(
        &self,
        request: &mut AdmissionRequest<'_>,
        rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        if request.namespace.is_empty() || (request.group, request.resource) == ("", "namespaces") {
            return Ok(());
        }
        let (group, resource, namespace) = (request.group, request.resource, request.namespace);
        let change = Change { subresource: request.subresource, new: request.object, old: request.old };
        let mut devices = Devices::default();
        let now = request.versions.ctx().now;
        if !(Evaluator { resource: (group, resource), now, devices: &devices }).handles(&change) {
            return Ok(());
        }
        let quotas = self.objects.shared_list("", RESOURCE, namespace).await?;
        if (group, resource) == RESOURCE_CLAIMS && !quotas.is_empty() {
            devices = self.devices(namespace, change.new).await?;
        }
        let evaluator = Evaluator { resource: (group, resource), now, devices: &devices };
        let name = name_of(change.new, request.name);
        let reserve = |quota: &Value| {
            evaluator
                .reserve(quota, &change)
                .map_err(|why| Status::forbidden(group, resource, name, &why.to_string()))
        };
        for quota in quotas {
            match reserve(&quota) {
                Ok(None) => {}
                cached if request.dry_run => drop(cached?),
                // Also when the cached quota is exhausted, since the cache may be stale.
                _ => {
                    let quota = quota["metadata"]["name"].as_str().unwrap_or_default();
                    self.store(namespace, quota, &reserve, rollbacks).await?;
                }
            }
        }
        Ok(())
    }
}
