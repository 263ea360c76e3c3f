//! Fuzz target for CRD schemas and their objects. See fuzz/README.md.
//!
//! Random text is rarely a schema, so the input is interpreted as instructions to build one. Built only for tests or
//! with the `fuzzing` feature.

use isopod_api::{Value, json};

use crate::{Part, Version, definition};

/// A fuzz target: name, function and seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("schemas", schemas, seeds)];

const NAMES: [&str; 8] = ["a", "b", "spec", "status", "metadata", "kind", "apiVersion", ""];
const TEXTS: [&str; 8] = ["", "a", "^a+$", "[", "date", "int32", "atomic", "-1.5"];
const TYPES: [&str; 8] = ["object", "array", "string", "integer", "number", "boolean", "object", ""];
const RULES: [&str; 8] = [
    "self == oldSelf",
    "has(self.a) && self.a != null",
    "self.all(x, self.exists_one(y, x == y))",
    "self.size() > 0",
    "self > 1",
    "self.matches('^a+$')",
    "self.metadata.name.startsWith('a')",
    "dyn(self) == 1 || dyn(self).spec == 'a'",
];
const DEPTH_MAX: usize = 12;

/// The fuzzer's input as instructions. Once it is exhausted, nothing more is generated.
struct Input<'i>(&'i [u8]);

impl Input<'_> {
    fn next(&mut self) -> usize {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        usize::from(*first)
    }

    fn of<'t>(&mut self, texts: &[&'t str; 8]) -> &'t str {
        texts[self.next() % 8]
    }

    fn value(&mut self, depth: usize) -> Value {
        match self.next() % 9 {
            0 => Value::Null,
            1 => json!(self.next().is_multiple_of(2)),
            2 => json!(self.next()),
            3 => json!(self.next() as f64 / 4.0 - 9.0),
            4 | 5 => self.of(&TEXTS).into(),
            _ if depth > DEPTH_MAX => Value::Null,
            6 => (0..self.next() % 4).map(|_| self.value(depth + 1)).collect(),
            _ => (0..self.next() % 5).map(|_| (self.of(&NAMES).to_owned(), self.value(depth + 1))).collect(),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        let mut schema = json!({});
        let ty = self.of(&TYPES);
        if !ty.is_empty() {
            schema["type"] = ty.into();
        }
        for _ in 0..self.next() % 6 {
            let below = depth < DEPTH_MAX;
            let (key, value) = match self.next() % 21 {
                0..4 if below => {
                    let mut properties = json!({});
                    for _ in 0..self.next() % 5 {
                        let name = self.of(&NAMES);
                        properties[name] = self.schema(depth + 1);
                    }
                    ("properties", properties)
                }
                4 | 5 if below => ("items", self.schema(depth + 1)),
                6 if below => ("additionalProperties", self.schema(depth + 1)),
                7 if below => (["allOf", "anyOf", "oneOf"][self.next() % 3], json!([self.schema(depth + 1)])),
                8 if below => ("not", self.schema(depth + 1)),
                9 => ("default", self.value(depth)),
                10 => ("required", json!([self.of(&NAMES)])),
                11 => ("enum", json!([self.value(depth)])),
                12 => (["pattern", "format"][self.next() % 2], self.of(&TEXTS).into()),
                13 => {
                    (["minimum", "maximum", "multipleOf"][self.next() % 3], json!(self.next() as f64 / 2.0))
                }
                14 => (["minLength", "maxItems", "minProperties"][self.next() % 3], json!(self.next())),
                15 => ("x-kubernetes-list-type", ["set", "map", "atomic"][self.next() % 3].into()),
                16 => ("x-kubernetes-list-map-keys", json!([self.of(&NAMES)])),
                17 => ("x-kubernetes-preserve-unknown-fields", true.into()),
                18 => ("x-kubernetes-embedded-resource", true.into()),
                19 => (
                    "x-kubernetes-validations",
                    json!([{"rule": self.of(&RULES), "messageExpression": "string(self)"}]),
                ),
                _ => (["nullable", "x-kubernetes-int-or-string"][self.next() % 2], true.into()),
            };
            schema[key] = value;
        }
        schema
    }
}

/// Validates and compiles a schema, and checks that pruning and defaulting an object are idempotent.
pub fn schemas(data: &[u8]) {
    let mut input = Input(data);
    let schema = input.schema(0);
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}}});
    let whole = json!({"metadata": {"name": "as.example.com"}, "status": {"storedVersions": ["v1"]},
        "spec": {"group": "example.com", "scope": "Cluster", "versions": [version],
            "names": {"plural": "as", "singular": "a", "kind": "A", "listKind": "AList"}}});
    let is_accepted = definition::validate(&whole, None, |_| Vec::new()).is_empty();
    let version = Version::new(&version);
    let old = input.value(0);
    let mut new = input.value(0);
    if version.prune(&mut new).is_err() {
        return;
    }
    let pruned = new.clone();
    assert_eq!(version.prune(&mut new), Ok(Vec::new()), "nothing is left to prune");
    assert_eq!(new, pruned);
    version.default(&mut new);
    if is_accepted {
        let once = new.clone();
        version.default(&mut new);
        assert_eq!(new, once, "defaults of what has them");
    }
    for part in [Part::Object, Part::Status] {
        version.validate(&new, Some(&old), part, |_| Vec::new(), &mut Vec::new());
        version.validate(&new, None, part, |_| Vec::new(), &mut Vec::new());
    }
}

fn seeds() -> Vec<Vec<u8>> {
    vec![vec![0, 3, 0, 2, 0, 2, 1, 1, 2, 4, 7, 3], (0..=255).collect(), (0..=255).rev().collect()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_schemas_do_not_panic() {
        isopod_fuzzing::run_random(TARGETS, "schemas", std::iter::repeat_n(200, 20_000));
    }
}
