//! Deserializes a tree into any serde type. The target type decides how a scalar is interpreted.

use super::Error;
use super::lookalike::is_space;
use super::scalar::{Scalar, resolve};
use super::tree::{Data, Entry, Node};
use super::value::name;
use serde::de::{DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use std::collections::HashMap;
use std::fmt;

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Error::new(0, why.to_string())
    }
}

impl<'de> IntoDeserializer<'de, Error> for &'de Node {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Deserializes the entries of a mapping. An error in one names its field.
struct Entries<'de> {
    left: std::vec::IntoIter<&'de Entry>,
    /// The entry whose key was taken.
    open: Option<&'de Entry>,
}

impl<'de> Entries<'de> {
    fn new(entries: Vec<&'de Entry>) -> Self {
        Entries { left: entries.into_iter(), open: None }
    }
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.open = self.left.next();
        self.open.map(|entry| seed.deserialize(&entry.key)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let entry = self.open.take().ok_or_else(|| Error::new(0, "a value is wanted before its key"))?;
        seed.deserialize(&entry.value).map_err(|error| error.within(entry.key.text().unwrap_or_default()))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.len())
    }
}

/// The same for the items of a list.
struct Items<'de>(std::iter::Enumerate<std::slice::Iter<'de, Node>>);

impl<'de> Items<'de> {
    fn new(items: &'de [Node]) -> Self {
        Items(items.iter().enumerate())
    }
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((n, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(item).map(Some).map_err(|error| error.within(&format!("[{n}]")))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// Trims all kinds of spaces from both ends.
fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || is_space(c))
}

impl Node {
    fn is_null(&self) -> bool {
        matches!(self.data, Data::Scalar { scalar: Scalar::Null, .. })
    }

    /// The text of a scalar as written. Non-YAML spaces around a plain scalar are trimmed as unintentional.
    fn text(&self) -> Option<&str> {
        match &self.data {
            Data::Scalar { scalar: Scalar::Null, .. } => None,
            Data::Scalar { text, plain: true, .. } => Some(trimmed(text)),
            Data::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Resolves the scalar where a number or boolean is expected, ignoring quotes.
    fn scalar(&self) -> Result<Scalar, Error> {
        let Some(text) = self.text().map(trimmed) else { return Ok(Scalar::Null) };
        let digits = text.trim_start_matches(['+', '-']);
        if digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit()) {
            let why =
                format!("{text} is octal to some and decimal to others: write it without the leading 0");
            return Err(Error::new(self.line, why));
        }
        Ok(resolve(text))
    }

    fn number<'de, V: Visitor<'de>>(&'de self, visitor: V) -> Result<V::Value, Error> {
        let visited = match self.scalar()? {
            Scalar::Integer(number) => match (u64::try_from(number), i64::try_from(number)) {
                (Ok(number), _) => visitor.visit_u64(number),
                (_, Ok(number)) => visitor.visit_i64(number),
                _ => visitor.visit_i128(number),
            },
            Scalar::Float(number) => visitor.visit_f64(number),
            _ => return self.deserialize_any(visitor),
        };
        visited.map_err(|error: Error| error.at(self.line))
    }
}

/// The effective entries of a mapping. For a duplicate key the last wins if either comes from a merge key; otherwise it
/// is an error.
fn effective(entries: &[Entry]) -> Result<Vec<&Entry>, Error> {
    let mut found: Vec<&Entry> = Vec::with_capacity(entries.len());
    let mut places = HashMap::new();
    for entry in entries {
        let name = name(&entry.key)?;
        match places.get(&name) {
            Some(place) => {
                let earlier: &mut &Entry = &mut found[*place];
                if !entry.merged && !earlier.merged {
                    let why = format!("{name} stands twice, also in line {}", earlier.key.line);
                    return Err(Error::new(entry.key.line, why));
                }
                *earlier = entry;
            }
            None => {
                places.insert(name, found.len());
                found.push(entry);
            }
        }
    }
    Ok(found)
}

macro_rules! numbers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.number(visitor)
        })*
    };
}

macro_rules! texts {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.text() {
                Some(text) => visitor.visit_str(text).map_err(|error: Error| error.at(self.line)),
                None => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for &'de Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let visited = match &self.data {
            Data::Scalar { text, scalar, .. } => match *scalar {
                Scalar::Null => visitor.visit_unit(),
                Scalar::Bool(value) => visitor.visit_bool(value),
                Scalar::Integer(number) => match (i64::try_from(number), u64::try_from(number)) {
                    (Ok(number), _) => visitor.visit_i64(number),
                    (_, Ok(number)) => visitor.visit_u64(number),
                    _ => visitor.visit_i128(number),
                },
                Scalar::Float(number) => visitor.visit_f64(number),
                Scalar::Text => visitor.visit_str(text),
            },
            Data::List(items) => visitor.visit_seq(Items::new(items)),
            Data::Map(entries) => visitor.visit_map(Entries::new(effective(entries)?)),
        };
        visited.map_err(|error: Error| error.at(self.line))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.scalar()? {
            Scalar::Bool(value) => visitor.visit_bool(value),
            _ => self.deserialize_any(visitor),
        }
    }

    numbers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64
    }

    texts! { deserialize_char deserialize_str deserialize_string deserialize_identifier }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.text() {
            Some(text) => {
                visitor.visit_enum(text.into_deserializer()).map_err(|error: Error| error.at(self.line))
            }
            None => self.deserialize_any(visitor),
        }
    }

    // As in Kubernetes JSON, null is an empty list or mapping. A string in their place is not quoted in the error,
    // since it may be the whole content of a wrong file, such as a private key.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.data {
            Data::Scalar { scalar: Scalar::Null, .. } => visitor.visit_seq(Items::new(&[])),
            Data::Scalar { .. } => Err(Error::new(self.line, "a list is wanted ([a, b]), and this is none")),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.data {
            Data::Scalar { scalar: Scalar::Null, .. } => visitor.visit_map(Entries::new(Vec::new())),
            Data::Scalar { .. } => {
                Err(Error::new(self.line, "a mapping is wanted (name: value), and this is none"))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    forward_to_deserialize_any! { bytes byte_buf unit unit_struct tuple tuple_struct ignored_any }
}
