//! Functions on objects of any kind.

use crate::view::View;
use crate::view::meta::Condition;
use crate::{Map, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Splits an `apiVersion`, such as `apps/v1` or `v1`, into group and version.
pub fn split_api_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

/// `apps/v1`, or `v1` in the core group.
pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// Converts a dynamic value to a typed object.
///
/// The conversion goes through JSON text. Typed objects are already deserialized from text for API responses, and a
/// second deserializer would duplicate all that code in the binary.
///
/// # Errors
/// If the value does not match the type.
pub fn typed<K: DeserializeOwned>(value: &Value) -> serde_json::Result<K> {
    serde_json::from_str(&value.to_string()).map_err(without_place)
}

/// Removes the line and column, which refer to intermediate JSON that the user never sees.
fn without_place(error: serde_json::Error) -> serde_json::Error {
    let (text, place) = (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    serde::de::Error::custom(text.strip_suffix(&place).unwrap_or(&text))
}

/// Converts a typed object to a dynamic value, through JSON text for the same reason as [`typed`].
///
/// # Panics
/// If the type cannot be serialized as JSON, which is never the case for API objects.
pub fn value_of<K: Serialize + ?Sized>(object: &K) -> Value {
    let text = serde_json::to_vec(object).expect("a typed object is always JSON");
    Value::from_json(&text).expect("what was written can be read")
}

fn as_map(value: &mut Value) -> &mut Map {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("just made an object")
}

/// The object at `key`, created if it is absent or of another type.
pub fn child_mut<'a>(value: &'a mut Value, key: &str) -> &'a mut Map {
    as_map(as_map(value).get_or_insert_with(key, || Value::Object(Map::new())))
}

/// Sets a condition in an object's status, in place of one of the same type. The transition time changes only with
/// the condition's status.
pub fn set_condition(object: &mut Value, mut condition: Value) {
    let conditions = child_mut(object, "status").get_or_insert_with("conditions", || Value::Null);
    if !conditions.is_array() {
        *conditions = crate::json!([]);
    }
    let Some(conditions) = conditions.as_array_mut() else { return };
    let new = Condition::of(&condition);
    match conditions.iter_mut().find(|old| Condition::of(old).type_() == new.type_()) {
        Some(old) => {
            if Condition::of(old).status() == new.status() {
                // Unlike `set`, this keeps a null, which is the canonical form of the zero time.
                condition[Condition::LAST_TRANSITION_TIME.name()] =
                    Condition::of(old).last_transition_time().json().clone();
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn typed_conversion_error_has_no_line_or_column() {
        let fault = typed::<Vec<String>>(&json!(["a", 7])).unwrap_err();
        assert_eq!(fault.to_string(), "invalid type: integer `7`, expected a string");
    }

    #[test]
    fn a_condition_keeps_its_transition_time_until_its_status_changes() {
        fn condition(kind: &str, status: &str, reason: &str, time: &str) -> Value {
            json!({"type": kind, "status": status, "reason": reason, "lastTransitionTime": time})
        }
        let mut object = json!({});
        set_condition(&mut object, condition("A", "True", "First", "1"));
        set_condition(&mut object, condition("B", "True", "First", "2"));
        set_condition(&mut object, condition("A", "True", "Second", "3"));
        set_condition(&mut object, condition("B", "False", "Second", "4"));
        let want = vec![condition("A", "True", "Second", "1"), condition("B", "False", "Second", "4")];
        assert_eq!(object["status"]["conditions"], Value::from(want));
    }
}
