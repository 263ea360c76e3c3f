//! Field management (`metadata.managedFields`) and server-side apply.
//!
//! Follows upstream's structured-merge-diff. An update makes its manager the owner of the fields it changed. An apply
//! merges the configuration into the object, removes previously applied fields that no manager owns any more, and
//! conflicts if it would change fields owned by other managers.

mod apply;
mod declared;
mod last_applied;
mod managers;
mod merge;
mod overlay;
mod reconcile;
mod record;
mod set;
mod versions;
mod walk;
mod writable;

pub use apply::{Applied, Apply, Conflict, conflict_status};
pub use declared::undeclared;
pub use managers::{ManagerIdentity, Managers};
pub use overlay::{OverlayError, overlay};
pub use record::{keep_times, record_update};
pub use set::FieldSet;
pub use versions::Versions;
pub use walk::{Comparison, compare, fields_of};
pub use writable::Writable;
