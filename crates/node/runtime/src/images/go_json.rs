//! Decodes JSON as Go's `encoding/json` does, which is what image builders and token servers are tested with.
//!
//! Field names match in any case, so the `cmd` of a Nix image is its `Cmd`. The last of equal fields wins, `null` is the
//! empty value, and invalid UTF-8 is replaced.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;
use serde_json::{Error, Result};

/// Decodes a document, as `json.Unmarshal`.
pub(super) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let text = String::from_utf8_lossy(bytes);
    T::deserialize(Go(serde_json::from_str(&text)?))
}

/// Decodes the first value and ignores the rest, as `json.Decoder`.
pub(super) fn first<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let text = String::from_utf8_lossy(bytes);
    let value = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(&text))?;
    T::deserialize(Go(value))
}

/// A value that is still text.
struct Go<'de>(&'de RawValue);

impl<'de> Go<'de> {
    fn is_null(&self) -> bool {
        self.0.get() == "null"
    }

    /// The entries of an object, in their order.
    fn entries(&self) -> Result<Vec<(String, Go<'de>)>> {
        match self.is_null() {
            true => Ok(Vec::new()),
            false => serde_json::Deserializer::from_str(self.0.get()).deserialize_map(Entries),
        }
    }
}

struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, Go<'de>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, &'de RawValue>()? {
            entries.push((name, Go(value)));
        }
        Ok(entries)
    }
}

impl<'de> IntoDeserializer<'de, Error> for Go<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Go<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        serde_json::Deserializer::from_str(self.0.get()).deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_null() { visitor.visit_str("") } else { self.deserialize_any(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let items: Option<Vec<&'de RawValue>> = serde_json::from_str(self.0.get())?;
        visitor.visit_seq(SeqDeserializer::<_, Error>::new(items.unwrap_or_default().into_iter().map(Go)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(MapDeserializer::<_, Error>::new(self.entries()?.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let mut found = BTreeMap::new();
        for (name, value) in self.entries()? {
            if let Some(field) = fields.iter().find(|field| field.eq_ignore_ascii_case(&name)) {
                found.insert(*field, value);
            }
        }
        found.retain(|_, value| !value.is_null());
        visitor.visit_map(MapDeserializer::<_, Error>::new(found.into_iter()))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct
        tuple tuple_struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use crate::images::ImageConfig;

    #[test]
    fn field_names_match_in_any_case_and_null_is_empty() {
        let config =
            br#"{"OS": null, "Config": {"Cmd": ["a"], "cmd": ["b", null], "labels": {"K": null, "k": "v"},
            "Volumes": {"/v": null}, "WORKINGDIR": "/w"}, "history": [{"comment": "\ud800"}]}"#;
        let config = ImageConfig::parse(config).unwrap();
        assert_eq!((config.cmd.join(","), config.working_dir), ("b,".to_owned(), "/w".to_owned()));
        assert_eq!((config.labels.len(), config.volumes), (2, vec!["/v".to_owned()]));
        assert!(ImageConfig::parse(b"{} {}").is_err() && ImageConfig::parse(br#"{"config": []}"#).is_err());
    }
}
