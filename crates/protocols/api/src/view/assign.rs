//! Which Rust values may be stored in a field of which type.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{
    Base64, Bool, Enumeration, Int, IntOrString, List, OneOf, QuantityString, Str, StringMap, Time, View,
};
use crate::codec::scalar;
use crate::quantity::Quantity;
use crate::{Text, Value};

/// A value that may be stored where a `T` belongs.
pub trait Assign<T> {
    /// The value as JSON.
    fn into_value(self) -> Value;
}

impl<T: View> Assign<T> for T {
    fn into_value(self) -> Value {
        self.into_json()
    }
}

impl<T: View> Assign<T> for &T {
    fn into_value(self) -> Value {
        self.json().clone()
    }
}

/// For JSON literals, which are not checked.
impl<T> Assign<T> for Value {
    fn into_value(self) -> Value {
        self
    }
}

impl<T, V: Assign<T>> Assign<T> for Option<V> {
    fn into_value(self) -> Value {
        self.map_or(Value::Null, V::into_value)
    }
}

impl<T, V: Assign<T>> Assign<List<T>> for Vec<V> {
    fn into_value(self) -> Value {
        List::from_iter(self).0
    }
}

impl<T, V: Assign<T>, const N: usize> Assign<List<T>> for [V; N] {
    fn into_value(self) -> Value {
        List::from_iter(self).0
    }
}

impl<T, K: AsRef<str>, V: Assign<T>> Assign<StringMap<T>> for BTreeMap<K, V> {
    fn into_value(self) -> Value {
        StringMap::from_iter(self).0
    }
}

impl<E: Enumeration> Assign<OneOf<E>> for E {
    fn into_value(self) -> Value {
        E::VALUES.iter().find(|(variant, _)| *variant == self).map(|(_, text)| *text).into()
    }
}

impl<T, K: AsRef<str>, V: Assign<T> + Clone> Assign<StringMap<T>> for &BTreeMap<K, V> {
    fn into_value(self) -> Value {
        StringMap::from_iter(self.iter().map(|(key, value)| (key, value.clone()))).0
    }
}

/// For a string that comes from another field or a setting.
impl<E> Assign<OneOf<E>> for &str {
    fn into_value(self) -> Value {
        self.into()
    }
}

macro_rules! conversions {
    ($($view:ty: $($type:ty),* => $convert:expr;)*) => {$($(
        impl Assign<$view> for $type {
            fn into_value(self) -> Value {
                $convert(self)
            }
        }
    )*)*};
}

conversions! {
    Str: &str, String, Text, Cow<'_, str> => Value::from;
    Str: &String => |text: &String| text.as_str().into();
    Int: i32, i64, u16, u32, u64, usize => Value::from;
    Bool: bool => Value::from;
    Base64: &[u8] => |bytes| scalar::to_base64(bytes).into();
    Time: Timestamp => |time: Timestamp| scalar::format_time(time.as_second());
    Time: &str, String => Value::from;
    QuantityString: Quantity => |amount: Quantity| amount.to_string().into();
    QuantityString: &str, String => Value::from;
    IntOrString: i32, i64, &str, String => Value::from;
}
