//! Integration tests of the MVCC state machine: scripts, a model, and where values are stored.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod model;
mod script;
mod values;
