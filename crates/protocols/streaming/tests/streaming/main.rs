//! Integration tests of exec, attach and port-forward sessions.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bulk;
mod close;
mod handover;
mod port_forward;
mod sessions;
mod stopping;
mod support;
