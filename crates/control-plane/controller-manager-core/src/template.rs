//! Pod template hashes and equality.
//!
//! The hash is FNV-1a over the template's JSON, in upstream's vowel-free alphabet; its bytes need not equal
//! upstream's, since an existing ReplicaSet is recognised by its template and never by its hash.

use isopod_api::Value;
use isopod_api::fnv::fnv32a;
use isopod_api::names::SUFFIX_ALPHABET;
use isopod_api::object::value_of;
use isopod_api::schema::Node;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde::Serialize;

/// Label that tells the ReplicaSets of a Deployment apart.
pub const POD_TEMPLATE_HASH: &str = "pod-template-hash";

/// Encodes a number's decimal digits in an alphabet that cannot form words.
pub fn safe_encode(text: &str) -> String {
    text.bytes().map(|byte| char::from(SUFFIX_ALPHABET[usize::from(byte) % SUFFIX_ALPHABET.len()])).collect()
}

/// Hash of a value, with the count of collisions met so far.
pub fn hash<T: Serialize>(value: &T, collisions: Option<i32>) -> String {
    hash_json(serde_json::to_vec(value).expect("a typed object is always JSON"), collisions)
}

/// Hash of JSON text, with the count of collisions met so far.
pub(crate) fn hash_json(mut bytes: Vec<u8>, collisions: Option<i32>) -> String {
    if let Some(count) = collisions {
        bytes.extend_from_slice(&count.to_le_bytes());
    }
    safe_encode(&fnv32a(&bytes).to_string())
}

/// Whether two templates are equal apart from the hash label.
pub fn equal_ignoring_hash(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    let strip = |template: &PodTemplateSpec| {
        let mut copy = template.clone();
        if let Some(labels) = copy.metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
            labels.remove(POD_TEMPLATE_HASH);
        }
        copy
    };
    let (a, b) = (strip(a), strip(b));
    a == b || equal(value_of(&a), value_of(&b))
}

/// Upstream's semantic equality of two templates. An empty list or map equals an absent one, but an empty optional
/// object does not: `namespaceSelector: {}` selects all namespaces.
pub fn equal(mut a: Value, mut b: Value) -> bool {
    let kind = isopod_api::facts::builtin().kind("", "v1", "PodTemplate");
    let schema = kind.and_then(|kind| kind.schema.field("template")).map(|field| field.node());
    prune(&mut a, schema);
    prune(&mut b, schema);
    a == b
}

/// Equality in which absent, null and empty are the same.
pub fn semantically_equal<T: Serialize>(a: &T, b: &T) -> bool {
    let normal = |value: &T| {
        let mut value = value_of(value);
        prune(&mut value, None);
        value
    };
    normal(a) == normal(b)
}

/// Removes what is null or empty, except objects that are pointers in `schema`. Returns whether nothing is left.
fn prune(value: &mut Value, schema: Option<Node<'_>>) -> bool {
    match value {
        Value::Null => true,
        Value::Object(map) => {
            map.retain(|name, inner| {
                let field = schema.and_then(|schema| schema.field(name));
                let empty = prune(inner, field.map(|field| field.node()));
                !empty || (matches!(inner, Value::Object(_)) && field.is_some_and(|field| field.is_pointer()))
            });
            map.is_empty()
        }
        Value::Array(items) => {
            for item in items.iter_mut() {
                prune(item, schema.and_then(Node::element));
            }
            items.is_empty()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn template(value: Value) -> PodTemplateSpec {
        isopod_api::object::typed(&value).unwrap()
    }

    #[test]
    fn template_equality_ignores_the_hash_label_and_empty_fields() {
        let a = template(
            json!({"metadata":{"labels":{"a":"b","pod-template-hash":"x"}},"spec":{"containers":[]}}),
        );
        let b = template(
            json!({"metadata":{"labels":{"a":"b"},"annotations":{}},"spec":{"containers":[],"volumes":[]}}),
        );
        assert!(equal_ignoring_hash(&a, &b));
        let c = template(json!({"metadata":{"labels":{"a":"c"}},"spec":{"containers":[]}}));
        assert!(!equal_ignoring_hash(&a, &c));
    }

    #[test]
    fn hash_is_stable_and_changes_with_the_collision_count() {
        let a = template(json!({"spec":{"containers":[{"name":"a","image":"b"}]}}));
        assert_eq!(hash(&a, None), hash(&a.clone(), None));
        assert_ne!(hash(&a, None), hash(&a, Some(1)));
        assert!(hash(&a, None).bytes().all(|byte| SUFFIX_ALPHABET.contains(&byte)));
    }

    #[test]
    fn an_empty_optional_object_differs_from_an_absent_one() {
        let with = |term: Value| {
            template(json!({"spec": {"containers": [],
                "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}}))
        };
        let all = with(json!({"topologyKey": "k", "namespaceSelector": {}}));
        assert!(!equal_ignoring_hash(&all, &with(json!({"topologyKey": "k"}))));
        let spelt_out = with(json!({"topologyKey": "k", "namespaceSelector": {"matchLabels": {}}}));
        assert!(equal_ignoring_hash(&all, &spelt_out));
        let from_go = json!({"metadata": {"creationTimestamp": null}, "spec": {"containers": [{"name": "c", "resources": {}}]}});
        assert!(equal(from_go, json!({"spec": {"containers": [{"name": "c"}]}})));
    }
}
