//! What fuzz targets share: reading input as instructions, a safe place for files, and seeded runs in unit tests.
//!
//! Crates depend on it only for their tests and their `fuzzing` feature. See fuzz/README.md.

mod input;
mod mutation;
mod scratch;

pub use input::{Input, piece};
pub use mutation::{run_mutations, run_mutations_with_words, run_random};
pub use scratch::{Scratch, temporary_directory};

/// A fuzz target: its name, a function that panics only if an invariant is violated, and its seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);
