//! The views of values without fields.

use std::fmt;

use jiff::Timestamp;

use super::View;
use crate::Value;
use crate::codec::scalar;
use crate::quantity::Quantity;

/// Defines a view that lists and maps yield as a Rust value, which is its zero value if absent.
macro_rules! plain {
    ($(#[$doc:meta])* $name:ident, $read:ty, $method:ident) => {
        wrapper!($(#[$doc])* $name);

        impl View for $name {
            type Read<'v> = $read;

            #[inline]
            fn read(value: &Value) -> Self::Read<'_> {
                value.$method().unwrap_or_default()
            }
        }

        impl $name {
            /// The value, if it is present.
            #[inline]
            pub fn get(&self) -> Option<<Self as View>::Read<'_>> {
                self.0.$method()
            }
        }
    };
}

plain!(
    /// A string.
    Str, &'v str, as_str
);
plain!(
    /// An integer of 32 or 64 bits.
    Int, i64, as_i64
);
plain!(
    /// A boolean.
    Bool, bool, as_bool
);
view!(
    /// Bytes, which JSON holds as base64.
    Base64
);
view!(
    /// A time in RFC 3339, with or without microseconds. The stored text of one field sorts by time.
    Time
);
view!(
    /// A quantity, such as `100m` or `2Gi`.
    QuantityString
);
view!(
    /// An integer or a string, such as a port or a percentage.
    IntOrString
);
view!(
    /// A string that should be a value of the enumeration `E`.
    OneOf<E>
);
wrapper!(
    /// Any JSON.
    Any
);

impl View for Any {
    type Read<'v> = &'v Value;

    fn read(value: &Value) -> &Value {
        value
    }
}

/// Gives the views of strings their text.
macro_rules! texts {
    ($($name:ident $(<$parameter:ident>)?),*) => {$(
        impl$(<$parameter>)? $name$(<$parameter>)? {
            /// The string as JSON has it, empty if absent.
            #[inline]
            pub fn text(&self) -> &str {
                self.0.as_str().unwrap_or_default()
            }
        }

        impl$(<$parameter>)? fmt::Display for $name$(<$parameter>)? {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.text())
            }
        }
    )*};
}

texts!(Str, Base64, Time, QuantityString, OneOf<E>);

impl Base64 {
    /// The bytes, none if absent.
    pub fn decode(&self) -> Vec<u8> {
        scalar::from_base64(self.text())
    }
}

impl Time {
    /// A time with microseconds, for the few fields that have them.
    pub fn with_microseconds(time: Timestamp) -> Time {
        Time(scalar::format_micro_time(time.as_second(), time.subsec_nanosecond()))
    }

    /// The time, if it is present and valid.
    pub fn get(&self) -> Option<Timestamp> {
        self.0.as_str()?.parse().ok()
    }
}

impl QuantityString {
    /// The quantity, if it is present and valid.
    pub fn get(&self) -> Option<Quantity> {
        self.0.as_str()?.parse().ok()
    }
}

impl Default for IntOrString {
    fn default() -> Self {
        IntOrString(0.into())
    }
}

impl fmt::Display for IntOrString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_i64() {
            Some(number) => number.fmt(f),
            None => f.pad(self.as_str().unwrap_or_default()),
        }
    }
}

impl IntOrString {
    /// The integer, if this is one.
    pub fn as_i64(&self) -> Option<i64> {
        self.0.as_i64()
    }

    /// The string, if this is one.
    pub fn as_str(&self) -> Option<&str> {
        self.0.as_str()
    }
}

/// The strings that a field may hold in some release.
pub trait Enumeration: Copy + PartialEq + 'static {
    /// Each variant with its string, sorted by string.
    const VALUES: &[(Self, &str)];
}

impl<E: Enumeration> OneOf<E> {
    /// The variant, unless the string is absent or unknown.
    pub fn get(&self) -> Option<E> {
        let text = self.0.as_str()?;
        E::VALUES.iter().find(|(_, known)| *known == text).map(|(variant, _)| *variant)
    }
}
