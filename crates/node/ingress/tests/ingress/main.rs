//! Integration tests of the ingress controller and its reverse proxy.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod controller;
mod proxy;
