//! Integration tests of the store: in process, behind gRPC with real clients, and as processes that are killed.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod auth;
mod clients;
mod cluster;
mod commands;
mod concurrency;
mod conformance;
mod disk_faults;
mod engine;
mod idle;
mod kill;
mod peers;
mod repair;
mod rust_client;
mod snapshot;
mod support;
mod watch_stream;
