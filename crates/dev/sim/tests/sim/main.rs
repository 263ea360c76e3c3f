//! Tests of the store under faults: simulated from a seed, and as real processes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod processes;
mod seeds;
