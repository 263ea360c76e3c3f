//! JSON literals in Rust code.

use std::ops::Deref;

use serde::Serialize;

use super::{ToValue, Value};
use crate::object::value_of;

/// An expression in a literal. Where its type is not [`ToValue`], the compiler finds the method of [`Typed`] instead.
#[doc(hidden)]
pub struct Leaf<'t, T: ?Sized>(Typed<'t, T>);

/// An expression that is converted to a value through JSON text, as typed objects are.
#[doc(hidden)]
pub struct Typed<'t, T: ?Sized>(&'t T);

impl<'t, T: ?Sized> Leaf<'t, T> {
    pub fn of(leaf: &'t T) -> Self {
        Leaf(Typed(leaf))
    }
}

impl<T: ToValue + ?Sized> Leaf<'_, T> {
    pub fn value(&self) -> Value {
        self.0.0.to_value()
    }
}

impl<'t, T: ?Sized> Deref for Leaf<'t, T> {
    type Target = Typed<'t, T>;

    fn deref(&self) -> &Typed<'t, T> {
        &self.0
    }
}

impl<T: Serialize + ?Sized> Typed<'_, T> {
    pub fn value(&self) -> Value {
        value_of(self.0)
    }
}

/// Builds a [`Value`](crate::Value) from a JSON literal, in which keys and values may be expressions.
///
/// A key is anything that converts to a [`Text`](crate::Text). Values are borrowed, and may be anything that implements
/// `Serialize`.
#[macro_export]
macro_rules! json {
    (null) => { $crate::Value::Null };
    ([$($items:tt)*]) => { $crate::Value::Array($crate::json_items!([] $($items)*)) };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ({$($fields:tt)+}) => {{
        let mut map = $crate::Map::new();
        $crate::json_fields!(map $($fields)+);
        $crate::Value::Object(map)
    }};
    ($value:expr) => { $crate::value::Leaf::of(&$value).value() };
}

/// Parses list items: first those already parsed, then the rest. A single token may be JSON; anything longer is an
/// expression.
#[macro_export]
#[doc(hidden)]
macro_rules! json_items {
    ([$($read:expr,)*]) => { vec![$($read),*] };
    ([$($read:expr,)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($read,)* $crate::json!($item),] $($($rest)*)?)
    };
    ([$($read:expr,)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($read,)* $crate::json!($item),] $($($rest)*)?)
    };
}

/// The same for the fields of an object, which are inserted into a map. A key of several tokens is collected up to its
/// colon.
#[macro_export]
#[doc(hidden)]
macro_rules! json_fields {
    ($map:ident) => {};
    ($map:ident @key [$($key:tt)+] : $($rest:tt)+) => {
        let key = $($key)+;
        $crate::json_fields!($map key : $($rest)+);
    };
    ($map:ident @key [$($key:tt)+] $next:tt $($rest:tt)+) => {
        $crate::json_fields!($map @key [$($key)+ $next] $($rest)+);
    };
    ($map:ident $key:tt : $value:tt $(, $($rest:tt)*)?) => {
        $map.insert($key, $crate::json!($value));
        $crate::json_fields!($map $($($rest)*)?);
    };
    ($map:ident $key:tt : $value:expr $(, $($rest:tt)*)?) => {
        $map.insert($key, $crate::json!($value));
        $crate::json_fields!($map $($($rest)*)?);
    };
    ($map:ident $first:tt $($rest:tt)+) => {
        $crate::json_fields!($map @key [$first] $($rest)+);
    };
}
