//! Endpoints and EndpointSlices.

mod columns;
mod validate;

use isopod_api::Value;
use isopod_api::field::Path;

use super::Strategy;
use super::ip::{ip_warning, item_warnings, list_warnings};
use super::shared::{count_change, items_mut, list_at, remove};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "",
        kind: "Endpoints",
        create_on_update: true,
        validate: validate::endpoints,
        validate_update: |new, _, context| validate::endpoints(new, context),
        warnings: |endpoints, _| address_warnings(endpoints),
        columns: columns::ENDPOINTS,
        row: columns::endpoints,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "discovery.k8s.io",
        kind: "EndpointSlice",
        generation: true,
        prepare_for_create: |new, _| drop_topology(new, &Value::Null),
        prepare_for_update: |new, old, _| {
            drop_topology(new, old);
            // Labels assign an EndpointSlice to its Service.
            count_change(new, old, "metadata.labels");
        },
        warnings: slice_warnings,
        validate: validate::slice,
        validate_update: validate::slice_update,
        columns: columns::ENDPOINT_SLICE,
        row: columns::endpoint_slice,
        ..Strategy::DEFAULT
    },
];

/// `deprecatedTopology` cannot be written, and lasts until the endpoints change. A node name in it moves to `nodeName`.
fn drop_topology(new: &mut Value, old: &Value) {
    const TOPOLOGY: &str = "deprecatedTopology";
    const HOSTNAME: &str = "kubernetes.io/hostname";
    if list_at(new, "endpoints").iter().all(|e| e.get(TOPOLOGY).is_none())
        || new["endpoints"] == old["endpoints"]
    {
        return;
    }
    for endpoint in items_mut(new, "/endpoints") {
        let node = endpoint[TOPOLOGY][HOSTNAME].clone();
        let is_known = list_at(old, "endpoints").iter().any(|was| was[TOPOLOGY][HOSTNAME] == node);
        let is_name =
            node.as_str().is_some_and(|name| isopod_api::names::is_dns1123_subdomain(name).is_empty());
        if is_known && is_name && endpoint.get("nodeName").is_none() {
            endpoint["nodeName"] = node;
        }
        remove(endpoint, "", TOPOLOGY);
    }
}

fn slice_warnings(slice: &Value, old: Option<&Value>) -> Vec<String> {
    if slice["addressType"] == "FQDN" {
        return Vec::from_iter(
            old.is_none().then(|| "spec.addressType: FQDN endpoints are deprecated".to_owned()),
        );
    }
    // The controllers write no unusual addresses.
    let manager = slice["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"].as_str();
    if matches!(manager, Some("endpointslice-controller.k8s.io" | "endpointslicemirroring-controller.k8s.io"))
    {
        return Vec::new();
    }
    let of_endpoint = |(i, endpoint): (usize, &Value)| {
        list_warnings(endpoint, "addresses", &Path::new("endpoints").index(i).child("addresses"), ip_warning)
    };
    list_at(slice, "endpoints").iter().enumerate().flat_map(of_endpoint).collect()
}

fn address_warnings(endpoints: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, subset) in list_at(endpoints, "subsets").iter().enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            warnings.extend(item_warnings(subset, list, &Path::new("subsets").index(i).child(list)));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn endpoint_slice_label_change_increments_generation() {
        let slice = |labels: Value, annotation: &str| json!({"metadata": {"generation": 3, "labels": labels, "annotations": {"a": annotation}}});
        let old = slice(json!({"a": "b"}), "b");
        for (mut new, generation) in [(slice(json!({"a": "b"}), "c"), 3), (slice(json!({"a": "c"}), "b"), 4)]
        {
            (STRATEGIES[1].prepare_for_update)(&mut new, &old, &crate::kinds::Context::TEST);
            assert_eq!(new["metadata"]["generation"], generation);
        }
    }
}
