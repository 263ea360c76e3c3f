//! Integration tests of the cluster DNS: its zone, and the running server.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod run;
mod zone;
