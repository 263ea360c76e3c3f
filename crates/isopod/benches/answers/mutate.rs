//! Mutations of an object: a field is removed, emptied, or given a wrong type, an out-of-range value or another
//! field's value.

use isopod_api::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Strings that few fields accept.
const ODD_TEXTS: [&str; 4] = ["Bogus", "Not_valid!", "", "a/b"];
const ODD_NUMBERS: [i64; 6] = [-1, 0, 1, 70_000, 1 << 31, 1 << 40];
/// Longer than any name may be.
const LONG: usize = 300;
/// How many values of same-named fields are tried; this covers the other values of an enum.
const OTHERS_MAX: usize = 6;

/// Sets a field to a value, or removes it.
#[derive(Clone, Debug)]
pub(crate) struct Mutation {
    /// Where, as a JSON pointer.
    pub(crate) at: String,
    value: Option<Value>,
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            _ if self.at.is_empty() => f.write_str("as it is"),
            Some(value) => {
                let text = value.to_string();
                write!(f, "{} = {}", self.at, text.chars().take(80).collect::<String>())
            }
            None => write!(f, "without {}", self.at),
        }
    }
}

impl Mutation {
    /// The identity mutation.
    pub(crate) fn none() -> Self {
        Self { at: String::new(), value: None }
    }

    /// The mutated object; unchanged if it lacks the field.
    pub(crate) fn of(&self, object: &Value) -> Value {
        let mut out = object.clone();
        let Some((parent, name)) = self.at.rsplit_once('/') else { return out };
        let name = name.replace("~1", "/").replace("~0", "~");
        match (out.pointer_mut(parent), &self.value) {
            (Some(Value::Object(map)), Some(value)) => _ = map.insert(name, value.clone()),
            (Some(Value::Object(map)), None) => _ = map.remove(&name),
            (Some(Value::Array(list)), value) => {
                let index = name.parse().unwrap_or(usize::MAX);
                match value {
                    _ if index >= list.len() => {}
                    Some(value) => list[index] = value.clone(),
                    None => _ = list.remove(index),
                }
            }
            _ => {}
        }
        out
    }
}

/// Values by the name of their field.
#[derive(Default)]
pub(crate) struct Pool(BTreeMap<String, BTreeSet<String>>);

impl Pool {
    /// Takes in the values of an object.
    pub(crate) fn add(&mut self, value: &Value) {
        match value {
            Value::Object(map) => {
                for (key, value) in map {
                    if let Some(text) = value.as_str() {
                        self.0.entry(key.to_string()).or_default().insert(text.to_owned());
                    }
                    self.add(value);
                }
            }
            Value::Array(list) => list.iter().for_each(|value| self.add(value)),
            _ => {}
        }
    }

    fn others(&self, key: &str, own: &str) -> impl Iterator<Item = Value> {
        let known = self.0.get(key).into_iter().flatten();
        known.filter(move |text| *text != own).take(OTHERS_MAX).map(|text| text.as_str().into())
    }
}

/// All mutations of an object, except of its type and name.
pub(crate) fn mutations(object: &Value, pool: &Pool) -> Vec<Mutation> {
    let mut out = Vec::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        if !matches!(key.as_str(), "apiVersion" | "kind") {
            walk(&format!("/{}", escaped(key)), key, value, pool, &mut out);
        }
    }
    out.retain(|mutation| {
        !matches!(mutation.at.as_str(), "/metadata" | "/metadata/name" | "/metadata/namespace")
    });
    out
}

fn escaped(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

fn walk(at: &str, key: &str, value: &Value, pool: &Pool, out: &mut Vec<Mutation>) {
    let mut values = vec![Value::Null];
    match value {
        Value::Object(map) => {
            values.extend([json!({}), json!([]), json!("text")]);
            for (key, value) in map {
                walk(&format!("{at}/{}", escaped(key)), key, value, pool, out);
            }
        }
        Value::Array(list) => {
            values.extend([json!([]), json!({}), json!("text"), json!([null])]);
            if let Some(first) = list.first() {
                values.push([list.as_slice(), std::slice::from_ref(first)].concat().into());
            }
            for (index, value) in list.iter().enumerate() {
                walk(&format!("{at}/{index}"), key, value, pool, out);
            }
        }
        Value::String(text) => {
            values.extend(ODD_TEXTS.map(Value::from));
            values.extend([json!("a".repeat(LONG)), json!(7), json!({})]);
            values.extend(pool.others(key, text));
        }
        Value::Number(_) => {
            values.extend(ODD_NUMBERS.map(Value::from));
            values.extend([json!("text"), json!("10%"), json!(1.5)]);
        }
        Value::Bool(own) => values.extend([json!(!own), json!("true"), json!(1)]),
        Value::Null => {}
    }
    let values = values.into_iter().filter(|new| new != value).map(Some);
    out.extend(std::iter::once(None).chain(values).map(|value| Mutation { at: at.to_owned(), value }));
}
