//! Garbage collection of objects whose owners are gone, with background, foreground or orphan propagation.
//!
//! [`Graph`] tracks every object's owner references and reports which objects need checking; [`decide`] chooses the
//! action from live reads of the object and its owners. Nothing is deleted based on a cache: an owner counts as absent
//! only after the API server confirms it. Matches upstream's pkg/controller/garbagecollector.

mod decide;
mod graph;
mod orphaned;

pub use decide::{LiveObject, OwnerState, break_circle, decide, orphan, regardless_of_version, unblock};
pub use graph::{Graph, Id, ObservedObject, WorkItems};
pub use orphaned::OrphaningOwners;

/// The finalizer of foreground deletion, in which dependents are deleted first.
pub const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer of orphan deletion, in which dependents are kept.
pub const ORPHAN: &str = "orphan";
