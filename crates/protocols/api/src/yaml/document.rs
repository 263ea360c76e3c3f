//! Configuration files.

use super::Error;
use super::lookalike::Lookalikes;
use super::text::text;
use super::tree::{Data, Entry, First, Node, parse};
use serde::de::{DeserializeOwned, DeserializeSeed};
use std::marker::PhantomData;

/// A parsed configuration file that has not yet been deserialized into a type.
#[derive(Clone, Debug)]
pub struct Document {
    root: Node,
    lookalikes: Lookalikes,
}

impl Document {
    /// Parses a single-document file. An empty file is an empty mapping.
    ///
    /// # Errors
    /// If it is invalid YAML, has several documents, or has a lookalike character that changes its meaning.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let (document, next) = Document::first(bytes)?;
        if let Some(line) = next {
            return Err(Error::new(line, "a second document begins here, and one is wanted"));
        }
        document.lookalikes.misleading().map_or(Ok(()), Err)?;
        Ok(document)
    }

    /// The first document, and the line where another one begins.
    pub(crate) fn first(bytes: &[u8]) -> Result<(Self, Option<usize>), Error> {
        let First { root, next, lookalikes } = parse(&text(bytes)?)?;
        Ok((Document { root, lookalikes }, next))
    }

    /// Takes the entries with these names out of a mapping.
    pub fn take(&mut self, names: &[&str]) -> Self {
        let taken = match &mut self.root.data {
            Data::Map(entries) => entries
                .extract_if(.., |entry| match &entry.key.data {
                    Data::Scalar { text, .. } => names.contains(&text.as_str()),
                    _ => false,
                })
                .collect(),
            _ => Vec::new(),
        };
        let root = Node { line: self.root.line, data: Data::Map(taken) };
        Document { root, lookalikes: self.lookalikes.clone() }
    }

    /// The top-level field names, with their line numbers.
    pub fn names(&self) -> impl Iterator<Item = (&str, usize)> {
        let entries = match &self.root.data {
            Data::Map(entries) => entries.as_slice(),
            _ => &[],
        };
        entries.iter().filter_map(|entry| match &entry.key.data {
            Data::Scalar { text, .. } => Some((text.as_str(), entry.key.line)),
            _ => None,
        })
    }

    /// The line of a field, such as `jwt[0].issuer.url`.
    pub fn line_of(&self, field: &str) -> Option<usize> {
        self.find(field).filter(|(_, is_there)| *is_there).map(|(line, _)| line)
    }

    /// The line of a field, or of its nearest existing ancestor. `None` if no part of the path exists.
    pub fn line_near(&self, field: &str) -> Option<usize> {
        self.find(field).map(|(line, _)| line)
    }

    /// The line of the last existing segment of a path, and whether the whole path exists.
    fn find(&self, field: &str) -> Option<(usize, bool)> {
        let (mut node, mut line) = (&self.root, None);
        for name in field.split(['.', '[', ']']).filter(|name| !name.is_empty()) {
            let found = match &node.data {
                Data::Map(entries) => {
                    let is_named =
                        |entry: &&Entry| matches!(&entry.key.data, Data::Scalar { text, .. } if text == name);
                    entries.iter().rfind(is_named).map(|entry| (entry.key.line, &entry.value))
                }
                Data::List(items) => {
                    name.parse().ok().and_then(|n: usize| items.get(n)).map(|item| (item.line, item))
                }
                Data::Scalar { .. } => None,
            };
            let Some((at, next)) = found else { return line.map(|line| (line, false)) };
            (line, node) = (Some(at), next);
        }
        line.map(|line| (line, true))
    }

    /// Deserializes the document. The target type decides how a scalar is read: `010` is accepted as a string, and
    /// `"10"` as a number.
    ///
    /// # Errors
    /// If the document does not match the type; the error names the line.
    pub fn to<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.to_seed(PhantomData::<T>)
    }

    /// As [`Document::to`], by a seed.
    pub(crate) fn to_seed<'de, S: DeserializeSeed<'de>>(&'de self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&self.root).map_err(|error| {
            let cause = self.lookalikes.cause(error.line());
            error.with_cause(cause)
        })
    }
}

/// Parses and deserializes a configuration file; see [`Document::to`].
///
/// # Errors
/// If it is invalid YAML, has several documents, or does not match the type.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    Document::parse(bytes)?.to()
}
