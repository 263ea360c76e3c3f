//! The group and versions of the resource metrics API.

/// The API group of resource metrics.
pub(crate) const GROUP: &str = "metrics.k8s.io";

/// Whether a group version is one of the built-in resource metrics API.
pub(crate) fn is_built_in(group: &str, version: &str) -> bool {
    group == GROUP && isopod_api::facts::builtin().resource(GROUP, version, "nodes").is_some()
}
