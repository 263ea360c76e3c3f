//! The garbage collector: informers for all deletable resources feed the graph, and workers check and delete objects.
//!
//! Deletions are based on live reads of the object and its owners. Only an owner's set of dependents comes from the
//! graph, which is why workers wait at the [`Barrier`].

mod barrier;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use isopod_backoff::Backoff;
use isopod_client::{Change, Informer, Scope, WorkQueue};
use isopod_controller_manager_core::garbage::{
    Graph, Id, LiveObject, ObservedObject, OwnerState, WorkItems, break_circle, decide, orphan, unblock,
};
use isopod_controller_manager_core::plan::{Action, ApiError, Plan, Resource, Step, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::core::ApiResource;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tracing::{debug, warn};

use crate::context::{Context, Deletions};
use crate::control_loop::Running;
use crate::discovery::{DiscoveryResult, ServedResource, discover};
use crate::executor::{Executor, Unobserved};
use crate::request;
use barrier::{Barrier, SyncedFuture};

const NAME: &str = "generic-garbage-collector";
/// How often discovery is repeated even if no CRD changed.
const REDISCOVER: Duration = Duration::from_secs(300);
/// How often discovery is repeated while a group version is unavailable; upstream's period.
const REDISCOVER_PARTIAL: Duration = Duration::from_secs(30);
/// CRDs are often created in batches; wait for the last one.
const SETTLE: Duration = Duration::from_secs(1);
/// The first backoff after failed discovery at startup, when the API server is about to be ready.
const RETRY_AT_STARTUP: Duration = Duration::from_millis(100);
/// The longest backoff after failed discovery.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The size of the cache of absent owners.
const ABSENT_MAX: usize = 500;

/// Keyed by the whole reference, since one with the right UID and a wrong name proves nothing about the real owner.
#[derive(Default)]
struct AbsentOwnerCache {
    order: VecDeque<Id>,
    known: BTreeSet<Id>,
}

impl AbsentOwnerCache {
    fn insert(&mut self, key: Id) {
        if self.known.insert(key.clone()) {
            self.order.push_back(key);
            if self.order.len() > ABSENT_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.known.remove(&oldest);
            }
        }
    }
}

/// Why an object is requeued.
#[derive(Debug, thiserror::Error)]
enum Retry {
    #[error("no matches for kind {kind:?} in version {api_version:?}")]
    UnknownKind { kind: String, api_version: String },
    #[error("cluster-scoped dependent of namespaced {kind} {name}")]
    NamespacedOwner { kind: String, name: String },
    #[error("failed to get object: {0}")]
    Read(ApiError),
    #[error("failed to write object: {0}")]
    Write(String),
    #[error("broke a cycle of owner references")]
    OwnerCycle,
    #[error("not observed by an informer yet")]
    NotObserved,
}

struct Collector {
    graph: Mutex<Graph>,
    delete: WorkQueue<String>,
    orphan: WorkQueue<String>,
    absent: Mutex<AbsentOwnerCache>,
    /// (apiVersion, kind) → resource.
    kinds: RwLock<HashMap<(String, String), ServedResource>>,
    executor: Executor,
    barrier: Barrier,
    deletions: Deletions,
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let context = context.clone();
    Some(Box::pin(async move {
        let collector = Arc::new(Collector {
            graph: Mutex::default(),
            delete: WorkQueue::new("garbage_collector_attempt_to_delete"),
            orphan: WorkQueue::new("garbage_collector_attempt_to_orphan"),
            absent: Mutex::default(),
            kinds: RwLock::default(),
            executor: Executor::new(context.client(NAME), NAME),
            barrier: Barrier::new(),
            deletions: context.deletions.clone(),
        });
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(follow_discovery(collector.clone(), context.clone()));
        for _ in 0..context.config.concurrent_gc_syncs {
            tasks.spawn(collector.clone().delete_worker());
            tasks.spawn(collector.clone().orphan_worker());
        }
        context.shutdown.cancelled().await;
        collector.delete.shut_down();
        collector.orphan.shut_down();
        tasks.shutdown().await;
    }))
}

/// Starts and stops watches as resources come and go.
async fn follow_discovery(collector: Arc<Collector>, context: Context) {
    let mut watched: BTreeMap<Resource, ServedResource> = BTreeMap::new();
    let mut backoff = Backoff::new(RETRY_AT_STARTUP, RETRY_MAX);
    loop {
        let round = collector.barrier.begin();
        let pause = match discover(collector.executor.client()).await {
            Ok(found) => {
                backoff = Backoff::new(SETTLE, RETRY_MAX);
                let started = update_watches(&collector, &context, &found, &mut watched);
                collector.barrier.complete(round, started, context.config.gc_sync_timeout).await;
                if found.failures.is_empty() { REDISCOVER } else { REDISCOVER_PARTIAL }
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
        .filter(|served| served.can("delete") && served.can("list") && served.can("watch"))
        // Events own nothing and are owned by nothing.
        .filter(|served| !is_event(&served.resource))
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
            context.informers.stop_metadata(&api_resource(served), &Scope::default());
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

fn is_event(resource: &Resource) -> bool {
    resource.plural == "events" && matches!(resource.group.as_str(), "" | "events.k8s.io")
}

fn api_resource(served: &ServedResource) -> ApiResource {
    ApiResource {
        group: served.resource.group.clone(),
        version: served.resource.version.clone(),
        api_version: served.api_version(),
        kind: served.kind.clone(),
        plural: served.resource.plural.clone(),
    }
}

/// Reuses the informers of kinds that other loops cache in full; for all others, only metadata is cached.
fn watch(collector: &Arc<Collector>, context: &Context, served: &ServedResource) -> SyncedFuture {
    use k8s_openapi::api::{apps::v1 as apps, batch::v1 as batch, coordination::v1 as coordination};
    use k8s_openapi::api::{
        core::v1 as core, discovery::v1 as discovery, policy::v1 as policy, rbac::v1 as rbac,
    };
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
    let informer = context.informers.metadata(&api_resource(served), Scope::default());
    if matches!(served.resource.plural.as_str(), "customresourcedefinitions" | "apiservices") {
        let weak = Arc::downgrade(collector);
        informer.on_change(move |_| {
            if let Some(collector) = weak.upgrade() {
                collector.barrier.request();
            }
        });
    }
    feed(collector, &informer, served)
}

fn feed<K>(collector: &Arc<Collector>, informer: &Informer<K>, served: &ServedResource) -> SyncedFuture
where
    K: kube::Resource + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (weak, api_version, kind) = (Arc::downgrade(collector), served.api_version(), served.kind.clone());
    let resource = served.resource.clone();
    informer.on_change(move |change| {
        let Some(collector) = weak.upgrade() else { return };
        let meta = change.object().meta();
        let seen = ObservedObject { api_version: &api_version, kind: &kind, meta };
        let deleted = |meta: &ObjectMeta| {
            collector.deletions.tell(&resource, meta.namespace.as_deref().unwrap_or_default());
            collector.deleted(ObservedObject { meta, ..seen }.id());
        };
        match change {
            Change::Deleted(_) => return deleted(meta),
            Change::Updated { old, .. } if same(old.meta(), meta) => return,
            // A new list shows a deletion and a creation under the same name as one update.
            Change::Updated { old, .. } if old.meta().uid != meta.uid => deleted(old.meta()),
            _ => {}
        }
        let wants = collector.graph.lock().observe(&seen);
        collector.enqueue(wants);
    });
    let informer = informer.clone();
    Box::pin(async move { informer.wait_synced().await })
}

/// Whether a change does not affect the graph.
fn same(old: &ObjectMeta, new: &ObjectMeta) -> bool {
    old.owner_references == new.owner_references
        && old.finalizers == new.finalizers
        && old.deletion_timestamp == new.deletion_timestamp
        && old.uid == new.uid
}

impl Collector {
    fn enqueue(&self, wants: WorkItems) {
        wants.delete.into_iter().for_each(|uid| self.delete.add(uid));
        wants.orphan.into_iter().for_each(|uid| self.orphan.add(uid));
    }

    fn deleted(&self, id: Id) {
        let wants = self.graph.lock().remove(&id.uid);
        if !wants.delete.is_empty() {
            self.absent.lock().insert(id);
        }
        self.enqueue(wants);
    }

    async fn delete_worker(self: Arc<Self>) {
        self.barrier.initial_sync().await;
        while let Some(uid) = self.delete.get().await {
            self.settle(&self.delete, &uid, self.attempt_delete(&uid).await);
        }
    }

    async fn orphan_worker(self: Arc<Self>) {
        while let Some(uid) = self.orphan.get().await {
            self.settle(&self.orphan, &uid, self.attempt_orphan(&uid).await);
        }
    }

    fn settle(&self, queue: &WorkQueue<String>, uid: &String, result: Result<(), Retry>) {
        match result {
            Ok(()) => queue.forget(uid),
            Err(error) => {
                debug!(uid, %error, "failed to garbage collect object, retrying");
                queue.add_rate_limited(uid.clone());
            }
        }
        queue.done(uid);
    }

    /// The API location of an object; an error if its kind is not currently served.
    fn target(&self, id: &Id) -> Result<Target, Retry> {
        let kinds = self.kinds.read();
        let served = kinds.get(&(id.api_version.clone(), id.kind.clone())).cloned();
        drop(kinds);
        let served = match served {
            Some(served) => served,
            // Any other version of the same kind works too.
            None => {
                let group = id.api_version.split_once('/').map_or("", |(group, _)| group);
                let kinds = self.kinds.read();
                let found = kinds.values().find(|s| s.resource.group == group && s.kind == id.kind).cloned();
                drop(kinds);
                found.ok_or_else(|| Retry::UnknownKind {
                    kind: id.kind.clone(),
                    api_version: id.api_version.clone(),
                })?
            }
        };
        if served.namespaced && id.namespace.is_empty() {
            return Err(Retry::NamespacedOwner { kind: id.kind.clone(), name: id.name.clone() });
        }
        Ok(Target {
            namespace: served.namespaced.then(|| id.namespace.clone()),
            resource: served.resource,
            name: id.name.clone(),
        })
    }

    async fn read(&self, id: &Id) -> Result<Option<LiveObject>, Retry> {
        let target = self.target(id)?;
        match request::metadata(self.executor.client(), &target).await {
            Ok(meta) if meta.uid.as_deref() == Some(id.uid.as_str()) => Ok(Some(LiveObject { target, meta })),
            Ok(_) => Ok(None),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(Retry::Read(error)),
        }
    }

    async fn run(&self, action: Action) -> Result<(), Retry> {
        let mut plan = Plan::nothing();
        plan.push(action);
        self.executor.run(plan, &Unobserved).await.failure.map(Retry::Write).map_or(Ok(()), Err)
    }

    async fn attempt_delete(&self, uid: &str) -> Result<(), Retry> {
        let known = {
            let graph = self.graph.lock();
            graph
                .needs_look(uid)
                .then(|| graph.id(uid).cloned())
                .flatten()
                .map(|id| (id, graph.is_virtual(uid), graph.deletes_dependents(uid)))
        };
        let Some((id, is_virtual, waiting)) = known else { return Ok(()) };
        let Some(latest) = self.read(&id).await? else {
            let wants = self.graph.lock().absent(&id);
            self.absent.lock().insert(id);
            self.enqueue(wants);
            return Ok(());
        };
        if waiting {
            return self.finish_foreground(uid, &latest).await;
        }
        let mut owners = Vec::new();
        for owner in latest.meta.owner_references.iter().flatten() {
            owners.push(self.owner_state(owner, &id.namespace).await?);
        }
        let dependents = self.graph.lock().dependents(uid);
        let circle = owners.contains(&OwnerState::Waiting)
            && dependents.iter().any(|dependent| self.graph.lock().deletes_dependents(&dependent.uid));
        if circle {
            self.run(break_circle(&latest)).await?;
            return Err(Retry::OwnerCycle);
        }
        if let Some(action) = decide(&latest, &owners, dependents.len()) {
            return self.run(action).await;
        }
        if is_virtual {
            // It exists, but no informer has reported it. Retry, or the virtual node would stay forever.
            return Err(Retry::NotObserved);
        }
        Ok(())
    }

    /// Removes an owner's foreground finalizer once no dependent blocks it.
    async fn finish_foreground(&self, uid: &str, latest: &LiveObject) -> Result<(), Retry> {
        if self.graph.lock().blocking(uid).is_empty() {
            self.barrier.current().await;
        }
        let blocking = self.graph.lock().blocking(uid);
        if blocking.is_empty() {
            return match unblock(latest) {
                Some(action) => self.run(action).await,
                None => Ok(()),
            };
        }
        for dependent in blocking {
            if !self.graph.lock().deletes_dependents(&dependent) {
                self.delete.add(dependent);
            }
        }
        Ok(())
    }

    async fn owner_state(&self, owner: &OwnerReference, namespace: &str) -> Result<OwnerState, Retry> {
        let id = Id {
            api_version: owner.api_version.clone(),
            kind: owner.kind.clone(),
            namespace: namespace.to_owned(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
        };
        if self.absent.lock().known.contains(&id) {
            return Ok(OwnerState::Absent);
        }
        let Some(latest) = self.read(&id).await? else {
            self.absent.lock().insert(id);
            return Ok(OwnerState::Absent);
        };
        let foreground = latest
            .meta
            .finalizers
            .iter()
            .flatten()
            .any(|finalizer| finalizer == isopod_controller_manager_core::garbage::FOREGROUND);
        let waiting = latest.meta.deletion_timestamp.is_some() && foreground;
        Ok(if waiting { OwnerState::Waiting } else { OwnerState::Solid })
    }

    async fn attempt_orphan(&self, uid: &str) -> Result<(), Retry> {
        self.barrier.current().await;
        let Some(id) = self.graph.lock().id(uid).cloned() else { return Ok(()) };
        let Some(owner) = self.read(&id).await? else { return Ok(()) };
        // Dependents can enter the graph while others are being patched.
        let mut done = BTreeSet::new();
        loop {
            let mut dependents = self.graph.lock().dependents(uid);
            dependents.retain(|dependent| done.insert(dependent.uid.clone()));
            let mut latest = Vec::new();
            for dependent in &dependents {
                latest.extend(self.read(dependent).await?);
            }
            let (cut, release) = orphan(&owner, &latest);
            let mut plan = Plan::nothing();
            if dependents.is_empty() {
                plan.steps.extend(release.map(Step::One));
            } else {
                plan.steps.push(Step::All(cut));
            }
            if let Some(failure) = self.executor.run(plan, &Unobserved).await.failure {
                warn!(uid, failure, "failed to orphan dependents");
                return Err(Retry::Write(failure));
            }
            if dependents.is_empty() {
                return Ok(());
            }
        }
    }
}
