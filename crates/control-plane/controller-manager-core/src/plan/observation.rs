//! What a reconciliation reports for metrics. The shell counts these values.
//!
//! An observation of a write belongs in the continuation, so that a failed write is not counted. Label values that
//! come from an object are mapped to constants.

use std::time::Duration;

use crate::endpointslice::diff::Counts;

/// A fact for a metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// A Job was reconciled. The shell adds the duration and the result.
    JobSync {
        /// Whether its completion mode is Indexed.
        indexed: bool,
        /// What the pass mainly did.
        action: JobAction,
    },
    /// A Job's status counters increased.
    JobPodsFinished {
        /// Whether its completion mode is Indexed.
        indexed: bool,
        /// The increase of `status.succeeded`.
        succeeded: u32,
        /// The increase of `status.failed`.
        failed: u32,
    },
    /// A Job got its terminal condition.
    JobFinished {
        /// Whether its completion mode is Indexed.
        indexed: bool,
        /// Whether the condition is Complete.
        succeeded: bool,
        /// The condition's reason.
        reason: &'static str,
    },
    /// A failed pod matched a rule of the pod failure policy with this action.
    PodFailureHandled(&'static str),
    /// A CronJob created a Job this long after its scheduled time.
    CronJobStarted(Duration),
    /// A Service's EndpointSlices of one address type were reconciled.
    EndpointSlicesSynced(Counts),
    /// A node in this zone got a NoExecute taint, which evicts its pods.
    NodeEvicted(String),
}

/// What a pass over a Job mainly did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    /// It waited for earlier writes to appear in the cache, or the Job is ending.
    Reconciling,
    /// It had the right number of pods, and only updated the status.
    Tracking,
    /// It created pods, or waited for the backoff to do so.
    PodsCreated,
    /// It deleted surplus pods, or the Job is suspended.
    PodsDeleted,
}

impl JobAction {
    /// The value of upstream's `action` label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Reconciling => "reconciling",
            Self::Tracking => "tracking",
            Self::PodsCreated => "pods_created",
            Self::PodsDeleted => "pods_deleted",
        }
    }
}
