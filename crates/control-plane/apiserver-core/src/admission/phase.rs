//! The two phases of admission.

/// A phase of admission. All mutating plugins run before any validating plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionPhase {
    /// Plugins may change the object or reject the request.
    Mutating,
    /// Plugins see the final object and may only reject the request.
    Validating,
}
