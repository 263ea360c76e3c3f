//! What upstream changed between releases without a feature gate, by component.
//!
//! A change is named after the new behaviour. Once the oldest release that is served has it, the constant and the old
//! behaviour are deleted.

pub mod controllers;
pub mod kinds;
pub mod kubelet;
pub mod requests;
pub mod scheduler;

use super::{Release, Selection};

/// A behaviour that a release introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change(Release);

impl Change {
    /// A change of the release with this minor version.
    const fn since(minor: u8) -> Change {
        assert!(minor > Release::OLDEST.minor(), "all releases that are served have this change");
        Change(Release::from_minor(minor))
    }

    /// Whether this process has it. As in upstream, `--emulated-version` does not undo it.
    pub fn is_on(self) -> bool {
        Selection::current().binary >= self.0
    }

    /// Whether the emulated release has it, for what upstream looks up by that version.
    pub fn is_emulated(self) -> bool {
        Selection::current().emulated >= self.0
    }
}
