//! A control loop: informers fill a queue of keys, workers reconcile them, the executor applies the plans.

mod overruled;
mod owners;
mod relists;
mod shares;
mod worker;

use std::collections::HashSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_backoff::Exponential;
use isopod_client::{Change, Client, Expectations, Informer, ObjectKey, WorkQueue};
use isopod_controller_manager_core::plan::{ApiError, Plan, Resource, Write};
use parking_lot::Mutex;
use tracing::debug;

use crate::context::Context;
use crate::executor::{Executor, SyncResult};
use crate::own_writes::OwnWrites;
use crate::pacing::Pacing;
pub(crate) use owners::owner_key;
use owners::{Creators, Deleters, observe, observe_deletion};
use relists::Relists;
use shares::WorkerShares;
pub(crate) use worker::Progress;
use worker::{OnWrite, Work, Worker};

type Wait = Pin<Box<dyn Future<Output = ()> + Send>>;
/// A loop that runs until shutdown.
pub(crate) type Running = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A control loop under construction.
pub(crate) struct ControlLoop {
    name: &'static str,
    account: &'static str,
    component: &'static str,
    pub(crate) queue: WorkQueue<ObjectKey>,
    expectations: Arc<Expectations<ObjectKey>>,
    creators: Arc<Creators>,
    deleters: Arc<Deleters>,
    owned: HashSet<Resource>,
    synced: Vec<Wait>,
    /// Informers refer to these weakly, because they outlive a loop that loses the leader election.
    handlers: Vec<Arc<dyn Send + Sync>>,
    context: Context,
    workers: usize,
    shares: Option<WorkerShares>,
    on_write: Option<OnWrite>,
    own_writes: OwnWrites,
    relists: Relists,
    retry: Option<Exponential>,
}

impl ControlLoop {
    /// `queue` is upstream's name of the work queue, which appears in metrics. `account` is the service account in
    /// kube-system, and the default source of events.
    pub(crate) fn new(context: &Context, queue: &'static str, account: &'static str) -> Self {
        Self {
            name: queue,
            account,
            component: account,
            queue: WorkQueue::new(queue),
            expectations: Arc::default(),
            creators: Arc::default(),
            deleters: Arc::default(),
            owned: HashSet::new(),
            synced: Vec::new(),
            handlers: Vec::new(),
            workers: context.config.concurrent_syncs,
            shares: None,
            context: context.clone(),
            on_write: None,
            own_writes: OwnWrites::default(),
            relists: Relists::default(),
            retry: None,
        }
    }

    /// The source of events, where upstream's is not named like the account.
    pub(crate) fn component(&mut self, component: &'static str) {
        self.component = component;
    }

    pub(crate) fn workers(&mut self, workers: usize) {
        self.workers = workers;
    }

    /// Doubles the workers, and gives each namespace half of those that the others do not hold. For long passes.
    pub(crate) fn share_workers(
        &mut self,
        namespace_of: impl Fn(&ObjectKey) -> String + Send + Sync + 'static,
    ) {
        self.workers *= 2;
        self.shares = Some(WorkerShares::new(self.workers, Box::new(namespace_of)));
    }

    /// Replaces the work queue's back-off after a failed pass.
    pub(crate) fn retry(&mut self, backoff: Exponential) {
        self.retry = Some(backoff);
    }

    /// Sets a hook with which the controller tracks its own writes.
    pub(crate) fn on_write(&mut self, hook: impl Fn(&Write, Progress) + Send + Sync + 'static) {
        self.on_write = Some(Box::new(hook));
    }

    /// Delays the loop until this informer has synced.
    pub(crate) fn needs<K: Send + Sync + 'static>(&mut self, informer: &Informer<K>) {
        let informer = informer.clone();
        self.synced.push(Box::pin(async move { informer.wait_synced().await }));
    }

    /// The work queue, for triggers other than informers.
    pub(crate) fn queue(&self) -> WorkQueue<ObjectKey> {
        self.queue.clone()
    }

    /// For a loop whose passes can read many objects.
    pub(crate) fn pacing(&self) -> Pacing {
        Pacing(self.queue())
    }

    /// Calls `react` for every change.
    pub(crate) fn on<K: ApiObject>(
        &mut self,
        informer: &Informer<K>,
        react: impl Fn(&WorkQueue<ObjectKey>, &Change<K>) + Send + Sync + 'static,
    ) {
        self.needs(informer);
        self.follow(informer, react);
    }

    /// Like [`Self::on`], without delaying the loop until the informer has synced.
    pub(crate) fn follow<K: ApiObject>(
        &mut self,
        informer: &Informer<K>,
        react: impl Fn(&WorkQueue<ObjectKey>, &Change<K>) + Send + Sync + 'static,
    ) {
        let queue = self.queue.clone();
        let handler = Arc::new(move |change: &Change<K>| react(&queue, change));
        let weak = Arc::downgrade(&handler);
        self.handlers.push(handler);
        informer.on_change(move |change| weak.upgrade().into_iter().for_each(|handler| handler(change)));
    }

    /// Reconciles the objects of this kind.
    pub(crate) fn of<K: BuiltInKind>(&mut self, informer: &Informer<K>) {
        self.of_delaying(informer, |_, _| Duration::ZERO);
    }

    /// Like [`Self::of`]; `delay` says how long to wait after an update, given the old and the new object.
    pub(crate) fn of_delaying<K: BuiltInKind>(
        &mut self,
        informer: &Informer<K>,
        delay: impl Fn(&K, &K) -> Duration + Send + Sync + 'static,
    ) {
        let expectations = self.expectations.clone();
        self.on(informer, move |queue, change| {
            let key = change.key();
            match change {
                Change::Added(_) => queue.add(key),
                Change::Updated { old, new } => queue.add_after(key, delay(old, new)),
                Change::Deleted(_) => {
                    expectations.forget(&key);
                    queue.add(key);
                }
            }
        });
    }

    /// Reconciles the objects of this kind, which count as settled only once the cache reflects this loop's writes to
    /// them. For controllers that record their progress in an object's status.
    pub(crate) fn of_remembering<K: BuiltInKind>(&mut self, informer: &Informer<K>) {
        self.of(informer);
        self.remembers(informer);
    }

    /// A key counts as settled only once this cache reflects the updates and patches of the key's earlier passes. A
    /// change of a written object must queue the key.
    pub(crate) fn remembers<K: BuiltInKind>(&mut self, informer: &Informer<K>) {
        let store = informer.store();
        let version = move |key: &ObjectKey| Some(store.get(key)?.resource_version().to_owned());
        self.own_writes.track(Resource::of::<K>(), version);
        self.relists.track(Resource::of::<K>(), informer.position());
    }

    /// Reconciles the owner (of kind `O`) of objects of this kind. The owner counts as settled once the cache reflects
    /// this loop's creations and deletions of owned objects.
    pub(crate) fn owns<O, K>(
        &mut self,
        informer: &Informer<K>,
        orphan: impl Fn(&WorkQueue<ObjectKey>, &K) + Send + Sync + 'static,
    ) where
        O: BuiltInKind,
        K: BuiltInKind,
    {
        self.relists.track(Resource::of::<K>(), informer.position());
        self.owned.insert(Resource::of::<K>());
        let (expectations, creators) = (self.expectations.clone(), self.creators.clone());
        let deleters = self.deleters.clone();
        self.on(informer, move |queue, change| {
            let object = change.object();
            observe::<O, K>(&expectations, &creators, change);
            if let Some(deleter) = observe_deletion(&expectations, &deleters, change) {
                queue.add(deleter);
            }
            if let Change::Updated { old, new } = change {
                let (was, is) = (owner_key::<O, K>(old), owner_key::<O, K>(new));
                if was != is
                    && let Some(was) = was
                {
                    queue.add(was);
                }
            }
            let Some(key) = owner_key::<O, K>(object) else {
                // A deletion counts too: an owner whose adoption came too late waits for an event.
                if object.controller().is_none() {
                    orphan(queue, object);
                }
                return;
            };
            queue.add(key);
        });
    }

    /// Builds the loop of a controller that must read from the API server while it reconciles.
    pub(crate) fn run_async(
        self,
        work: impl Fn(ObjectKey, Arc<Executor>) -> BoxFuture<'static, SyncResult> + Send + Sync + 'static,
    ) -> Running {
        self.start(Work::Async(Box::new(work)))
    }

    /// Builds the loop. `reconcile` turns a key into a plan; its second argument says whether the cache reflects the
    /// loop's own writes for the key.
    pub(crate) fn run(self, reconcile: impl Fn(&ObjectKey, bool) -> Plan + Send + Sync + 'static) -> Running {
        self.start(Work::Pure(Box::new(reconcile)))
    }

    /// Like [`Self::run`], for a controller that must confirm with the API server what its cache says. A failed read
    /// is retried like a failed write.
    pub(crate) fn run_with_reads<F>(
        self,
        reconcile: impl Fn(ObjectKey, bool, Client) -> F + Send + Sync + 'static,
    ) -> Running
    where
        F: Future<Output = Result<Plan, ApiError>> + Send + 'static,
    {
        self.start(Work::Reading(Box::new(move |key, settled, client| {
            reconcile(key, settled, client).boxed()
        })))
    }

    fn start(self, work: Work) -> Running {
        let executor = Arc::new(Executor::new(self.context.client(self.account), self.component));
        let worker = Arc::new(Worker {
            name: self.name,
            queue: self.queue,
            shares: self.shares,
            expectations: self.expectations,
            creators: self.creators,
            deleters: self.deleters,
            owned: self.owned,
            on_write: self.on_write,
            own_writes: self.own_writes,
            relists: self.relists,
            retry: self.retry,
            failures: Mutex::default(),
            unsettled: Mutex::default(),
            overruled: overruled::Overruled::default(),
            executor,
            work,
        });
        let (shutdown, workers) = (self.context.shutdown.clone(), self.workers);
        Box::pin(async move {
            let _handlers = self.handlers;
            let ready = futures::future::join_all(self.synced);
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = ready => {}
            }
            debug!(controller = worker.name, "caches synced");
            let mut tasks = tokio::task::JoinSet::new();
            tasks.spawn(worker.clone().follow_lists());
            for _ in 0..workers {
                tasks.spawn(worker.clone().run());
            }
            shutdown.cancelled().await;
            worker.queue.shut_down();
            tasks.shutdown().await;
        })
    }
}
