//! Converts YAML to the same JSON as upstream.

use super::Error;
use super::lookalike::Lookalikes;
use super::scalar::Scalar;
use super::text::text;
use super::tree::{Data, Entry, First, Node, parse};
use crate::{Map, Value};

/// A parsed document.
#[derive(Clone, Debug, PartialEq)]
pub struct Read {
    /// The first document; null if there is none.
    pub value: Value,
    /// One message per duplicate key, in upstream's wording. The last value wins.
    pub duplicates: Vec<String>,
    /// Lookalike characters that may explain an unintended reading.
    pub lookalikes: Lookalikes,
}

/// Parses the first document.
///
/// # Errors
/// If it is invalid YAML or cannot be represented as JSON.
pub fn read(bytes: &[u8]) -> Result<Read, Error> {
    let First { root, lookalikes, .. } = parse(&text(bytes)?)?;
    let mut duplicates = Vec::new();
    let value = value(root, &mut duplicates)?;
    Ok(Read { value, duplicates, lookalikes })
}

fn value(node: Node, duplicates: &mut Vec<String>) -> Result<Value, Error> {
    Ok(match node.data {
        Data::Scalar { text, scalar, .. } => match scalar {
            Scalar::Null => Value::Null,
            Scalar::Bool(value) => Value::Bool(value),
            Scalar::Integer(number) => integer(number),
            Scalar::Float(number) if !number.is_finite() => {
                return Err(Error::new(node.line, format!("{text} is no number of JSON")));
            }
            Scalar::Float(number) => float(number),
            Scalar::Text => Value::from(text),
        },
        Data::List(items) => {
            Value::Array(items.into_iter().map(|item| value(item, duplicates)).collect::<Result<_, _>>()?)
        }
        Data::Map(entries) => {
            let mut map = Map::new();
            for Entry { key, value: node, .. } in entries {
                let (key, line) = (name(&key)?, node.line);
                let value = value(node, duplicates)?;
                if map.insert(key.clone(), value).is_some() && duplicates.len() < crate::codec::PROBLEMS_MAX {
                    duplicates.push(format!("line {line}: key {key:?} already set in map"));
                }
            }
            Value::Object(map)
        }
    })
}

fn integer(number: i128) -> Value {
    match (i64::try_from(number), u64::try_from(number)) {
        (Ok(number), _) => number.into(),
        (_, Ok(number)) => number.into(),
        _ => (number as f64).into(),
    }
}

/// JSON has one form for `3` and `3.0`.
fn float(number: f64) -> Value {
    // Both ends are exact as floats; below the upper one a number is within the range.
    let whole = number.fract() == 0.0 && (-(2f64.powi(63))..2f64.powi(64)).contains(&number);
    if whole { integer(number as i128) } else { number.into() }
}

/// Converts a key to a string.
pub(super) fn name(key: &Node) -> Result<String, Error> {
    let Data::Scalar { text, scalar, .. } = &key.data else {
        return Err(Error::new(key.line, "a list or a mapping cannot be a key"));
    };
    Ok(match scalar {
        Scalar::Null => return Err(Error::new(key.line, "a key is missing, or null")),
        Scalar::Bool(value) => value.to_string(),
        Scalar::Integer(number) => number.to_string(),
        Scalar::Float(number) => float_name(*number),
        Scalar::Text => text.clone(),
    })
}

/// Formats a float as Go does with format `g` and the shortest 32-bit precision.
fn float_name(number: f64) -> String {
    let number = number as f32;
    if !number.is_finite() {
        return if number.is_nan() {
            ".nan"
        } else if number > 0.0 {
            ".inf"
        } else {
            "-.inf"
        }
        .to_owned();
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..6).contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}
