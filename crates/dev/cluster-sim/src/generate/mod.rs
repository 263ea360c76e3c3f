//! Turns a seed into a script.

use crate::script::Script;

/// The script of a seed.
pub fn script(seed: u64) -> Script {
    Script { seed, ..Script::default() }
}
