//! The result of a reconciliation: writes, events and when to requeue.
//!
//! A [`Plan`] is a value. Its steps run in order. A failed action that is not tolerated aborts the plan, but a
//! [`Step::Regardless`], a [`Step::Status`] and the continuation (`then`) still run, so a failure never suppresses the
//! status update.
//!
//! Unlike upstream, a batch of creations ends when a terminating namespace refuses one, instead of sending a request
//! for every missing pod. A pod that was already gone gets no `SuccessfulDelete` event, since the controller did not
//! delete it.

mod action;
mod invariants;
mod observation;
mod write;

use std::time::Duration;

use isopod_api::Value;

pub use action::{Action, ApiError, Event, Guard, Tail, Tolerate};
pub use observation::{JobAction, Observation};
pub use write::{Body, PatchKind, Propagation, Resource, Target, Write};

/// One step of a plan.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// One action.
    One(Action),
    /// Concurrent actions; all are attempted.
    All(Vec<Action>),
    /// Batches of 1, 2, 4, … actions, stopping after the first batch with a failure, so that an exceeded quota or a
    /// broken admission webhook does not cause thousands of futile requests.
    SlowStart(Vec<Action>),
    /// Concurrent actions that depend on no earlier step, and so run even if one failed.
    Regardless(Vec<Action>),
    /// The status update of the object that is reconciled; it runs even if an earlier step failed. A status that
    /// depends on what the steps achieved belongs in the continuation.
    Status(Action),
    /// An event without a write.
    Note(Event),
}

/// The results of a plan's steps.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Failures that were not tolerated, in order.
    pub failures: Vec<ApiError>,
    /// For each action in plan order: the object the API server answered with, or its error (also a tolerated one).
    /// Actions that were not tried are missing.
    pub results: Vec<Result<Value, ApiError>>,
}

/// The continuation of a plan: pure, like the reconcile function that made it.
pub type Continuation = Box<dyn FnOnce(&Outcome) -> Plan + Send>;

/// What to do for one key.
#[derive(Default)]
pub struct Plan {
    /// Steps in order.
    pub steps: Vec<Step>,
    /// Requeue the key after this delay.
    pub requeue_after: Option<Duration>,
    /// Requeue the key with rate limiting, as after a failure.
    pub retry: bool,
    /// A continuation to run after the steps.
    pub then: Option<Continuation>,
    /// Facts for metrics, which are counted whatever becomes of the steps.
    pub observations: Vec<Observation>,
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan")
            .field("steps", &self.steps)
            .field("requeue_after", &self.requeue_after)
            .field("retry", &self.retry)
            .field("then", &self.then.is_some())
            .field("observations", &self.observations)
            .finish()
    }
}

impl Plan {
    /// Nothing to do.
    pub fn nothing() -> Self {
        Self::default()
    }
    /// One action, with observations that count only if it succeeds.
    pub(crate) fn observing(action: Action, observations: Vec<Observation>) -> Self {
        let then = move |outcome: &Outcome| match outcome.results.first() {
            Some(Ok(_)) => Self { observations, ..Self::nothing() },
            _ => Self::nothing(),
        };
        Self { steps: vec![Step::One(action)], then: Some(Box::new(then)), ..Self::nothing() }
    }
    /// Appends an action.
    pub fn push(&mut self, action: Action) {
        self.steps.push(Step::One(action));
    }
    /// Appends an event.
    pub fn note(&mut self, event: Event) {
        self.steps.push(Step::Note(event));
    }
    /// Requeues the key after a delay. The shortest requested delay wins.
    pub fn requeue(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |old| old.min(after)));
    }
    /// Whether there is nothing to do now.
    pub fn is_idle(&self) -> bool {
        self.steps.is_empty() && self.then.is_none() && !self.retry
    }
    /// Every action of the steps, in order.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.steps.iter().flat_map(|step| match step {
            Step::One(action) | Step::Status(action) => std::slice::from_ref(action),
            Step::All(actions) | Step::SlowStart(actions) | Step::Regardless(actions) => actions.as_slice(),
            Step::Note(_) => &[],
        })
    }
}

/// Formats a plan for tests, with one line per write or event.
pub fn describe(plan: &Plan) -> String {
    use std::fmt::Write as _;
    let mut out = String::new();
    for step in &plan.steps {
        let (label, actions) = match step {
            Step::One(action) | Step::Status(action) => ("", std::slice::from_ref(action)),
            Step::All(actions) => ("all: ", actions.as_slice()),
            Step::SlowStart(actions) => ("slow: ", actions.as_slice()),
            Step::Regardless(actions) => ("regardless: ", actions.as_slice()),
            Step::Note(event) => {
                let _ = writeln!(out, "event {} {}", event.reason, event.message);
                continue;
            }
        };
        for action in actions {
            let place = action.write.target();
            let at = format!("{}/{}", place.resource.plural, place.name);
            let _ = match &action.write {
                Write::Create { .. } => writeln!(out, "{label}create {at}"),
                Write::Update { subresource, .. } => {
                    writeln!(
                        out,
                        "{label}update {at}{}",
                        subresource.map(|s| format!("/{s}")).unwrap_or_default()
                    )
                }
                Write::Patch { subresource, body, .. } => writeln!(
                    out,
                    "{label}patch {at}{} {body}",
                    subresource.map(|s| format!("/{s}")).unwrap_or_default()
                ),
                Write::Delete { propagation, grace_seconds, .. } => writeln!(
                    out,
                    "{label}delete {at}{}{}",
                    propagation.map(|p| format!(" {p:?}")).unwrap_or_default(),
                    grace_seconds.map(|g| format!(" grace={g}")).unwrap_or_default()
                ),
                Write::DeleteCollection { .. } => writeln!(out, "{label}delete all {at}"),
            };
            for event in &action.on_ok {
                let _ = writeln!(out, "  ok: {} {}", event.reason, event.message);
            }
        }
    }
    if let Some(after) = plan.requeue_after {
        let _ = writeln!(out, "requeue {}s", after.as_secs_f64());
    }
    if plan.retry {
        out.push_str("retry\n");
    }
    out
}
