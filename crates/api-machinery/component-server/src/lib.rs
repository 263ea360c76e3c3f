//! Common server code for components other than the API server: delegated authentication and authorization, and health
//! and metrics over TLS.
//!
//! Invariants: if the API server is unreachable, only health endpoints are accessible; only hashes of tokens are
//! cached.

pub mod checks;
mod delegated;
mod health;
mod introspection;
pub mod plain;
pub mod query;
mod recent;
pub mod traces;
pub mod zpages;

pub use delegated::{Action, AuthenticationError, CacheDurations, Delegated, reviewed_user};
pub use health::{Endpoint, ExtraPage, PageRenderer, serve};
pub use introspection::introspect;
