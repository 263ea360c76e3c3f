//! Tests of `validate`.

use super::*;
use isopod_api::json;
use isopod_api::release::{Release, Selection};

fn error_messages(schema: Value, value: Value, old: Option<Value>) -> Vec<String> {
    let schema = Structural::new(&json!({"type": "object", "properties": {"a": schema}}));
    let wrapped = |value: Value| json!({"a": value});
    let (value, old) = (wrapped(value), old.map(wrapped));
    let errors = validate(&Path::root(), &value, old.as_ref(), &schema);
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn validation_error_messages_match_upstream() {
    for (schema, value, want) in [
        (
            json!({"type": "integer"}),
            json!("x"),
            "a: Invalid value: \"string\": a in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "string"}),
            json!(null),
            "a: Invalid value: \"null\": a in body must be of type string: \"null\"",
        ),
        (
            json!({"type": "string", "maxLength": 2}),
            json!("abc"),
            "a: Too long: may not be more than 2 bytes",
        ),
        (
            json!({"type": "string", "minLength": 2}),
            json!("a"),
            "a: Invalid value: \"a\": a in body should be at least 2 chars long",
        ),
        (
            json!({"type": "string", "pattern": "^b$"}),
            json!("a"),
            "a: Invalid value: \"a\": a in body should match '^b$'",
        ),
        (
            json!({"type": "string", "format": "date"}),
            json!("today"),
            "a: Invalid value: \"today\": a in body must be of type date: \"today\"",
        ),
        (
            json!({"type": "integer", "maximum": 3}),
            json!(4),
            "a: Invalid value: 4: a in body should be less than or equal to 3",
        ),
        (
            json!({"type": "integer", "minimum": 3, "exclusiveMinimum": true}),
            json!(3),
            "a: Invalid value: 3: a in body should be greater than 3",
        ),
        (
            json!({"type": "integer", "multipleOf": 2}),
            json!(3),
            "a: Invalid value: 3: a in body should be a multiple of 2",
        ),
        (
            json!({"type": "array", "items": {"type": "string"}, "maxItems": 1}),
            json!(["a", "b"]),
            "a: Too many: 2: must have at most 1 item",
        ),
        (
            json!({"type": "array", "items": {"type": "string"}, "minItems": 1}),
            json!([]),
            "a: Invalid value: 0: a in body should have at least 1 items",
        ),
        (
            json!({"type": "array", "items": {"type": "integer"}}),
            json!([1, "b"]),
            "a[1]: Invalid value: \"string\": a[1] in body must be of type integer: \"string\"",
        ),
        (json!({"type": "object", "required": ["b"]}), json!({}), "a.b: Required value"),
        (
            json!({"type": "string", "enum": ["x", "y"]}),
            json!("z"),
            "a: Unsupported value: \"z\": supported values: \"x\", \"y\"",
        ),
    ] {
        assert_eq!(error_messages(schema, value, None), [want]);
    }
}

#[test]
fn values_matching_the_schema_are_accepted() {
    let int_or_string =
        json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
    for (schema, value) in [
        (int_or_string.clone(), json!(1)),
        (int_or_string, json!("50%")),
        (json!({"type": "number"}), json!(1)),
        (json!({"type": "number", "multipleOf": 0.01}), json!(1_234_567.89)),
        (json!({"type": "integer"}), json!(2.0)),
        (json!({"type": "string", "nullable": true}), json!(null)),
        (json!({"type": "string", "format": "made-up"}), json!("x")),
        (json!({"type": "object", "additionalProperties": {"type": "integer"}}), json!({"x": 1})),
    ] {
        assert_eq!(error_messages(schema, value, None), Vec::<String>::new());
    }
}

#[test]
fn one_of_and_not_violations_are_reported() {
    let one_of = json!({"type": "object", "properties": {"b": {"type": "integer"}, "c": {"type": "integer"}},
        "oneOf": [{"required": ["b"]}, {"required": ["c"]}]});
    assert_eq!(error_messages(one_of.clone(), json!({"b": 1}), None), Vec::<String>::new());
    assert_eq!(
        error_messages(one_of.clone(), json!({"b": 1, "c": 1}), None),
        [
            "<nil>: Invalid value: \"\": \"a\" must validate one and only one schema (oneOf). Found 2 valid alternatives"
        ]
    );
    assert_eq!(
        error_messages(one_of, json!({}), None),
        [
            "<nil>: Invalid value: \"\": \"a\" must validate one and only one schema (oneOf). Found none valid",
            "a.b: Required value"
        ]
    );
    let not = json!({"type": "string", "not": {"enum": ["x"]}});
    assert_eq!(
        error_messages(not, json!("x"), None),
        ["<nil>: Invalid value: \"\": \"a\" must not validate the schema (not)"]
    );
}

#[test]
fn ratcheting_accepts_unchanged_invalid_values() {
    let schema = json!({"type": "object", "properties": {"b": {"type": "integer"}, "c": {"type": "string"},
        "d": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items":
            {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}}}});
    let old = json!({"b": "bad", "c": "x", "d": [{"k": "1", "v": "bad"}]});
    let new = json!({"b": "bad", "c": "y", "d": [{"k": "0", "v": 1}, {"k": "1", "v": "bad"}]});
    assert_eq!(error_messages(schema.clone(), new.clone(), Some(old)), Vec::<String>::new());
    assert_eq!(error_messages(schema, new, None).len(), 2);
}

#[test]
fn large_integers_are_exact() {
    let odd = (1_i64 << 53) + 1;
    for (schema, value) in [
        (json!({"type": "integer", "maximum": odd - 1}), json!(odd)),
        (json!({"type": "integer", "multipleOf": 2}), json!(odd)),
        (json!({"type": "integer"}), json!(1e30)),
    ] {
        assert_eq!(error_messages(schema, value, None).len(), 1);
    }
}

#[test]
fn ratcheting_does_not_change_which_branches_match() {
    let of_type = |ty: &str| json!({"properties": {"type": {"enum": [ty]}}});
    let old = json!({"type": "A", "size": 1});
    for (key, branches, count) in [
        ("oneOf", json!([of_type("A"), of_type("B")]), 0),
        ("not", of_type("B"), 0),
        ("allOf", json!([of_type("B")]), 2),
    ] {
        let mut schema = json!({"type": "object", "properties": {"type": {"type": "string"}, "size": {"type": "integer"}}});
        schema[key] = branches;
        assert_eq!(
            error_messages(schema, json!({"type": "A", "size": 2}), Some(old.clone())).len(),
            count,
            "{key}"
        );
    }
}

#[test]
fn ratcheting_sees_into_atomic_maps_and_ignores_the_order_of_keyed_items() {
    let atomic = json!({"type": "object", "x-kubernetes-map-type": "atomic", "additionalProperties": {"type": "integer"}});
    assert_eq!(
        error_messages(atomic, json!({"b": "bad", "c": 2}), Some(json!({"b": "bad", "c": 1}))),
        [""; 0]
    );
    let keyed = json!({"type": "array", "maxItems": 1, "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "properties": {"k": {"type": "integer"}}}});
    let old = json!([{"k": 1}, {"k": 2}]);
    assert_eq!(error_messages(keyed.clone(), json!([{"k": 2}, {"k": 1}]), Some(old.clone())), [""; 0]);
    assert_eq!(error_messages(keyed, json!([{"k": 2}, {"k": 3}]), Some(old)).len(), 1);
}

#[test]
fn formats_are_validated_from_the_release_that_has_them() {
    isopod_testkit::own_process!();
    for (ty, format, value, want) in [
        ("integer", "int32", json!(3_000_000_000_i64), [false, false, true, true]),
        ("string", "k8s-short-name", json!("A.b"), [false, true, true, true]),
    ] {
        for (release, is_refused) in Release::served().zip(want) {
            Selection::of(release).apply();
            let errors = error_messages(json!({"type": ty, "format": format}), value.clone(), None);
            assert_eq!(!errors.is_empty(), is_refused, "{release}: {format}");
        }
    }
}
