//! The group and version of the resource metrics API.

/// The API group of resource metrics.
pub(crate) const GROUP: &str = "metrics.k8s.io";
pub(crate) const VERSION: &str = "v1beta1";
