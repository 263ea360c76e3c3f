//! A control loop: informers fill a queue of keys, workers reconcile them, the executor applies the plans.

mod shares;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::object::split_api_version;
use isopod_backoff::Exponential;
use isopod_client::{Change, Expectations, Informer, ObjectKey, WorkQueue};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::{ApiError, Object, Plan, Resource, Write};
use parking_lot::Mutex;
use tracing::{debug, error};

use crate::context::Context;
use crate::executor::{Executor, Observer, SyncResult};
use crate::metrics;
use crate::own_writes::{self, OwnWrites};
use crate::pacing::Pacing;
use shares::WorkerShares;

/// When a key that waits for its cache is reconciled anyway: just after the wait has timed out.
const UNSETTLED_RECHECK: Duration = own_writes::TIMEOUT.saturating_add(Duration::from_secs(1));

/// How often it is reconciled after that, while it waits for a later write.
const OVERDUE_RECHECK: Duration = Duration::from_secs(30);

type Wait = Pin<Box<dyn Future<Output = ()> + Send>>;
/// A loop that runs until shutdown.
pub(crate) type Running = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The UID of the owner for which each key awaits creations, since an owner's name can be used again.
type Creators = Mutex<HashMap<ObjectKey, String>>;

/// A control loop under construction.
pub(crate) struct ControlLoop {
    name: &'static str,
    account: &'static str,
    component: &'static str,
    pub(crate) queue: WorkQueue<ObjectKey>,
    expectations: Arc<Expectations<ObjectKey>>,
    creators: Arc<Creators>,
    owned: HashSet<Resource>,
    synced: Vec<Wait>,
    /// Informers refer to these weakly, because they outlive a loop that loses the leader election.
    handlers: Vec<Arc<dyn Send + Sync>>,
    context: Context,
    workers: usize,
    shares: Option<WorkerShares>,
    on_write: Option<OnWrite>,
    own_writes: OwnWrites,
    retry: Option<Exponential>,
}

/// Called before each write is sent (`true`), and when it failed (`false`).
type OnWrite = Box<dyn Fn(&Write, bool) + Send + Sync>;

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
            owned: HashSet::new(),
            synced: Vec::new(),
            handlers: Vec::new(),
            workers: context.config.concurrent_syncs,
            shares: None,
            context: context.clone(),
            on_write: None,
            own_writes: OwnWrites::default(),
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
    pub(crate) fn on_write(&mut self, hook: impl Fn(&Write, bool) + Send + Sync + 'static) {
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
    pub(crate) fn of<K: Object>(&mut self, informer: &Informer<K>) {
        self.of_delaying(informer, |_, _| Duration::ZERO);
    }

    /// Like [`Self::of`]; `delay` says how long to wait after an update, given the old and the new object.
    pub(crate) fn of_delaying<K: Object>(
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
    pub(crate) fn of_remembering<K: Object>(&mut self, informer: &Informer<K>) {
        self.of(informer);
        self.remembers(informer);
    }

    /// A key counts as settled only once this cache reflects the updates and patches of the key's earlier passes. A
    /// change of a written object must queue the key.
    pub(crate) fn remembers<K: Object>(&mut self, informer: &Informer<K>) {
        let store = informer.store();
        let version = move |key: &ObjectKey| Some(store.get(key)?.resource_version().to_owned());
        self.own_writes.track(Resource::of::<K>(), version);
    }

    /// Reconciles the owner (of kind `O`) of objects of this kind. The owner counts as settled once the cache reflects
    /// this loop's creations and deletions of owned objects.
    pub(crate) fn owns<O, K>(
        &mut self,
        informer: &Informer<K>,
        orphan: impl Fn(&WorkQueue<ObjectKey>, &K) + Send + Sync + 'static,
    ) where
        O: Object,
        K: Object,
    {
        self.owned.insert(Resource::of::<K>());
        let (expectations, creators) = (self.expectations.clone(), self.creators.clone());
        self.on(informer, move |queue, change| {
            let object = change.object();
            observe::<O, K>(&expectations, &creators, change);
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
        reconcile: impl Fn(ObjectKey, bool, kube::Client) -> F + Send + Sync + 'static,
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
            owned: self.owned,
            on_write: self.on_write,
            own_writes: self.own_writes,
            retry: self.retry,
            failures: Mutex::default(),
            unsettled: Mutex::default(),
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
            for _ in 0..workers {
                tasks.spawn(worker.clone().run());
            }
            shutdown.cancelled().await;
            worker.queue.shut_down();
            tasks.shutdown().await;
        })
    }
}

/// The key of the controlling owner, if that is of kind `O`.
pub(crate) fn owner_key<O: Object, K: Object>(object: &K) -> Option<ObjectKey> {
    let owner = object.controller()?;
    let (group, _) = split_api_version(owner.api_version());
    (owner.kind() == O::KIND_NAME && group == O::GROUP)
        .then(|| ObjectKey::new(object.namespace(), owner.name()))
}

/// Counts a change towards the expectations of the owner of kind `O`. After a relist, an update may stand for a
/// deletion and the creation of another object with the same name.
fn observe<O: Object, K: Object>(
    expectations: &Expectations<ObjectKey>,
    creators: &Creators,
    change: &Change<K>,
) {
    let object = change.object();
    let replaced = match change {
        Change::Updated { old, new } if old.uid() != new.uid() => Some(old),
        _ => None,
    };
    if let Some(old) = replaced
        && let Some(key) = owner_key::<O, K>(old)
    {
        expectations.deletion_observed(&key, old.uid());
    }
    let Some(key) = owner_key::<O, K>(object) else { return };
    if replaced.is_some() || matches!(change, Change::Added(_)) {
        // Held until the creation is counted, so that no pass expects something for another owner in between.
        let creators = creators.lock();
        let owner = object.controller().map(|owner| owner.uid());
        if creators.get(&key).is_none_or(|uid| owner == Some(uid.as_str())) {
            expectations.creation_observed(&key);
        }
    }
    if object.deleting() || matches!(change, Change::Deleted(_)) {
        expectations.deletion_observed(&key, object.uid());
    }
}

enum Work {
    Pure(Box<Reconcile>),
    Reading(Box<Read>),
    Async(Box<Perform>),
}

type Reconcile = dyn Fn(&ObjectKey, bool) -> Plan + Send + Sync;
type Read = dyn Fn(ObjectKey, bool, kube::Client) -> BoxFuture<'static, Result<Plan, ApiError>> + Send + Sync;
type Perform = dyn Fn(ObjectKey, Arc<Executor>) -> BoxFuture<'static, SyncResult> + Send + Sync;

struct Worker {
    name: &'static str,
    queue: WorkQueue<ObjectKey>,
    shares: Option<WorkerShares>,
    expectations: Arc<Expectations<ObjectKey>>,
    creators: Arc<Creators>,
    owned: HashSet<Resource>,
    on_write: Option<OnWrite>,
    own_writes: OwnWrites,
    retry: Option<Exponential>,
    /// Consecutive failures of each key, if the loop has its own back-off.
    failures: Mutex<HashMap<ObjectKey, u32>>,
    /// Since when each key has been waiting for its cache.
    unsettled: Mutex<HashMap<ObjectKey, tokio::time::Instant>>,
    executor: Arc<Executor>,
    work: Work,
}

impl Worker {
    async fn run(self: Arc<Self>) {
        while let Some(key) = self.queue.get().await {
            let share = self.shares.as_ref().map(|shares| shares.begin(&key));
            if matches!(share, Some(None)) {
                self.queue.done(&key);
                continue;
            }
            let started = Instant::now();
            let finished = self.process(&key).await;
            if let Some((shares, share)) = self.shares.as_ref().zip(share.flatten()) {
                shares.end(share, &self.queue);
            }
            metrics::observe(self.name, started.elapsed(), &finished);
            match finished.failure {
                Some(failure) => {
                    debug!(controller = self.name, %key, failure, "failed to reconcile, retrying");
                    self.retry(&key);
                }
                None => {
                    self.queue.forget(&key);
                    if self.retry.is_some() {
                        self.failures.lock().remove(&key);
                    }
                }
            }
            if !self.is_settled(&key) {
                // The event that would end the wait may never come.
                self.recheck(&key);
            }
            self.queue.done(&key);
        }
    }

    fn retry(&self, key: &ObjectKey) {
        let Some(backoff) = self.retry else { return self.queue.add_rate_limited(key.clone()) };
        let mut failures = self.failures.lock();
        let count = failures.entry(key.clone()).or_default();
        self.queue.add_after(key.clone(), backoff.delay(*count));
        *count = count.saturating_add(1);
    }

    /// The queue keeps only a key's earliest timer, so each pass asks for what remains of the wait.
    fn recheck(&self, key: &ObjectKey) {
        let now = tokio::time::Instant::now();
        let waited = now - *self.unsettled.lock().entry(key.clone()).or_insert(now);
        self.queue.add_after(key.clone(), UNSETTLED_RECHECK.saturating_sub(waited).max(OVERDUE_RECHECK));
    }

    fn is_settled(&self, key: &ObjectKey) -> bool {
        let settled = self.own_writes.seen(key) && self.expectations.satisfied(key);
        if settled {
            self.unsettled.lock().remove(key);
            self.creators.lock().remove(key);
        }
        settled
    }

    async fn process(&self, key: &ObjectKey) -> SyncResult {
        // A panic in one object's pass must not stop the loop for all others.
        let Ok(finished) = AssertUnwindSafe(self.finish(key)).catch_unwind().await else {
            error!(controller = self.name, %key, "reconcile panicked");
            return SyncResult::failed("panic");
        };
        if let Some(after) = finished.requeue_after {
            self.queue.add_after(key.clone(), after);
        }
        finished
    }

    async fn finish(&self, key: &ObjectKey) -> SyncResult {
        let settled = self.is_settled(key);
        let plan = match &self.work {
            Work::Pure(reconcile) => reconcile(key, settled),
            Work::Reading(reconcile) => {
                match reconcile(key.clone(), settled, self.executor.client().clone()).await {
                    Ok(plan) => plan,
                    Err(error) => return SyncResult::failed(error),
                }
            }
            Work::Async(work) => return work(key.clone(), self.executor.clone()).await,
        };
        self.executor.run(plan, &Ledger { worker: self, key }).await
    }
}

/// Keeps the expectations of one key.
struct Ledger<'a> {
    worker: &'a Worker,
    key: &'a ObjectKey,
}

impl Observer for Ledger<'_> {
    fn starting(&self, plan: &Plan) {
        if let Some(hook) = &self.worker.on_write {
            plan.actions().for_each(|action| hook(&action.write, true));
        }
        let (mut creations, mut deletions) = (0, Vec::new());
        for action in plan.actions().filter(|a| self.worker.owned.contains(&a.write.target().resource)) {
            match &action.write {
                Write::Create { body, .. } => {
                    if creations == 0
                        && let Some(owner) = body.value().metadata().controller()
                    {
                        self.worker.creators.lock().insert(self.key.clone(), owner.uid().to_owned());
                    }
                    creations += 1;
                }
                Write::Delete { uid: Some(uid), .. } => deletions.push(uid.clone()),
                _ => {}
            }
        }
        if creations > 0 || !deletions.is_empty() {
            self.worker.expectations.expect(self.key.clone(), creations, deletions);
        }
    }

    fn write_succeeded(&self, write: &Write, response: &Value) {
        self.worker.own_writes.wrote(self.key, write, response);
    }

    fn write_failed(&self, write: &Write) {
        if let Some(hook) = &self.worker.on_write {
            hook(write, false);
        }
        if !self.worker.owned.contains(&write.target().resource) {
            return;
        }
        match write {
            Write::Create { .. } => self.worker.expectations.creation_observed(self.key),
            Write::Delete { uid: Some(uid), .. } => {
                self.worker.expectations.deletion_observed(self.key, uid);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View as _;
    use isopod_api::view::apps::{Deployment, ReplicaSet};
    use isopod_controller_manager_core::plan::{Action, Step};

    use super::*;

    fn worker(work: Work) -> Worker {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            Err::<http::Response<kube::client::Body>, tower::BoxError>("no API server".into())
        });
        Worker {
            name: "test",
            queue: WorkQueue::new("test"),
            shares: None,
            expectations: Arc::default(),
            creators: Arc::default(),
            owned: HashSet::new(),
            on_write: None,
            own_writes: OwnWrites::default(),
            retry: None,
            failures: Mutex::default(),
            unsettled: Mutex::default(),
            executor: Arc::new(Executor::new(kube::Client::new(service, "d"), "test")),
            work,
        }
    }

    /// The seconds, within the first ten minutes, at which a loop reconciles a key that is queued once.
    async fn passes(retry: Option<Exponential>, creations: usize, plan: fn() -> Plan) -> Vec<u64> {
        let (start, seen) = (tokio::time::Instant::now(), Arc::new(Mutex::new(Vec::new())));
        let log = seen.clone();
        let work = Work::Pure(Box::new(move |_, _| {
            log.lock().push(start.elapsed().as_secs());
            plan()
        }));
        let worker = Arc::new(Worker { retry, ..worker(work) });
        let key = ObjectKey::new("d", "a");
        worker.expectations.expect(key.clone(), creations, []);
        worker.queue.add(key);
        let _ = tokio::time::timeout(Duration::from_secs(600), worker.run()).await;
        seen.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn unmet_expectation_expires_and_triggers_a_reconcile() {
        assert_eq!(passes(None, 0, Plan::nothing).await, [0]);
        assert_eq!(passes(None, 1, Plan::nothing).await, [0, 301]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_pass_does_not_postpone_the_reconcile_after_an_expiry() {
        let plan = || Plan { requeue_after: Some(Duration::from_secs(200)), ..Plan::nothing() };
        assert_eq!(passes(None, 1, plan).await, [0, 200, 301, 501]);
    }

    #[test]
    fn a_replaced_object_counts_as_a_deletion_and_a_creation() {
        let set = |uid: &str| {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a", "controller": true});
            Arc::new(ReplicaSet::from_json(
                json!({"metadata": {"namespace": "d", "uid": uid, "ownerReferences": [owner]}}),
            ))
        };
        let (expectations, key) = (Expectations::new(), ObjectKey::new("d", "a"));
        expectations.expect(key.clone(), 1, ["first".to_owned()]);
        for (uid, is_met) in [("first", false), ("second", true)] {
            let change = Change::Updated { old: set("first"), new: set(uid) };
            observe::<Deployment, _>(&expectations, &Creators::default(), &change);
            assert_eq!(expectations.satisfied(&key), is_met);
        }
    }

    #[tokio::test]
    async fn a_dependent_of_an_earlier_owner_of_the_name_meets_no_expectation() {
        let set = |uid: &str| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a", "uid": uid, "controller": true});
            ReplicaSet::from_json(json!({"metadata": {"namespace": "d", "ownerReferences": [owner]}}))
        };
        let owned = HashSet::from([Resource::of::<ReplicaSet>()]);
        let worker = Worker { owned, ..worker(Work::Pure(Box::new(|_, _| Plan::nothing()))) };
        let key = ObjectKey::new("d", "a");
        let plan = Plan { steps: vec![Step::One(Action::create(&set("new")))], ..Plan::nothing() };
        Ledger { worker: &worker, key: &key }.starting(&plan);
        for (uid, is_met) in [("old", false), ("new", true)] {
            let change = Change::Added(Arc::new(set(uid)));
            observe::<Deployment, _>(&worker.expectations, &worker.creators, &change);
            assert_eq!(worker.is_settled(&key), is_met);
        }
        assert!(worker.creators.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_can_have_its_own_back_off() {
        let backoff = Exponential::new(Duration::from_secs(1), Duration::from_secs(60));
        let fail = || Plan { retry: true, ..Plan::nothing() };
        assert_eq!(passes(Some(backoff), 0, fail).await[..9], [0, 1, 3, 7, 15, 31, 63, 123, 183]);
    }

    #[tokio::test(start_paused = true)]
    async fn panic_fails_one_reconcile_and_the_loop_continues() {
        let backoff = Exponential::new(Duration::from_secs(250), Duration::from_secs(250));
        assert_eq!(passes(Some(backoff), 0, || panic!("a malformed object")).await, [0, 250, 500]);
    }

    #[tokio::test(start_paused = true)]
    async fn long_passes_of_one_namespace_leave_workers_for_another() {
        let (start, seen) = (tokio::time::Instant::now(), Arc::new(Mutex::new(Vec::new())));
        let log = seen.clone();
        let work = Work::Async(Box::new(move |key: ObjectKey, _: Arc<Executor>| {
            log.lock().push(format!("{} at {}", key.namespace(), start.elapsed().as_secs()));
            tokio::time::sleep(Duration::from_secs(100)).map(|()| SyncResult::default()).boxed()
        }));
        let shares = WorkerShares::new(4, Box::new(|key: &ObjectKey| key.namespace().to_owned()));
        let worker = Arc::new(Worker { shares: Some(shares), ..worker(work) });
        for key in ["a/1", "a/2", "a/3", "a/4", "a/5", "b/1"] {
            worker.queue.add(ObjectKey::from(key));
        }
        let workers = futures::future::join_all((0..4).map(|_| worker.clone().run()));
        let _ = tokio::time::timeout(Duration::from_secs(600), workers).await;
        assert_eq!(*seen.lock(), ["a at 0", "a at 0", "b at 0", "a at 100", "a at 100", "a at 200"]);
    }
}
