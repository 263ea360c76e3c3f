//! Executes plans: ordered requests, events, tolerated failures, slow start and continuations.

use isopod_api::status::Reason;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use isopod_api::Value;
use isopod_api::codec::outline;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_client::write::Reply;
use isopod_client::{Client, EventRecorder, EventType};
use isopod_controller_manager_core::plan::{
    Action, ApiError, Event, Guard, Observation, Outcome, Plan, Step, Tail, Write,
};
use tracing::debug;

use crate::request;

/// Maximum concurrent requests of one step: enough to hide latency, and few enough to leave capacity for others.
const IN_FLIGHT_MAX: usize = 64;

/// Receives the results of actions, to maintain expectations.
pub(crate) trait Observer: Sync {
    /// The plan is about to run.
    fn starting(&self, plan: &Plan);
    /// The action succeeded; `response` is the response.
    fn write_succeeded(&self, write: &Write, response: &Value);
    /// The action failed or was not attempted, so the cache will not show it.
    fn write_failed(&self, write: &Write);
    /// The action was attempted and got this error. One of the other calls for a failure follows.
    fn write_refused(&self, _: &Write, _: &ApiError) {}
    /// The action failed with an error that it tolerates.
    fn write_tolerated(&self, write: &Write) {
        self.write_failed(write);
    }
}

/// An observer that does nothing.
pub(crate) struct Unobserved;

impl Observer for Unobserved {
    fn starting(&self, _: &Plan) {}
    fn write_succeeded(&self, _: &Write, _: &Value) {}
    fn write_failed(&self, _: &Write) {}
}

/// How a plan ended.
#[derive(Debug, Default)]
pub(crate) struct SyncResult {
    pub(crate) requeue_after: Option<Duration>,
    /// The first failure that was not tolerated, or that the plan asked to be treated as one.
    pub(crate) failure: Option<String>,
    /// An update was based on an object that the cache is known to lag behind on. Only its next change helps.
    pub(crate) awaits_cache: bool,
    /// What the plan and its continuations reported for metrics.
    pub(crate) observations: Vec<Observation>,
}

impl SyncResult {
    /// The result of a failure outside a plan.
    pub(crate) fn failed(error: impl std::fmt::Display) -> Self {
        Self { failure: Some(error.to_string()), ..Self::default() }
    }
}

/// Applies plans as one identity.
pub(crate) struct Executor {
    client: Client,
    recorder: EventRecorder,
}

impl Executor {
    pub(crate) fn new(client: Client, component: &str) -> Self {
        let recorder = EventRecorder::new(client.clone(), component, "");
        Self { client, recorder }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Runs a plan and its continuations.
    pub(crate) async fn run(&self, mut plan: Plan, observer: &dyn Observer) -> SyncResult {
        let mut finished = SyncResult::default();
        loop {
            plan.assert_invariants();
            observer.starting(&plan);
            finished.observations.append(&mut plan.observations);
            let mut outcome = Outcome::default();
            let steps = std::mem::take(&mut plan.steps);
            let mut failed = false;
            for step in steps {
                if failed && !matches!(step, Step::Status(_) | Step::Regardless(_)) {
                    Self::skip(&step, observer);
                    continue;
                }
                failed |= !self.step(step, &mut outcome, observer).await;
            }
            if let Some(error) = outcome.failures.first() {
                finished.failure.get_or_insert_with(|| error.message.clone());
            }
            if plan.retry {
                finished.failure.get_or_insert_with(|| "asked to try again".to_owned());
            }
            if let Some(after) = plan.requeue_after {
                finished.requeue_after = Some(finished.requeue_after.map_or(after, |old| old.min(after)));
            }
            match plan.then.take() {
                Some(then) => plan = then(&outcome),
                None => return finished,
            }
        }
    }

    fn skip(step: &Step, observer: &dyn Observer) {
        match step {
            Step::One(action) | Step::Status(action) => observer.write_failed(&action.write),
            Step::All(actions) | Step::SlowStart(actions) | Step::Regardless(actions) => {
                actions.iter().for_each(|action| observer.write_failed(&action.write));
            }
            Step::Note(_) => {}
        }
    }

    /// False if an action failed for a reason that is not tolerated.
    async fn step(&self, step: Step, outcome: &mut Outcome, observer: &dyn Observer) -> bool {
        match step {
            Step::Note(event) => {
                self.record(&event, "", "");
                true
            }
            Step::One(action) | Step::Status(action) => {
                self.batch(std::slice::from_ref(&action), outcome, observer).await
            }
            Step::All(actions) | Step::Regardless(actions) => self.batch(&actions, outcome, observer).await,
            Step::SlowStart(actions) => {
                let (mut rest, mut size) = (actions.as_slice(), 1);
                while !rest.is_empty() {
                    let (now, later) = rest.split_at(size.min(rest.len()));
                    let good = self.batch(now, outcome, observer).await;
                    // Even if that is tolerated, a terminating namespace would refuse the rest too.
                    let is_closed =
                        matches!(outcome.results.last(), Some(Err(error)) if error.namespace_terminating);
                    if !good || is_closed {
                        later.iter().for_each(|action| observer.write_failed(&action.write));
                        return good;
                    }
                    rest = later;
                    size *= 2;
                }
                true
            }
        }
    }

    async fn batch(&self, actions: &[Action], outcome: &mut Outcome, observer: &dyn Observer) -> bool {
        let requests: Vec<_> = actions.iter().map(|action| self.action(action).boxed()).collect();
        let results: Vec<_> = futures::stream::iter(requests).buffered(IN_FLIGHT_MAX).collect().await;
        let mut good = true;
        for (action, result) in actions.iter().zip(results) {
            if let Err(error) = &result {
                observer.write_refused(&action.write, error);
            }
            match &result {
                Ok(value) => {
                    observer.write_succeeded(&action.write, value);
                    let name = value.metadata().name();
                    action.on_ok.iter().for_each(|event| self.record(event, name, ""));
                }
                Err(error) if action.tolerate.accepts(error) => observer.write_tolerated(&action.write),
                Err(error) => {
                    observer.write_failed(&action.write);
                    good = false;
                    debug!(%error, target = ?action.write.target(), "failed to write object");
                    let events = action.events_of(error);
                    events.iter().for_each(|event| self.record(event, "", &error.message));
                    outcome.failures.push(error.clone());
                }
            }
            outcome.results.push(result);
        }
        good
    }

    async fn action(&self, action: &Action) -> Result<Value, ApiError> {
        if let Some(guard) = &action.guard {
            self.check(guard, &action.write).await?;
        }
        // Without `managedFields`, as in the informers' caches, from which these objects otherwise come.
        match request::send(&self.client, &action.write).await? {
            Reply::Shared(mut object) => {
                object.metadata_mut().remove(ObjectMeta::MANAGED_FIELDS);
                Ok(object)
            }
            Reply::Text(text) => serde_json::from_str(&outline::without_managed_fields(&text))
                .map_err(|error| request::error(kube::Error::SerdeError(error))),
        }
    }

    /// Checks a guard with a live read, since the cache may be stale.
    async fn check(&self, guard: &Guard, write: &Write) -> Result<(), ApiError> {
        let place = guard.target.namespace.as_deref().unwrap_or_default();
        let name = &guard.target.name;
        let refuse = |message: String| ApiError {
            code: 0,
            reason: Reason::Unknown,
            message,
            namespace_terminating: false,
        };
        let meta = match request::metadata(&self.client, &guard.target).await {
            Err(error) if guard.gone && error.is_not_found() => return Ok(()),
            // An action that tolerates a 404 does so only for the object that it writes.
            Err(error) if error.is_not_found() && guard.target != *write.target() => {
                return Err(refuse(error.message));
            }
            meta => meta?,
        };
        let uid = meta.uid();
        if guard.gone {
            let there = || refuse(format!("{place}/{name} is still there"));
            return if uid == guard.uid { Err(there()) } else { Ok(()) };
        }
        if uid != guard.uid {
            let text = format!("original {place}/{name} is gone: got uid {uid}, wanted {}", guard.uid);
            return Err(refuse(text));
        }
        if meta.is_deleting() {
            return Err(refuse(format!("{place}/{name} has just been deleted")));
        }
        Ok(())
    }

    fn record(&self, event: &Event, name: &str, error: &str) {
        let tail = match event.tail {
            Tail::None => "",
            Tail::Name => name,
            Tail::Error => error,
        };
        let kind = if event.warning { EventType::Warning } else { EventType::Normal };
        self.recorder.event(event.regarding.clone(), kind, event.reason, format!("{}{tail}", event.message));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use isopod_api::json;
    use isopod_api::view::core::Pod;
    use isopod_controller_manager_core::meta::alive;
    use isopod_controller_manager_core::plan::Tolerate;

    use super::*;

    /// Counts the writes that the cache will not show.
    #[derive(Default)]
    struct FailedWrites(AtomicUsize);

    impl Observer for FailedWrites {
        fn starting(&self, _: &Plan) {}
        fn write_succeeded(&self, _: &Write, _: &Value) {}
        fn write_failed(&self, _: &Write) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn a_guard_that_finds_nothing_is_tolerated_only_for_the_written_object() {
        const MISSING: &str = r#"{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404,
            "reason": "NotFound", "message": "not found"}"#;
        let server = tower::service_fn(|_: http::Request<kube::client::Body>| {
            let mut response = http::Response::new(kube::client::Body::from(MISSING.as_bytes().to_vec()));
            *response.status_mut() = http::StatusCode::NOT_FOUND;
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let executor = Executor::new(Client::new(server, "d"), "test");
        let pod =
            |name: &str| Pod::from_json(json!({"metadata": {"namespace": "d", "name": name, "uid": name}}));
        for (guarded, fails) in [("written", false), ("owner", true)] {
            let delete = Action::delete(&pod("written")).guarded(alive(&pod(guarded)));
            let plan = Plan { steps: vec![Step::One(delete)], ..Plan::nothing() };
            assert_eq!(executor.run(plan, &Unobserved).await.failure.is_some(), fails);
        }
    }

    #[tokio::test]
    async fn a_terminating_namespace_ends_a_slow_start_without_a_failure() {
        const REFUSAL: &str = r#"{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 403,
            "reason": "Forbidden", "message": "terminating", "details": {"causes": [{"reason": "NamespaceTerminating"}]}}"#;
        let requests = Arc::new(AtomicUsize::new(0));
        let seen = requests.clone();
        let server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let is_first = seen.fetch_add(1, Ordering::Relaxed) == 0;
            let (code, body) = if is_first {
                (http::StatusCode::CREATED, "{}")
            } else {
                (http::StatusCode::FORBIDDEN, REFUSAL)
            };
            let mut response = http::Response::new(kube::client::Body::from(body.as_bytes().to_vec()));
            *response.status_mut() = code;
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let executor = Executor::new(Client::new(server, "d"), "test");
        let pod = Pod::from_json(json!({"metadata": {"namespace": "d", "generateName": "p-"}}));
        let create = Action::create(&pod).tolerating(Tolerate { terminating: true, ..Tolerate::default() });
        let plan = Plan { steps: vec![Step::SlowStart(vec![create; 10])], ..Plan::nothing() };
        let failed = FailedWrites::default();
        assert_eq!(executor.run(plan, &failed).await.failure, None);
        assert_eq!(requests.load(Ordering::Relaxed), 3, "batches of one and two");
        assert_eq!(failed.0.load(Ordering::Relaxed), 9, "no expectation is left for a skipped pod");
    }
}
