//! The ResourceQuota controller: recalculates a namespace's usage.
//!
//! Admission adds new objects to the quota's status immediately. This loop corrects it when objects terminate or are
//! deleted, and every five minutes. Creations also trigger a delayed, batched recalculation, because objects created
//! before a quota's first calculation are not in its status yet.
//!
//! Unlike upstream, a resource that the API server does not serve has a usage of 0, so that the objects of a new custom
//! resource can be created at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{PersistentVolumeClaim, Pod, ResourceQuota, ResourceQuotaStatus, Service};
use isopod_api::view::resource::{DeviceClass, ResourceClaim};
use isopod_api::{Value, json};
use isopod_apiserver_core::quota::{self, Devices, Evaluator, RESOURCE_CLAIMS};
use isopod_client::{Change, Informer, ObjectKey, Scope, Store, WorkQueue};
use isopod_controller_manager_core::plan::{Action, Plan, Target};
use isopod_controller_manager_core::pods as podview;
use isopod_rules::pod::condition;
use kube::core::ApiResource;
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::{ServedResource, discover};
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::pacing::Pacing;
use crate::request;

const RESYNC: Duration = Duration::from_secs(300);
/// Creations within this period share one recount.
const GATHER: Duration = Duration::from_secs(1);
/// How long a recount waits for a new informer; what is deleted before it syncs is noticed at the next recount.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn register(context: &Context) -> Option<Running> {
    let quotas = context.informers.get::<ResourceQuota>();
    let pods = context.informers.get::<Pod>();
    let services = context.informers.get::<Service>();
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let mut control = ControlLoop::new(context, "resourcequota_primary", "resourcequota-controller");
    control.on(&quotas, |queue, change| {
        if let Change::Updated { old, new } = change
            && old.spec() == new.spec()
        {
            return;
        }
        queue.add(change.key());
    });
    let store = quotas.store();
    control.on(&pods, move |queue, change| {
        let counts = match change {
            Change::Added(_) | Change::Deleted(_) => true,
            Change::Updated { old, new } => {
                podview::is_terminal(old) != podview::is_terminal(new) || changes_usage(old, new)
            }
        };
        if counts {
            wake(queue, &store, ("", "pods"), change);
        }
    });
    let store = quotas.store();
    control.on(&services, move |queue, change| {
        let counts = match change {
            Change::Added(_) | Change::Deleted(_) => true,
            Change::Updated { old, new } => {
                let (old, new) = (old.spec(), new.spec());
                old.type_() != new.type_()
                    || old.ports() != new.ports()
                    || old.allocate_load_balancer_node_ports() != new.allocate_load_balancer_node_ports()
            }
        };
        if counts {
            wake(queue, &store, ("", "services"), change);
        }
    });
    // The loop does not wait for these two informers: an API server may have their group switched off.
    let device_claims = context.informers.get::<ResourceClaim>();
    let store = quotas.store();
    control.follow(&device_claims, move |queue, change| {
        if !matches!(change, Change::Updated { .. }) {
            wake(queue, &store, RESOURCE_CLAIMS, change);
        }
    });
    let device_classes = context.informers.get::<DeviceClass>();
    let store = quotas.store();
    control.follow(&device_classes, move |queue, _| {
        for quota in store.list().iter().filter(|quota| counts(quota, RESOURCE_CLAIMS)) {
            queue.add(ObjectKey::of(quota.as_ref()));
        }
    });
    let store = quotas.store();
    control.on(&claims, move |queue, change| wake(queue, &store, ("", "persistentvolumeclaims"), change));
    let (store, queue) = (quotas.store(), control.queue());
    context.deletions.listen(move |resource, namespace| {
        let deleted = (resource.group.as_str(), resource.plural.as_str());
        for quota in store.list_namespace(namespace) {
            if counts(&quota, deleted) {
                queue.add(ObjectKey::of(quota.as_ref()));
            }
        }
    });
    let sources = Arc::new(Sources {
        context: context.clone(),
        quotas,
        pods,
        services,
        claims,
        device_claims,
        device_classes,
        watched: Mutex::default(),
        pacing: control.pacing(),
    });
    Some(control.run_async(move |key, executor| {
        let sources = sources.clone();
        async move { sources.count(&key, &executor).await }.boxed()
    }))
}

/// Queues the quotas that a change of an object makes inexact.
fn wake<K: BuiltInKind>(
    queue: &WorkQueue<ObjectKey>,
    quotas: &Store<ResourceQuota>,
    resource: (&str, &str),
    change: &Change<K>,
) {
    for quota in quotas.list_namespace(change.object().namespace()) {
        let key = ObjectKey::of(quota.as_ref());
        match change {
            Change::Added(_) => queue.add_after(key, GATHER),
            Change::Updated { old, new } if uses_the_same(&quota, resource, old.json(), new.json()) => {}
            Change::Updated { .. } | Change::Deleted(_) => queue.add(key),
        }
    }
}

/// Whether two states of an object use the same of a quota. Such an update must not cause a recount, which drops the
/// reservations of objects that are not cached yet: a pod's first status arrives while its siblings are being created.
fn uses_the_same(quota: &ResourceQuota, resource: (&str, &str), old: &Value, new: &Value) -> bool {
    // At this time no pod is stuck terminating, so the end of one that is stuck still counts as a change.
    let evaluator = Evaluator { resource, now: jiff::Timestamp::UNIX_EPOCH, devices: &Devices::default() };
    let spec = quota.spec().json();
    evaluator.total(spec, [old]) == evaluator.total(spec, [new])
}

/// Whether objects of a resource may count towards a quota.
fn counts(quota: &ResourceQuota, resource: (&str, &str)) -> bool {
    quota.spec().hard().keys().flat_map(quota::counted_resources).any(|counted| counted == resource)
}

/// Whether an update may change a running pod's usage or scopes: a resize, its progress, or a deadline.
fn changes_usage<'a>(old: &'a Pod, new: &'a Pod) -> bool {
    fn actual(pod: &Pod) -> impl Iterator<Item = impl PartialEq> {
        let statuses = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
        statuses.map(|status| (status.resources(), status.allocated_resources()))
    }
    fn pending(pod: &Pod) -> Option<&str> {
        Some(condition(pod, "PodResizePending")?.reason()).filter(|reason| !reason.is_empty())
    }
    fn quota_inputs(pod: &Pod) -> impl PartialEq {
        let spec = pod.spec();
        (spec.containers(), spec.init_containers(), spec.resources(), spec.active_deadline_seconds())
    }
    quota_inputs(old) != quota_inputs(new) || !actual(old).eq(actual(new)) || pending(old) != pending(new)
}

/// Why the objects of a resource could not be counted.
#[derive(Debug, thiserror::Error)]
enum CountError {
    #[error("failed to discover resources: {0}")]
    Discovery(String),
    #[error("failed to list objects: {0}")]
    List(String),
    #[error("the caches of ResourceClaims and DeviceClasses are not synced yet")]
    Unsynced,
}

struct Sources {
    context: Context,
    quotas: Informer<ResourceQuota>,
    pods: Informer<Pod>,
    services: Informer<Service>,
    claims: Informer<PersistentVolumeClaim>,
    device_claims: Informer<ResourceClaim>,
    device_classes: Informer<DeviceClass>,
    /// The resources, by group and plural, that are watched here because the garbage collector does not run.
    watched: Mutex<BTreeMap<(String, String), ApiResource>>,
    pacing: Pacing,
}

impl Sources {
    async fn count(&self, key: &ObjectKey, executor: &Executor) -> SyncResult {
        let Some(current) = self.quotas.store().get(key) else { return SyncResult::default() };
        let spec = current.spec();
        let hard = quota::amounts(spec.hard().json());
        let counted: BTreeSet<(&str, &str)> =
            hard.keys().flat_map(|name| quota::counted_resources(name)).collect();
        let old = current.status();
        let mut used = quota::Amounts::new();
        let mut failed = Vec::new();
        for resource in counted {
            match self.total(key, spec.json(), resource).await {
                Ok(total) => quota::add(&mut used, &total),
                Err(error) => failed.push((resource, error)),
            }
        }
        // What could not be counted keeps its last count, and does not hold up the rest.
        let is_uncounted = |name: &str| {
            quota::counted_resources(name).any(|of| failed.iter().any(|(failed, _)| of == *failed))
        };
        used.retain(|name, _| !is_uncounted(name));
        let last = quota::amounts(old.used().json()).into_iter();
        used.extend(last.filter(|(name, _)| hard.contains_key(name) && is_uncounted(name)));
        let same = quota::amounts(old.used().json()) == used && quota::amounts(old.hard().json()) == hard;
        let mut plan = Plan::nothing();
        plan.requeue(RESYNC);
        if !same {
            let status = ResourceQuotaStatus::default()
                .with(ResourceQuotaStatus::HARD, spec.hard())
                .with(ResourceQuotaStatus::USED, quota::to_value(&used));
            plan.push(Action::update_status(&current.as_ref().clone().with(ResourceQuota::STATUS, status)));
        }
        let finished = executor.run(plan, &Unobserved).await;
        failed.pop().map_or(finished, |(_, error)| SyncResult::failed(error))
    }

    /// What the namespace's objects of one resource use of a quota.
    async fn total(
        &self,
        key: &ObjectKey,
        spec: &Value,
        resource: (&str, &str),
    ) -> Result<quota::Amounts, CountError> {
        let namespace = key.namespace();
        let (objects, devices): (Vec<Value>, _) = match resource {
            RESOURCE_CLAIMS => {
                let devices = self.devices(namespace).await?;
                (devices.claims.iter().map(|claim| Value::clone(claim)).collect(), devices)
            }
            (group, plural) => (self.objects(namespace, group, plural).await?, Devices::default()),
        };
        self.pacing.read(key, objects.len());
        Ok(Evaluator { resource, now: self.context.now(), devices: &devices }.total(spec, &objects))
    }

    /// The namespace's ResourceClaims, with what their usage depends on.
    async fn devices(&self, namespace: &str) -> Result<Devices, CountError> {
        if !self.device_claims.has_synced() || !self.device_classes.has_synced() {
            return match self.served(RESOURCE_CLAIMS.0, RESOURCE_CLAIMS.1).await? {
                Some(_) => Err(CountError::Unsynced),
                None => Ok(Devices::default()),
            };
        }
        let shared = |objects: Vec<Value>| objects.into_iter().map(Arc::new).collect::<Vec<_>>();
        let claims = values(&self.device_claims.store().list_namespace(namespace));
        let owners =
            claims.iter().filter_map(|claim| quota::extended_resource_owner(claim)?["name"].as_str());
        let pods: Vec<Arc<Pod>> = owners.filter_map(|name| self.pods.store().find(namespace, name)).collect();
        let classes = values(&self.device_classes.store().list());
        Ok(Devices { classes: shared(classes), pods: shared(values(&pods)), claims: shared(claims) })
    }

    /// A resource in the version that the API server prefers; `None` if it is not served.
    async fn served(&self, group: &str, plural: &str) -> Result<Option<ServedResource>, CountError> {
        let found = discover(&self.context.informers.client()).await;
        let found = found.map_err(|error| CountError::Discovery(error.to_string()))?;
        let mut resources = found.resources.iter();
        match resources.find(|served| served.resource.group == group && served.resource.plural == plural) {
            None if found.has_failed(group) => Err(CountError::Discovery(found.failures.join(", "))),
            served => Ok(served.cloned()),
        }
    }

    /// Reports the deletions of a counted resource for as long as it is served, unless the garbage collector does.
    async fn watch_deletions(&self, group: &str, plural: &str, served: Option<&ServedResource>) {
        if self.context.config.enables("garbage-collector-controller") {
            return;
        }
        let (key, informers) = ((group.to_owned(), plural.to_owned()), &self.context.informers);
        let current = served.map(ServedResource::api_resource);
        let before = match current.clone() {
            Some(current) => self.watched.lock().insert(key, current),
            None => self.watched.lock().remove(&key),
        };
        if before == current {
            return;
        }
        if let Some(before) = before {
            informers.stop_metadata(&before, &Scope::default());
        }
        let Some(served) = served else { return };
        let informer = informers.metadata(&served.api_resource(), Scope::default());
        let (deletions, resource) = (self.context.deletions.downgrade(), served.resource.clone());
        informer.on_change(move |change| {
            if let (Change::Deleted(object), Some(deletions)) = (change, deletions()) {
                deletions.notify(&resource, object.namespace());
            }
        });
        let _ = tokio::time::timeout(SYNC_TIMEOUT, informer.wait_synced()).await;
    }

    /// The namespace's objects of one resource, or empty placeholders if only their number matters.
    async fn objects(&self, namespace: &str, group: &str, resource: &str) -> Result<Vec<Value>, CountError> {
        Ok(match (group, resource) {
            ("", "pods") => values(&self.pods.store().list_namespace(namespace)),
            ("", "services") => values(&self.services.store().list_namespace(namespace)),
            ("", "persistentvolumeclaims") => values(&self.claims.store().list_namespace(namespace)),
            _ => {
                // Read with the identity that may list everything, as the informers do.
                let client = self.context.informers.client();
                let served = self.served(group, resource).await?;
                self.watch_deletions(group, resource, served.as_ref()).await;
                let Some(ServedResource { resource, .. }) = served else { return Ok(Vec::new()) };
                let target = Target { resource, namespace: Some(namespace.to_owned()), name: String::new() };
                let items = request::metadata_list(&client, &target)
                    .await
                    .map_err(|error| CountError::List(error.message))?;
                items.into_iter().map(|meta| json!({ "metadata": meta })).collect()
            }
        })
    }
}

fn values<K: View>(objects: &[Arc<K>]) -> Vec<Value> {
    objects.iter().map(|object| object.json().clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota() -> ResourceQuota {
        let hard = json!({"pods": "2", "requests.cpu": "4", "requests.storage": "9Gi"});
        ResourceQuota::from_json(json!({"spec": {"hard": hard}}))
    }

    #[test]
    fn a_pods_status_causes_a_recount_only_if_it_changes_the_usage() {
        let pod = |status: Value| {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
            json!({"spec": {"containers": [container]}, "status": status})
        };
        let running = |cpu: &str| {
            let resources = json!({"requests": {"cpu": cpu}});
            let container = json!({"name": "c", "allocatedResources": {"cpu": cpu}, "resources": resources});
            pod(json!({"phase": "Running", "containerStatuses": [container]}))
        };
        let same = |old: Value, new: Value| uses_the_same(&quota(), ("", "pods"), &old, &new);
        assert!(same(pod(json!({"phase": "Pending"})), running("1")));
        assert!(!same(running("2"), running("1")));
        assert!(!same(running("1"), pod(json!({"phase": "Succeeded"}))));
    }

    #[test]
    fn binding_a_claim_causes_no_recount_and_expanding_it_does() {
        let claim = |size: &str, phase: &str| {
            let resources = json!({"requests": {"storage": size}});
            json!({"spec": {"resources": resources}, "status": {"phase": phase}})
        };
        let same =
            |old: Value, new: Value| uses_the_same(&quota(), ("", "persistentvolumeclaims"), &old, &new);
        assert!(same(claim("1Gi", "Pending"), claim("1Gi", "Bound")));
        assert!(!same(claim("1Gi", "Bound"), claim("2Gi", "Bound")));
    }
}
