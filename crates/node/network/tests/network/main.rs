//! Integration tests of the pod network, in network namespaces. Needs root.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cni;
mod direct_routes;
mod nodes;
mod overlay;
mod pods;
mod routes;
