//! A script: a cluster's shape, and the steps that happen to it.
//!
//! A script names no generated name or UID, so any of its steps and fields can be removed and it still runs.

mod expectation;
mod fault;
pub mod flow;
mod setup;
mod span;
mod target;
mod text;

use serde::{Deserialize, Serialize};

pub use expectation::Expectation;
pub use fault::{Effect, Fault, Recovery, RequestFilter};
pub(crate) use flow::is_default;
pub use setup::{Setup, Transport};
pub use span::Span;
pub use target::Target;

use crate::actions::Action;

/// Everything that determines a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Script {
    /// Picks what the steps leave open: latencies, generated names, and the order of tasks.
    pub seed: u64,
    /// The cluster.
    pub setup: Setup,
    /// What happens, in order.
    pub steps: Vec<Step>,
}

/// One line of a script. A fault takes no time: it lasts in the background.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Step {
    /// Lets time pass.
    Wait(Span),
    /// Waits for writes of the components, so that the next step falls between two of them.
    WaitFor(Writes),
    /// A user's action. In a script with an expectation, its refusal fails the run.
    Do(Action),
    /// A user's action that may be refused.
    Try(Action),
    /// A fault.
    Fault(Fault),
    /// Waits for a state, and fails without it. Only hand-written scripts have this step.
    Expect(Expectation),
}

impl Step {
    /// The kind of object that the step names, if any.
    fn kind(&self) -> Option<&str> {
        match self {
            Self::Do(action) | Self::Try(action) => action.kind(),
            Self::Fault(Fault::KillContainers { pod, .. } | Fault::FailProbes { pod, .. }) => Some(&pod.kind),
            Self::Expect(expectation) => Some(&expectation.of.kind),
            Self::Wait(_) | Self::WaitFor(_) | Self::Fault(_) => None,
        }
    }
}

/// The writes that [`Step::WaitFor`] waits for, at most for [`Writes::WAIT_MAX`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Writes {
    /// How many.
    pub writes: u32,
    /// Counts only the writes of this resource, such as `pods`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
}

impl Writes {
    /// When the script goes on without the writes.
    pub const WAIT_MAX: Span = Span::seconds(10);
}
