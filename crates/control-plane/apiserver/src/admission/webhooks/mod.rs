//! The MutatingAdmissionWebhook and ValidatingAdmissionWebhook plugins.
//!
//! As in upstream, mutating webhooks are called serially, ordered by configuration name and then as listed, those of
//! static manifests first; validating webhooks are called in parallel. `failurePolicy` applies only to failed calls, not
//! to denials.

mod call;
mod configured;
mod hook;
mod mutating;
mod validating;

pub(super) use mutating::Mutating;
pub(super) use validating::Validating;
