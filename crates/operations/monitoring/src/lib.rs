//! Offers the scheduler, the controller manager, kube-proxy and DNS to the Prometheus operator's ServiceMonitors.
//!
//! While the ServiceMonitor CRD exists, the [servers](server) keep a Service for each of them. A [`node`] follows
//! those Services, and so needs no setting of its own.
//!
//! Invariants:
//! - a cluster that is not monitored has no such object, and no metrics port beyond loopback;
//! - every request to these ports is authenticated and authorized;
//! - an address is published only once this process listens on it, because Prometheus sends its token there.

#![warn(missing_docs)]

mod listener;
pub mod node;
mod objects;
pub mod server;
