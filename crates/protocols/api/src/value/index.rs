//! Indexing into a value by field name, array index or JSON pointer.

use std::borrow::Cow;
use std::ops::{Index, IndexMut};

use super::{Map, Text, Value};

/// The result of indexing something absent.
pub(super) static NULL: Value = Value::Null;

/// A field name or an array index.
pub trait Step {
    /// Indexes into a value.
    fn within<'v>(&self, value: &'v Value) -> Option<&'v Value>;
    /// Indexes into a value mutably.
    fn within_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;
    /// Indexes mutably, inserting a missing field and replacing null with an object.
    ///
    /// # Panics
    /// If the value has another type, or the index is out of bounds.
    fn made_within<'v>(&self, value: &'v mut Value) -> &'v mut Value;
}

impl Step for str {
    fn within<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn within_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn made_within<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        let Value::Object(map) = value else { panic!("the field {self:?} is set in what is no object") };
        map.get_or_insert_with(self, Value::default)
    }
}

impl Step for usize {
    fn within<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn within_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn made_within<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        self.within_mut(value).unwrap_or_else(|| panic!("the item {self} is set where there is none"))
    }
}

/// Implements [`Step`] for types that dereference to one.
macro_rules! holders {
    ($([$($bounds:tt)*] $holder:ty),*) => {$(
        impl<$($bounds)*> Step for $holder {
            fn within<'v>(&self, value: &'v Value) -> Option<&'v Value> {
                (**self).within(value)
            }

            fn within_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).within_mut(value)
            }

            fn made_within<'v>(&self, value: &'v mut Value) -> &'v mut Value {
                (**self).made_within(value)
            }
        }
    )*};
}

holders!([] String, [] Text, [S: Step + ?Sized] &S);

/// Yields null for a missing field or item.
impl<S: Step> Index<S> for Value {
    type Output = Value;

    fn index(&self, step: S) -> &Value {
        step.within(self).unwrap_or(&NULL)
    }
}

/// See [`Step::made_within`].
impl<S: Step> IndexMut<S> for Value {
    fn index_mut(&mut self, step: S) -> &mut Value {
        step.made_within(self)
    }
}

/// The tokens of a JSON pointer; `None` if it is invalid.
pub(super) fn tokens(pointer: &str) -> Option<impl Iterator<Item = Cow<'_, str>>> {
    let mut tokens = pointer.split('/');
    tokens.next().filter(|before| before.is_empty())?;
    Some(tokens.map(|token| match token.contains('~') {
        true => token.replace("~1", "/").replace("~0", "~").into(),
        false => token.into(),
    }))
}

/// Parses a pointer token as an array index: digits without leading zeros.
pub(super) fn position(token: &str) -> Option<usize> {
    let plain = token == "0" || token.starts_with(|first| matches!(first, '1'..='9'));
    token.parse().ok().filter(|_| plain)
}
