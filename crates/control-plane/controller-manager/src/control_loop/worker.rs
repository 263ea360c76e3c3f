//! A worker takes a key from the queue, reconciles it, keeps account of the writes, and decides when the key is due again.

use std::collections::{HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use isopod_api::Value;
use isopod_backoff::Exponential;
use isopod_client::{Client, Expectations, ObjectKey, TimeSlice, WorkQueue};
use isopod_controller_manager_core::plan::{ApiError, Plan, Resource, Write};
use parking_lot::Mutex;
use tracing::{debug, error};

use super::overruled::Overruled;
use super::owners::{Creators, Deleters};
use super::relists::Relists;
use super::shares::WorkerShares;
use crate::executor::{Executor, Observer, SyncResult};
use crate::metrics;
use crate::own_writes::{self, OwnWrites};

/// When a key that waits for its cache is reconciled anyway: just after the wait has timed out.
const UNSETTLED_RECHECK: Duration = own_writes::TIMEOUT.saturating_add(Duration::from_secs(1));

/// How often it is reconciled after that, while it waits for a later write.
const OVERDUE_RECHECK: Duration = Duration::from_secs(30);

/// How long the cache gets to show a new object that has lost its owner.
const ORPHAN_CACHED: Duration = Duration::from_secs(1);

/// What has become of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It is about to be sent.
    Planned,
    /// It failed, or was not attempted.
    Failed,
    /// It failed with an error that its action tolerates.
    Tolerated,
}

/// Called before each write is sent, and again unless it succeeds.
pub(super) type OnWrite = Box<dyn Fn(&Write, Progress) + Send + Sync>;

/// What a pass does.
pub(super) enum Work {
    Pure(Box<Reconcile>),
    Reading(Box<Read>),
    Async(Box<Perform>),
}

type Reconcile = dyn Fn(&ObjectKey, bool) -> Plan + Send + Sync;
type Read = dyn Fn(ObjectKey, bool, Client) -> BoxFuture<'static, Result<Plan, ApiError>> + Send + Sync;
type Perform = dyn Fn(ObjectKey, Arc<Executor>) -> BoxFuture<'static, SyncResult> + Send + Sync;

/// What the workers of one loop share.
pub(super) struct Worker {
    pub(super) name: &'static str,
    pub(super) queue: WorkQueue<ObjectKey>,
    pub(super) shares: Option<WorkerShares>,
    pub(super) expectations: Arc<Expectations<ObjectKey>>,
    pub(super) creators: Arc<Creators>,
    pub(super) deleters: Arc<Deleters>,
    pub(super) owned: HashSet<Resource>,
    pub(super) on_write: Option<OnWrite>,
    pub(super) own_writes: OwnWrites,
    pub(super) relists: Relists,
    pub(super) retry: Option<Exponential>,
    /// Consecutive failures of each key, if the loop has its own back-off.
    pub(super) failures: Mutex<HashMap<ObjectKey, u32>>,
    /// Since when each key has been waiting for its cache.
    pub(super) unsettled: Mutex<HashMap<ObjectKey, tokio::time::Instant>>,
    pub(super) overruled: Overruled,
    pub(super) executor: Arc<Executor>,
    pub(super) work: Work,
}

impl Worker {
    pub(super) async fn run(self: Arc<Self>) {
        // A new leader's queues have all keys, and a pass that writes nothing does not wait.
        let mut slice = TimeSlice::start();
        while let Some(key) = slice.next(self.queue.get()).await {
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
                // The cache's next change queues the key. Futile retries would lengthen the back-off of other failures.
                Some(failure) if finished.awaits_cache => {
                    debug!(controller = self.name, %key, failure, "failed to reconcile, waiting for the cache");
                }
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
                // A list during the pass has not found the key among the waiting ones.
                if self.catch_up(&key) {
                    self.queue.add(key.clone());
                }
            }
            self.queue.done(&key);
        }
    }

    /// Queues the waiting keys after each new list, which may bring no event for them.
    pub(super) async fn follow_lists(self: Arc<Self>) {
        self.relists
            .follow(|| self.unsettled.lock().keys().for_each(|key| self.queue.add(key.clone())))
            .await;
    }

    /// Stops waiting for the writes that a new list reflects, and returns whether there were any.
    fn catch_up(&self, key: &ObjectKey) -> bool {
        let updates =
            self.own_writes.forget_listed(key, |resource, at| self.relists.is_listed_after(resource, at));
        self.relists.meet(key, &self.expectations) || updates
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
            self.relists.forget(key);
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
        self.catch_up(key);
        let settled = self.is_settled(key);
        let mut plan = match &self.work {
            Work::Pure(reconcile) => reconcile(key, settled),
            Work::Reading(reconcile) => {
                match reconcile(key.clone(), settled, self.executor.client().clone()).await {
                    Ok(plan) => plan,
                    Err(error) => return SyncResult::failed(error),
                }
            }
            Work::Async(work) => return work(key.clone(), self.executor.clone()).await,
        };
        if settled {
            self.overruled.skip_repeats(key, &mut plan);
        }
        let ledger = Ledger::new(self, key);
        let finished = self.executor.run(plan, &ledger).await;
        SyncResult { awaits_cache: ledger.awaits_cache.load(Ordering::Relaxed), ..finished }
    }
}

/// Whether admission has taken the owner from a new object and left its labels. The cache's event for it names no key.
fn is_adoptable(sent: &Value, created: &Value) -> bool {
    let (sent, created) = (sent.metadata(), created.metadata());
    sent.controller().is_some()
        && created.controller().is_none()
        && sent.labels().iter().all(|(key, value)| created.labels().get(key) == Some(value))
}

/// Keeps the expectations of one key.
struct Ledger<'a> {
    worker: &'a Worker,
    key: &'a ObjectKey,
    awaits_cache: AtomicBool,
}

impl Observer for Ledger<'_> {
    fn starting(&self, plan: &Plan) {
        if let Some(hook) = &self.worker.on_write {
            plan.actions().for_each(|action| hook(&action.write, Progress::Planned));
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
            self.worker.expectations.expect(self.key.clone(), creations, deletions.iter().cloned());
            self.worker.deleters.lock().extend(deletions.into_iter().map(|uid| (uid, self.key.clone())));
            self.worker.relists.expect(self.key);
        }
    }

    fn write_succeeded(&self, write: &Write, response: &Value) {
        self.worker.own_writes.wrote(self.key, write, response);
        self.worker.overruled.wrote(self.key, write, response);
        if self.worker.owned.contains(&write.target().resource) {
            self.worker.relists.wrote(self.key, write, response);
            if let Write::Create { body, .. } = write
                && is_adoptable(&body.value(), response)
            {
                self.worker.expectations.creation_observed(self.key);
                self.worker.queue.pause(self.key, ORPHAN_CACHED);
                self.worker.queue.add(self.key.clone());
            }
        }
    }

    fn write_refused(&self, write: &Write, error: &ApiError) {
        if self.worker.own_writes.refused(self.key, write, error) {
            self.awaits_cache.store(true, Ordering::Relaxed);
        }
    }

    fn write_failed(&self, write: &Write) {
        self.withdraw(write, Progress::Failed);
    }

    fn write_tolerated(&self, write: &Write) {
        self.withdraw(write, Progress::Tolerated);
    }
}

impl<'a> Ledger<'a> {
    fn new(worker: &'a Worker, key: &'a ObjectKey) -> Self {
        Self { worker, key, awaits_cache: AtomicBool::new(false) }
    }

    /// Stops expecting a write in the cache.
    fn withdraw(&self, write: &Write, progress: Progress) {
        if let Some(hook) = &self.worker.on_write {
            hook(write, progress);
        }
        if !self.worker.owned.contains(&write.target().resource) {
            return;
        }
        match write {
            Write::Create { .. } => self.worker.expectations.creation_observed(self.key),
            Write::Delete { uid: Some(uid), .. } => {
                self.worker.deleters.lock().remove(uid);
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
    use isopod_client::Change;
    use isopod_controller_manager_core::plan::{Action, Step};

    use super::super::owners::{observe, observe_deletion};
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
            deleters: Arc::default(),
            owned: HashSet::new(),
            on_write: None,
            own_writes: OwnWrites::default(),
            relists: Relists::default(),
            retry: None,
            failures: Mutex::default(),
            unsettled: Mutex::default(),
            overruled: Overruled::default(),
            executor: Arc::new(Executor::new(Client::new(service, "d"), "test")),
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
        Ledger::new(&worker, &key).starting(&plan);
        for (uid, is_met) in [("old", false), ("new", true)] {
            let change = Change::Added(Arc::new(set(uid)));
            observe::<Deployment, _>(&worker.expectations, &worker.creators, &change);
            assert_eq!(worker.is_settled(&key), is_met);
        }
        assert!(worker.creators.lock().is_empty());
    }

    #[tokio::test]
    async fn the_deletion_of_a_dependent_that_has_lost_its_owner_ends_the_wait() {
        let orphan = Arc::new(ReplicaSet::from_json(json!({"metadata": {"namespace": "d", "uid": "u"}})));
        let owned = HashSet::from([Resource::of::<ReplicaSet>()]);
        let worker = Worker { owned, ..worker(Work::Pure(Box::new(|_, _| Plan::nothing()))) };
        let key = ObjectKey::new("d", "a");
        let plan = Plan { steps: vec![Step::One(Action::delete(orphan.as_ref()))], ..Plan::nothing() };
        Ledger::new(&worker, &key).starting(&plan);
        let orphaned = Change::Updated { old: orphan.clone(), new: orphan.clone() };
        for (change, is_met) in [(orphaned, false), (Change::Deleted(orphan), true)] {
            let woken = observe_deletion(&worker.expectations, &worker.deleters, &change);
            assert_eq!(woken.as_ref(), is_met.then_some(&key));
            assert_eq!(worker.is_settled(&key), is_met);
        }
        assert!(worker.deleters.lock().is_empty());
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
