//! What users do: the [actions](Action) of a script, and the [`User`] who carries them out as kubectl would.
//!
//! The user reads the store directly, so its view is never stale, and only writes pass through an API server.

mod action;
mod api;
mod drain;
mod rollout;
mod user;

pub use action::{Action, Propagation, TaintEffect};
pub use user::User;
