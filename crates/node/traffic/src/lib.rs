//! Counts this node's traffic to the Services on which autoscalers scale, and reports it.
//!
//! kube-proxy and the ingress count on one [`Meter`] for each Service, and [`report`] publishes them all. A Service with
//! traffic is always in the node's report, or a report is on its way: that is what wakes a workload at zero replicas, and
//! what keeps one from being scaled to zero under a request. [`isopod_rules::traffic`] has the protocol.
#![warn(missing_docs)]

mod meter;
mod reporter;

pub use meter::{ALL_HELD_MAX, Active, HOLD_TIME_MAX, HoldPermit, Meter};
pub use reporter::report;
