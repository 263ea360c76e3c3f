//! Classes of resource names, as upstream's `pkg/apis/core/v1/helper`.

use isopod_api::names::is_qualified_name;

/// The prefix of huge page resources, followed by the page size.
pub const HUGE_PAGES: &str = "hugepages-";

/// Whether Kubernetes defines the resource: its name has no domain, or one that ends in `kubernetes.io`.
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether this is the name of an extended resource. It must still be valid as a quota's `requests.NAME`.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && is_qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether the resource can be set at pod level (KEP-2837).
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_names_are_native_extended_or_pod_level() {
        for (name, want) in [
            ("cpu", [true, false, true]),
            ("hugepages-2Mi", [true, false, true]),
            ("ephemeral-storage", [true, false, false]),
            ("kubernetes.io/gpu", [true, false, false]),
            ("notkubernetes.io/gpu", [true, false, false]),
            ("example.com/gpu", [false, true, false]),
            ("requests.example.com/gpu", [false, false, false]),
            ("example.com/", [false, false, false]),
            ("example.com/../gpu", [false, false, false]),
        ] {
            assert_eq!([is_native(name), is_extended(name), is_pod_level(name)], want, "{name}");
        }
    }
}
