//! Endpoints and EndpointSlices.

mod columns;
mod validate;

use isopod_api::Value;

use super::Strategy;
use super::shared::{at, int_at};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "",
        kind: "Endpoints",
        create_on_update: true,
        validate: validate::endpoints,
        validate_update: |new, _, context| validate::endpoints(new, context),
        columns: columns::ENDPOINTS,
        row: columns::endpoints,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "discovery.k8s.io",
        kind: "EndpointSlice",
        generation: true,
        prepare_for_update: |new, old, _| count_labels(new, old),
        validate: validate::slice,
        validate_update: validate::slice_update,
        columns: columns::ENDPOINT_SLICE,
        row: columns::endpoint_slice,
        ..Strategy::DEFAULT
    },
];

/// Labels assign an EndpointSlice to its Service, so changing them increments the generation.
fn count_labels(new: &mut Value, old: &Value) {
    fn labels(slice: &Value) -> Option<&Value> {
        at(slice, "metadata.labels").filter(|labels| !labels.is_null())
    }
    if labels(new) != labels(old)
        && let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut)
    {
        metadata.insert("generation", (int_at(old, "metadata.generation") + 1).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn slices_count_changes_of_labels() {
        let slice = |labels: Value, annotation: &str| json!({"metadata": {"generation": 3, "labels": labels, "annotations": {"a": annotation}}});
        let old = slice(json!({"a": "b"}), "b");
        for (mut new, generation) in [(slice(json!({"a": "b"}), "c"), 3), (slice(json!({"a": "c"}), "b"), 4)]
        {
            count_labels(&mut new, &old);
            assert_eq!(new["metadata"]["generation"], generation);
        }
    }
}
