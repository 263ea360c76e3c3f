//! Integration tests of the container runtime, with containers that really run. Needs root.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod archives;
mod calls;
mod checkpoint;
mod containers;
mod crash;
mod exec;
mod faults;
mod handlers;
mod hardening;
mod kubectl;
mod lifecycle;
mod mounts;
mod purge;
mod registry;
mod rootfs;
mod seccomp;
mod shared_images;
mod shim_parent;
mod speed;
mod streaming;
mod support;
mod userns;
