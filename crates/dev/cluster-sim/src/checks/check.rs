//! What a check is, and what it finds.

use serde::{Deserialize, Serialize};

use crate::world::{Occurrence, World};

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The rule's name, such as `statefulset-one-pod-per-ordinal`. A script is shortened while it breaks the same rule.
    pub rule: String,
    /// What happened, with the names of the objects.
    pub detail: String,
}

/// The result of a check.
pub type Verdict = Result<(), Violation>;

/// Fails unless a condition holds.
pub fn require(holds: bool, rule: &str, detail: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(Violation { rule: rule.to_owned(), detail: detail() }) }
}

/// A rule or a few related ones, with what they remember.
pub trait Check: Send {
    /// Safety: called for every occurrence, after `world` has applied it. A violation ends the run.
    fn observe(&mut self, _occurrence: &Occurrence, _world: &World) -> Verdict {
        Ok(())
    }

    /// Liveness: called repeatedly after the script and its faults have ended. A violation means "not yet", and ends the
    /// run only if the cluster never gets there.
    fn settled(&self, _world: &World) -> Verdict {
        Ok(())
    }
}
