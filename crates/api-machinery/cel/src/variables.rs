//! The inputs of an evaluation.

use crate::authorization::{Check, Decision};
use crate::value::Value;

/// Supplies the values of variables. Objects are borrowed, not copied.
pub trait Variables {
    /// The value of a variable.
    fn get(&self, name: &str) -> Option<Value<'_>>;
    /// The decision for an authorization check, if it is already known.
    fn authorized(&self, _check: &Check) -> Option<Decision> {
        None
    }
    /// Whether the key `a-b` of a map without a schema can also be selected as `a__dash__b`.
    fn unescapes_keys(&self) -> bool {
        false
    }
}
