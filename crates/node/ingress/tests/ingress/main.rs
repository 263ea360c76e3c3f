//! Integration tests of the ingress controller and its reverse proxy.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod controller;
mod proxy;
