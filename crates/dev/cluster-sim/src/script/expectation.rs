//! What a hand-written script expects of the objects in the store.

use std::collections::BTreeSet;

use isopod_api::Value;
use serde::{Deserialize, Serialize};

use super::flow::flow;
use super::{Span, Target, is_default};
use crate::checks::{Verdict, require};
use crate::world::{World, describe};

/// A state that must be reached `within` a time, and then hold after every write for as long as it `lasts`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// The object, which must exist. With a `count`, all that match. The kind may be `Event`.
    pub of: Target,
    /// Exactly so many of the objects have the fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// Some fields of the object. A field that is `null` must be absent, each item of a list must match some item, and
    /// an empty list must be empty or absent. A `*` in a string stands for any text. Since the API omits
    /// them, `0`, `false` and `""` also match an absent field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has: Value,
    /// How long the step waits for the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub within: Span,
    /// How long the state must stay.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lasts: Span,
}

impl Expectation {
    /// Whether the objects are in the state. The ways to fail are different rules, so that shortening does not turn a
    /// wrong field into a missing object.
    pub fn check(&self, world: &World) -> Verdict {
        let kind = &self.of.kind;
        let objects = if kind == "Event" { &world.events } else { &world.objects };
        let has_fields = |object: &Value| self.has.is_null() || contains(object, &self.has);
        if let Some(count) = self.count {
            let mut found = self.of.matching(objects);
            found.retain(|object| has_fields(object));
            let rule = if found.is_empty() { "expect-missing" } else { "expect-count" };
            return require(found.len() == count, rule, || {
                let names: Vec<_> = found.iter().map(|object| describe(object)).collect();
                let colon = if names.is_empty() { "" } else { ": " };
                format!("{} of kind {kind} match, not {count}{colon}{}", names.len(), names.join(", "))
            });
        }
        let Some(object) = self.of.resolve(objects) else {
            return require(false, "expect-missing", || format!("no {kind} matches"));
        };
        require(has_fields(object), "expect-fields", || {
            format!(
                "{} has {}, not {}",
                describe(object),
                flow(&project(object, &[&self.has])),
                flow(&self.has)
            )
        })
    }
}

fn contains(whole: &Value, part: &Value) -> bool {
    let items = whole.as_array().map_or(&[][..], Vec::as_slice);
    match part {
        _ if whole.is_null() && is_zero(part) => true,
        Value::Object(fields) => fields.iter().all(|(name, part)| contains(&whole[&**name], part)),
        Value::Array(parts) if parts.is_empty() => items.is_empty(),
        Value::Array(parts) => parts.iter().all(|part| items.iter().any(|item| contains(item, part))),
        Value::String(pattern) => whole.as_str().is_some_and(|text| fits(text, pattern)),
        _ => whole == part,
    }
}

fn is_zero(value: &Value) -> bool {
    value.as_u64() == Some(0) || value.as_bool() == Some(false) || value.as_str() == Some("")
}

fn fits(text: &str, pattern: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return text == pattern };
    let ends_fit = |text: &str| (0..=text.len()).filter_map(|at| text.get(at..)).any(|end| fits(end, rest));
    text.strip_prefix(start).is_some_and(ends_fit)
}

/// The fields of `whole` that any of the `parts` names, also in the items of lists.
fn project(whole: &Value, parts: &[&Value]) -> Value {
    if let Value::Array(items) = whole {
        let parts: Vec<_> = parts.iter().filter_map(|part| part.as_array()).flatten().collect();
        return Value::Array(items.iter().map(|item| project(item, &parts)).collect());
    }
    let named = parts.iter().filter_map(|part| part.as_object()).flat_map(|fields| fields.keys());
    let names: BTreeSet<_> = named.collect();
    if names.is_empty() {
        return whole.clone();
    }
    let field = |name: &str| project(&whole[name], &parts.iter().map(|part| &part[name]).collect::<Vec<_>>());
    Value::Object(names.into_iter().map(|name| (name.clone(), field(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Setup;
    use crate::script::flow::from_value;

    fn check(text: &str) -> Verdict {
        let read = |text: &str| isopod_api::yaml::read(text.as_bytes()).unwrap().value;
        let mut world = World::new(Setup::default());
        world.objects.insert(read("{kind: Pod, metadata: {name: a, uid: a}, list: [{a: 1, b: 2}, {a: 3}]}"));
        world.objects.insert(read("{kind: Pod, metadata: {name: b, uid: b}}"));
        world.events.insert(read("{kind: Event, metadata: {name: e, uid: e}, message: 'one, two, three'}"));
        from_value::<Expectation>(&read(text)).unwrap().check(&world)
    }

    #[test]
    fn a_failure_shows_the_objects_or_the_named_fields() {
        let detail = |text| check(text).unwrap_err().detail;
        assert_eq!(detail("{of: {kind: Pod}, count: 1}"), "2 of kind Pod match, not 1: Pod a, Pod b");
        assert_eq!(
            detail("{of: {kind: Pod}, has: {list: [{a: 2}]}}"),
            "Pod a has {list: [{a: 1}, {a: 3}]}, not {list: [{a: 2}]}"
        );
    }

    #[test]
    fn fields_items_and_counts_are_compared() {
        for (text, broken) in [
            ("{of: {kind: Pod}, has: {status: {replicas: 0, ready: false, reason: ''}}}", None),
            ("{of: {kind: Pod}, has: {status: {replicas: 1}}}", Some("expect-fields")),
            ("{of: {kind: Pod}, has: {list: [{a: 0}]}}", Some("expect-fields")),
            ("{of: {kind: Pod}, has: {list: [{a: 3}, {b: 2}], spec: null}}", None),
            ("{of: {kind: Pod}, has: {list: [{a: 3, b: 2}]}}", Some("expect-fields")),
            ("{of: {kind: Pod}, has: {list: null}}", Some("expect-fields")),
            ("{of: {kind: Pod}, count: 1, has: {list: []}}", None),
            ("{of: {kind: Pod}, count: 1}", Some("expect-count")),
            ("{of: {kind: Event}, has: {message: 'one*two*'}}", None),
            ("{of: {kind: Event}, has: {message: '*two'}}", Some("expect-fields")),
            ("{of: {kind: Event}, has: {message: 'two*'}}", Some("expect-fields")),
            ("{of: {kind: Event}, has: {reason: '*'}}", Some("expect-fields")),
            ("{of: {kind: Job}, count: 0}", None),
            ("{of: {kind: Job}}", Some("expect-missing")),
        ] {
            assert_eq!(check(text).err().map(|violation| violation.rule).as_deref(), broken, "{text}");
        }
    }
}
