//! The inputs of an evaluation.

use crate::authorization::{Check, Decision};
use crate::value::Value;

/// Supplies the values of variables. Objects are borrowed, not copied.
pub trait Variables {
    /// The value of a variable.
    fn get(&self, name: &str) -> Option<Value<'_>>;
    /// An answer of the authorisers, if it is known already.
    fn authorized(&self, _check: &Check) -> Option<Decision> {
        None
    }
}
