//! Tests of the rules that Services become: scripts and properties.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod properties;
mod script;
