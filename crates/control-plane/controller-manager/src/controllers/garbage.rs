//! The garbage collector: informers for all deletable resources feed the graph, and workers check and delete objects.
//!
//! Deletions are based on live reads of the object and its owners. Only an owner's set of dependents comes from the
//! graph, which is why workers wait at the [`Barrier`], and why an orphan deletion also waits for a [`Census`].
//!
//! Unlike upstream, an owner whose reference names an API version that is not served is looked up in a served version,
//! so that its dependents are not stuck.

mod barrier;
mod census;
mod watches;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use isopod_api::view::meta::OwnerReference;
use isopod_client::WorkQueue;
use isopod_controller_manager_core::garbage::{
    FOREGROUND, Graph, Id, LiveObject, OrphaningOwners, OwnerState, WorkItems, break_circle, decide, orphan,
    regardless_of_version, unblock,
};
use isopod_controller_manager_core::plan::{Action, ApiError, Event, Plan, Step, Target};
use parking_lot::{Mutex, RwLock};
use tokio::sync::mpsc;
use tracing::{debug, warn};

use crate::context::{Context, Deletions};
use crate::control_loop::Running;
use crate::discovery::ServedResource;
use crate::executor::{Executor, Unobserved};
use crate::request;
use barrier::Barrier;
use census::{Census, Dependent};
use watches::follow_discovery;

const NAME: &str = "generic-garbage-collector";
/// The size of the cache of absent owners.
const ABSENT_MAX: usize = 500;
/// Warnings that wait to be recorded; as in the event recorder, more are dropped.
const WARNINGS_MAX: usize = 1000;
/// The most dependents of one owner that are orphaned concurrently.
const ORPHANS_IN_FLIGHT: usize = 64;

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
    graph: Arc<Mutex<Graph>>,
    delete: WorkQueue<String>,
    orphan: WorkQueue<String>,
    absent: Mutex<AbsentOwnerCache>,
    orphaning: Mutex<OrphaningOwners>,
    /// (apiVersion, kind) → resource.
    kinds: RwLock<HashMap<(String, String), ServedResource>>,
    executor: Executor,
    barrier: Barrier,
    census: Census,
    deletions: Deletions,
    /// The UIDs of the APIServices of extension API servers, whose resources can change without notice.
    extension_apis: Mutex<BTreeSet<String>>,
    /// Warnings for the recorder, which informers' handlers must not wait for.
    warnings: mpsc::Sender<Event>,
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let context = context.clone();
    Some(Box::pin(async move {
        let (warnings, mut warned) = mpsc::channel(WARNINGS_MAX);
        let client = context.client(NAME);
        let collector = Arc::new(Collector {
            graph: context.config.owner_graph.renew(),
            delete: WorkQueue::new("garbage_collector_attempt_to_delete"),
            orphan: WorkQueue::new("garbage_collector_attempt_to_orphan"),
            absent: Mutex::default(),
            orphaning: Mutex::default(),
            kinds: RwLock::default(),
            executor: Executor::new(client.clone(), NAME),
            barrier: Barrier::new(),
            census: Census::new(client, context.config.gc_sync_timeout),
            deletions: context.deletions.clone(),
            extension_apis: Mutex::default(),
            warnings,
        });
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(follow_discovery(collector.clone(), context.clone()));
        let recorder = collector.clone();
        tasks.spawn(async move {
            while let Some(event) = warned.recv().await {
                recorder
                    .executor
                    .run(Plan { steps: vec![Step::Note(event)], ..Plan::nothing() }, &Unobserved)
                    .await;
            }
        });
        for _ in 0..context.config.concurrent_gc_syncs {
            tasks.spawn(collector.clone().delete_worker());
            tasks.spawn(collector.clone().orphan_worker());
            tasks.spawn(collector.clone().census_worker());
        }
        context.shutdown.cancelled().await;
        collector.delete.shut_down();
        collector.orphan.shut_down();
        collector.census.shut_down();
        tasks.shutdown().await;
    }))
}

impl Collector {
    fn enqueue(&self, wants: WorkItems) {
        for event in wants.events() {
            let _ = self.warnings.try_send(event);
        }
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

    async fn census_worker(self: Arc<Self>) {
        self.census.work(&self.orphan).await;
    }

    fn settle(&self, queue: &WorkQueue<String>, uid: &String, result: Result<(), Retry>) {
        match result {
            // A reference that can never be resolved is checked again only when it changes.
            Ok(()) | Err(Retry::NamespacedOwner { .. }) => queue.forget(uid),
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
            // Any other version of the same kind works too and, as upstream, so does the kind in lower case.
            None => {
                let group = id.api_version.split_once('/').map_or("", |(group, _)| group);
                let is_kind = |kind: &str| kind == id.kind || kind.to_lowercase() == id.kind;
                let kinds = self.kinds.read();
                let found = kinds.values().find(|s| s.resource.group == group && is_kind(&s.kind)).cloned();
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
        self.read_at(self.target(id)?, &id.uid).await
    }

    async fn read_at(&self, target: Target, uid: &str) -> Result<Option<LiveObject>, Retry> {
        match request::metadata(self.executor.client(), &target).await {
            Ok(meta) if meta.uid() == uid => Ok(Some(LiveObject { target, meta })),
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

    /// Runs a deletion or a removal of owner references, and repeats it if an unrelated update made it fail.
    async fn run_on(&self, object: &LiveObject, action: Action) -> Result<(), Retry> {
        let Err(failure) = self.run(action.clone()).await else { return Ok(()) };
        match request::metadata(self.executor.client(), &object.target).await {
            Ok(now) if now.uid() != object.meta.uid() => Ok(()),
            Ok(now) => self.run(regardless_of_version(&action, &object.meta, &now).ok_or(failure)?).await,
            Err(_) => Err(failure),
        }
    }

    async fn attempt_delete(&self, uid: &str) -> Result<(), Retry> {
        let known = {
            let graph = self.graph.lock();
            graph
                .needs_look(uid)
                .then(|| graph.id(uid))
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
        for owner in latest.meta.owner_references() {
            let live = self.owner_state(owner, &id.namespace).await?;
            owners.push(self.orphaning.lock().state(owner.uid(), live, &latest.meta));
        }
        let dependents = self.graph.lock().dependents(uid);
        let circle = owners.contains(&OwnerState::Waiting)
            && !owners.contains(&OwnerState::Solid)
            && dependents.iter().any(|dependent| self.graph.lock().deletes_dependents(&dependent.uid));
        if circle && let Some(action) = break_circle(&latest) {
            self.run(action).await?;
            return Err(Retry::OwnerCycle);
        }
        if let Some(action) = decide(&latest, &owners, dependents.len()) {
            self.run_on(&latest, action).await?;
        }
        if is_virtual {
            // No informer has reported it, so none may report its deletion. Retry, or its dependents would stay forever.
            return Err(Retry::NotObserved);
        }
        Ok(())
    }

    /// Removes an owner's foreground finalizer once no dependent blocks it.
    async fn finish_foreground(&self, uid: &str, latest: &LiveObject) -> Result<(), Retry> {
        if self.graph.lock().blocking(uid).is_empty() {
            self.barrier.current().await;
        }
        let mut blocking = self.graph.lock().blocking(uid);
        if blocking.is_empty() {
            return match unblock(latest) {
                Some(action) => self.run(action).await,
                None => Ok(()),
            };
        }
        // This runs whenever a dependent is gone, so those that are already being deleted are not queued again.
        let graph = self.graph.lock();
        blocking.retain(|dependent| graph.needs_look(dependent) && !graph.deletes_dependents(dependent));
        drop(graph);
        blocking.into_iter().for_each(|dependent| self.delete.add(dependent));
        Ok(())
    }

    async fn owner_state(&self, owner: &OwnerReference, namespace: &str) -> Result<OwnerState, Retry> {
        let id = Id {
            api_version: owner.api_version().to_owned(),
            kind: owner.kind().to_owned(),
            namespace: namespace.to_owned(),
            name: owner.name().to_owned(),
            uid: owner.uid().to_owned(),
        };
        if self.absent.lock().known.contains(&id) {
            return Ok(OwnerState::Absent);
        }
        let Some(latest) = self.read(&id).await? else {
            self.absent.lock().insert(id);
            return Ok(OwnerState::Absent);
        };
        let waiting = latest.meta.is_deleting() && latest.meta.finalizers().contains(FOREGROUND);
        Ok(if waiting { OwnerState::Waiting } else { OwnerState::Solid })
    }

    async fn attempt_orphan(&self, uid: &str) -> Result<(), Retry> {
        let id = self.graph.lock().id(uid);
        if let Some(id) = id {
            let Some(listed) = self.census.dependents(&id) else { return Ok(()) };
            // After the census, so that both wait for a resource that cannot be listed at the same time.
            self.barrier.current().await;
            self.release(&id, listed).await?;
        }
        self.census.forget(uid);
        Ok(())
    }

    /// Orphans the `listed` dependents and those in the graph, and then removes the owner's finalizer.
    async fn release(&self, id: &Id, mut listed: Vec<Dependent>) -> Result<(), Retry> {
        let uid = id.uid.as_str();
        let Some(owner) = self.read(id).await? else { return Ok(()) };
        self.orphaning.lock().remember(&owner.meta);
        // Dependents can enter the graph while others are being patched.
        let mut done = BTreeSet::new();
        loop {
            let cached = self.graph.lock().dependents(uid);
            let mut dependents: Vec<_> =
                std::mem::take(&mut listed).into_iter().map(|one| (one.uid, Ok(one.target))).collect();
            dependents.extend(cached.iter().map(|one| (one.uid.clone(), self.target(one))));
            dependents.retain(|(uid, _)| done.insert(uid.clone()));
            if dependents.is_empty() {
                let Some(release) = orphan(&owner, &[]).1 else { return Ok(()) };
                return self.run(release).await;
            }
            let cuts: Vec<_> =
                dependents.into_iter().map(|(uid, target)| self.cut(&owner, uid, target).boxed()).collect();
            let results: Vec<_> = stream::iter(cuts).buffer_unordered(ORPHANS_IN_FLIGHT).collect().await;
            if let Some(error) = results.into_iter().find_map(Result::err) {
                warn!(uid, %error, "failed to orphan dependents");
                return Err(error);
            }
        }
    }

    /// Removes one dependent's reference to `owner`.
    async fn cut(&self, owner: &LiveObject, uid: String, target: Result<Target, Retry>) -> Result<(), Retry> {
        let Some(latest) = self.read_at(target?, &uid).await? else { return Ok(()) };
        let Some(action) = orphan(owner, std::slice::from_ref(&latest)).0.pop() else { return Ok(()) };
        self.run_on(&latest, action).await
    }
}
