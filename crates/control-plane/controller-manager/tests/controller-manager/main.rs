//! Integration tests of the controllers, against an API server and a store in this process.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod autoscaling;
mod local_volumes;
mod metrics;
mod nodes;
mod policies;
mod releases;
mod safety;
mod storage;
mod support;
mod volumes;
mod workloads;
