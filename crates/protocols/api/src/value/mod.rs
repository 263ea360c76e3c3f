//! The JSON value type of the API server.
//!
//! A request decodes, defaults, validates, compares and encodes its whole object, so memory locality matters most.
//! Short strings are stored inline, the fields of an object are contiguous, and clones are copy-on-write: cloning is
//! nearly free, and shared parts compare equal without being traversed.
//!
//! The API and behaviour follow `serde_json::Value`, whose tree maps take 600 bytes for a single field. Keys are
//! sorted.

mod convert;
mod index;
mod literal;
pub mod map;
mod serde;
mod write;

pub use convert::ToValue;
pub use index::Step;
pub use literal::Leaf;
pub use map::Map;
pub use serde_json::Number;
pub use write::write_text;
pub(crate) use write::{close, escape_html};

/// A string that is stored inline up to 15 bytes, and shared between clones otherwise.
pub type Text = ecow::EcoString;

/// Any JSON value.
#[derive(Clone, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants are JSON's own")]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(Text),
    Array(Vec<Value>),
    Object(Map),
}

impl Value {
    /// The field of an object, or the item of a list.
    pub fn get(&self, step: impl Step) -> Option<&Value> {
        step.within(self)
    }

    /// A mutable reference to a field of an object or an item of a list.
    pub fn get_mut(&mut self, step: impl Step) -> Option<&mut Value> {
        step.within_mut(self)
    }

    /// The value at a JSON pointer (RFC 6901).
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        index::tokens(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(items) => items.get(index::position(&token)?),
            value => value.get(&*token),
        })
    }

    /// A mutable reference to the value at a JSON pointer.
    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        index::tokens(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(items) => items.get_mut(index::position(&token)?),
            value => value.get_mut(&*token),
        })
    }

    /// Takes the value out, and leaves null.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    /// The fields, if this is an object.
    pub fn as_object(&self) -> Option<&Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    /// The mutable fields, if this is an object.
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    /// The items, if this is a list.
    pub fn as_array(&self) -> Option<&Vec<Value>> {
        if let Value::Array(items) = self { Some(items) } else { None }
    }

    /// The mutable items, if this is a list.
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        if let Value::Array(items) = self { Some(items) } else { None }
    }

    /// The string, if this is one.
    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) = self { Some(text) } else { None }
    }

    /// The boolean, if this is one.
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(truth) = self { Some(*truth) } else { None }
    }

    /// The number, if this is one.
    pub fn as_number(&self) -> Option<&Number> {
        if let Value::Number(number) = self { Some(number) } else { None }
    }

    /// The number, if it is an integer that fits in `i64`.
    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    /// The number, if it is a non-negative integer.
    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    /// The number as the nearest `f64`.
    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    /// Whether this is null.
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Whether this is a boolean.
    pub fn is_boolean(&self) -> bool {
        matches!(self, Value::Bool(_))
    }

    /// Whether this is a number.
    pub fn is_number(&self) -> bool {
        matches!(self, Value::Number(_))
    }

    /// Whether this is a string.
    pub fn is_string(&self) -> bool {
        matches!(self, Value::String(_))
    }

    /// Whether this is a list.
    pub fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    /// Whether this is an object.
    pub fn is_object(&self) -> bool {
        matches!(self, Value::Object(_))
    }
}

impl Default for &Value {
    fn default() -> Self {
        &index::NULL
    }
}

#[cfg(test)]
mod tests;
