//! What must hold in a cluster.
//!
//! A check is written from the documented behaviour of Kubernetes, and calls no code of a controller. It reads only the
//! [`World`](crate::world::World), so it holds for any script, also for one that was written by hand or shortened.

mod check;
pub mod liveness;
pub mod resources;
#[cfg(test)]
mod scene;
pub mod work;
pub mod workloads;

pub use check::{Check, Verdict, Violation, require};

/// All checks.
pub fn all() -> Vec<Box<dyn Check>> {
    [workloads::all(), resources::all(), liveness::all(), work::all()].into_iter().flatten().collect()
}
