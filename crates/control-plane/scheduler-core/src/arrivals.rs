//! Counts the pods that enter each part of the scheduling queue, by what moved them there.

use std::collections::BTreeMap;
use std::fmt;

/// What moved a pod, named as in upstream's `event` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trigger {
    /// The kind of object that changed, such as `Node`; empty if none did.
    pub resource: &'static str,
    /// What happened, such as `Add`.
    pub action: &'static str,
}

impl Trigger {
    /// A pod was assigned to a node.
    pub const ASSIGNED_POD_ADD: Self = Self::new("AssignedPod", "Add");
    /// A pod left its node or its nominated node.
    pub const ASSIGNED_POD_DELETE: Self = Self::new("AssignedPod", "Delete");
    pub(crate) const POD_ADD: Self = Self::new("UnschedulablePod", "Add");
    pub(crate) const POD_UPDATE: Self = Self::new("UnschedulablePod", "Update");
    pub(crate) const ATTEMPT_FAILURE: Self = Self::new("", "ScheduleAttemptFailure");
    pub(crate) const BACKOFF_COMPLETE: Self = Self::new("", "BackoffComplete");
    pub(crate) const POP_FROM_BACKOFF: Self = Self::new("", "PopFromBackoffQ");
    pub(crate) const FORCE_ACTIVATE: Self = Self::new("", "ForceActivate");
    pub(crate) const UNSCHEDULABLE_TIMEOUT: Self = Self::new("", "UnschedulableTimeout");

    /// A change of an object.
    pub const fn new(resource: &'static str, action: &'static str) -> Self {
        Self { resource, action }
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.resource, self.action)
    }
}

/// The part of the queue that a pod entered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// Ready to be scheduled.
    Active,
    /// Waiting for its backoff to end.
    Backoff,
    /// Waiting for an event, or gated.
    Unschedulable,
}

impl Destination {
    /// The value of upstream's `queue` label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Backoff => "backoff",
            Self::Unschedulable => "unschedulable",
        }
    }
}

/// Numbers of pods. Bounded, since all triggers are constants.
pub type Arrivals = BTreeMap<(Destination, Trigger), u64>;
