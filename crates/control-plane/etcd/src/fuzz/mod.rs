//! Fuzz targets: one function for each kind of input that comes from files or from the network.
//!
//! Each accepts arbitrary bytes and panics only if an invariant is violated. Most of the store's input is checksummed,
//! so random bytes would be rejected at once. The targets therefore treat their input as instructions for building
//! valid, nearly valid and invalid files and messages.
//!
//! They run under libFuzzer (`fuzz/`, see fuzz/README.md) and, on seeds and mutations, in this crate's tests. They are
//! compiled only for tests or with the `fuzzing` feature.

mod checkpoint;
mod log;
mod messages;
#[cfg(test)]
mod mutation_test;
mod peers;
mod requests;
mod snapshot;
mod state;

use isopod_fuzzing::Target;

pub use checkpoint::checkpoint;
pub use log::log;
pub use messages::frames;
pub use peers::peers;
pub use requests::requests;
pub use snapshot::snapshot;

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    ("log", log, log::seeds),
    ("checkpoint", checkpoint, checkpoint::seeds),
    ("snapshot", snapshot, snapshot::seeds),
    ("frames", frames, messages::seeds),
    ("peers", peers, peers::seeds),
    ("requests", requests, requests::seeds),
];
