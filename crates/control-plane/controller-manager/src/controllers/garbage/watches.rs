//! The garbage collector's informers: one for each deletable resource that discovery reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_backoff::Backoff;
use isopod_client::{Change, Informer, Scope};
use isopod_controller_manager_core::garbage::ObservedObject;
use isopod_controller_manager_core::plan::Resource;
use tracing::debug;

use super::Collector;
use super::barrier::SyncedFuture;
use crate::context::Context;
use crate::discovery::{DiscoveryResult, ServedResource, discover};

/// How often discovery is repeated even if no CRD changed.
const REDISCOVER: Duration = Duration::from_secs(300);
/// How often discovery is repeated while a group version is unavailable or served by an extension API server;
/// upstream's period.
const REDISCOVER_PARTIAL: Duration = Duration::from_secs(30);
/// CRDs are often created in batches; wait for the last one.
const SETTLE: Duration = Duration::from_secs(1);
/// The first backoff after failed discovery at startup, when the API server is about to be ready.
const RETRY_AT_STARTUP: Duration = Duration::from_millis(100);
/// The longest backoff after failed discovery.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The label of the APIServices that stand for built-in groups and CRDs.
const AUTO_MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Starts and stops watches as resources come and go.
pub(super) async fn follow_discovery(collector: Arc<Collector>, context: Context) {
    let mut watched: BTreeMap<Resource, ServedResource> = BTreeMap::new();
    let mut backoff = Backoff::new(RETRY_AT_STARTUP, RETRY_MAX);
    loop {
        let round = collector.barrier.begin();
        let pause = match discover(collector.executor.client()).await {
            Ok(found) => {
                backoff = Backoff::new(SETTLE, RETRY_MAX);
                let started = update_watches(&collector, &context, &found, &mut watched);
                collector.barrier.complete(round, started, context.config.gc_sync_timeout).await;
                let is_watchable = found.failures.is_empty() && collector.extension_apis.lock().is_empty();
                if is_watchable { REDISCOVER } else { REDISCOVER_PARTIAL }
            }
            Err(error) => {
                debug!(%error, "failed to discover resources for garbage collection");
                backoff.next_delay()
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = collector.barrier.requested() => tokio::time::sleep(SETTLE).await,
        }
    }
}

/// Returns the informers that were started. What is known of a group version whose discovery failed is kept.
fn update_watches(
    collector: &Arc<Collector>,
    context: &Context,
    found: &DiscoveryResult,
    watched: &mut BTreeMap<Resource, ServedResource>,
) -> BTreeMap<Resource, SyncedFuture> {
    let wanted: BTreeMap<Resource, ServedResource> = found
        .resources
        .iter()
        .filter(|served| is_collected(served))
        .map(|served| (served.resource.clone(), served.clone()))
        .collect();
    {
        let mut kinds = collector.kinds.write();
        // A version that is no longer served answers 404, which would make every owner of its kind look absent.
        kinds.retain(|_, served| found.is_unknown(&served.resource));
        for served in &found.resources {
            kinds.insert((served.api_version(), served.kind.clone()), served.clone());
        }
    }
    watched.retain(|resource, served| {
        let keep = wanted.contains_key(resource) || found.is_unknown(resource);
        if !keep {
            context.informers.stop_metadata(&served.api_resource(), &Scope::default());
        }
        keep
    });
    let mut started = BTreeMap::new();
    for (resource, served) in wanted {
        watched.entry(resource.clone()).or_insert_with(|| {
            started.insert(resource, watch(collector, context, &served));
            served
        });
    }
    started
}

/// Whether the collector looks after a resource. Events own nothing and are owned by nothing.
pub(super) fn is_collected(served: &ServedResource) -> bool {
    served.can("delete") && served.can("list") && served.can("watch") && !is_event(&served.resource)
}

fn is_event(resource: &Resource) -> bool {
    resource.plural == "events" && matches!(resource.group.as_str(), "" | "events.k8s.io")
}

/// Reuses the informers of kinds that other loops cache in full; for all others, only metadata is cached.
fn watch(collector: &Arc<Collector>, context: &Context, served: &ServedResource) -> SyncedFuture {
    use isopod_api::view::{apps, batch, coordination, core, discovery, policy, rbac};
    macro_rules! typed {
        ($($kind:ty),* $(,)?) => {$(
            if served.resource == Resource::of::<$kind>() {
                return feed(collector, &context.informers.get::<$kind>(), served);
            }
        )*};
    }
    typed!(
        core::Pod,
        core::Service,
        core::Endpoints,
        core::Node,
        core::Namespace,
        core::ServiceAccount,
        core::ReplicationController,
        core::PersistentVolumeClaim,
        core::ResourceQuota,
        rbac::ClusterRole,
        apps::ReplicaSet,
        apps::Deployment,
        apps::DaemonSet,
        apps::StatefulSet,
        apps::ControllerRevision,
        batch::Job,
        batch::CronJob,
        coordination::Lease,
        discovery::EndpointSlice,
        policy::PodDisruptionBudget,
    );
    let informer = context.informers.metadata(&served.api_resource(), Scope::default());
    if matches!(served.resource.plural.as_str(), "customresourcedefinitions" | "apiservices") {
        let weak = Arc::downgrade(collector);
        let is_api_service = served.resource.plural == "apiservices";
        informer.on_change(move |change| {
            let Some(collector) = weak.upgrade() else { return };
            let meta = change.object().metadata();
            if is_api_service && !meta.labels().contains_key(AUTO_MANAGED) {
                match change {
                    Change::Deleted(_) => collector.extension_apis.lock().remove(meta.uid()),
                    _ => collector.extension_apis.lock().insert(meta.uid().to_owned()),
                };
            }
            collector.barrier.request();
        });
    }
    feed(collector, &informer, served)
}

fn feed<K: ApiObject + View>(
    collector: &Arc<Collector>,
    informer: &Informer<K>,
    served: &ServedResource,
) -> SyncedFuture {
    let (weak, api_version, kind) = (Arc::downgrade(collector), served.api_version(), served.kind.clone());
    let resource = served.resource.clone();
    informer.on_change(move |change| {
        let Some(collector) = weak.upgrade() else { return };
        let meta = change.object().json().metadata();
        let seen = ObservedObject { api_version: &api_version, kind: &kind, meta };
        let deleted = |meta: &ObjectMeta| {
            collector.deletions.notify(&resource, meta.namespace());
            collector.deleted(ObservedObject { meta, ..seen }.id());
        };
        match change {
            Change::Deleted(_) => return deleted(meta),
            Change::Updated { old, .. } if same(old.json().metadata(), meta) => return,
            // A new list shows a deletion and a creation under the same name as one update.
            Change::Updated { old, .. } if old.uid() != meta.uid() => deleted(old.json().metadata()),
            _ => {}
        }
        let wants = collector.graph.lock().observe(&seen);
        collector.enqueue(wants);
    });
    let informer = informer.clone();
    Box::pin(async move { informer.wait_synced().await })
}

/// Whether a change gives the collector no work. Any change of an object that is being deleted may, since a new list
/// hides that a finalizer was removed and added again.
fn same(old: &ObjectMeta, new: &ObjectMeta) -> bool {
    old.owner_references() == new.owner_references()
        && old.finalizers() == new.finalizers()
        && old.deletion_timestamp() == new.deletion_timestamp()
        && (!new.is_deleting() || old.resource_version() == new.resource_version())
        && old.uid() == new.uid()
}
