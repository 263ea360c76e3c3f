//! The events that a list and watch yields.

use serde::de::DeserializeOwned;

use super::read::{Document, read};

/// A list or watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T> {
    /// A list begins. Objects that it does not contain were deleted.
    Listing,
    /// An object of the list.
    Listed(T),
    /// The list is complete.
    Complete,
    /// An object is new or has changed.
    Changed(T),
    /// An object is gone; this was its last state.
    Deleted(T),
}

impl Event<Document> {
    /// Decodes the event's object.
    ///
    /// # Errors
    /// When the JSON does not decode as `K`.
    pub(crate) fn parse<K: DeserializeOwned>(&self) -> serde_json::Result<Event<K>> {
        // Decode from text, as the client does for responses: another deserializer would instantiate all the code
        // again.
        let parse = |document: &Document| read(document.text());
        Ok(match self {
            Event::Listing => Event::Listing,
            Event::Complete => Event::Complete,
            Event::Listed(document) => Event::Listed(parse(document)?),
            Event::Changed(document) => Event::Changed(parse(document)?),
            Event::Deleted(document) => Event::Deleted(parse(document)?),
        })
    }
}
