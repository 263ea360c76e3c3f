//! Decodes the events of a [`ListWatch`] into typed objects, for callers that need no informer's store.

use isopod_api::kind::BuiltInKind;

use super::{Error, Event, ListWatch, Selectors};
use crate::api::path_of;

/// List and watch of typed objects.
pub struct Watch<K> {
    pub(super) documents: ListWatch,
    /// The single watched object, if the current list has returned it.
    listed: Option<K>,
}

impl<K: BuiltInKind> Watch<K> {
    /// All objects of the kind.
    pub fn all(client: crate::Client) -> Self {
        Self::new(client, None, Selectors::default())
    }

    /// The object with this name, in this namespace if the kind is namespaced.
    pub fn object(client: crate::Client, namespace: Option<&str>, name: &str) -> Self {
        Self::matching(client, namespace, format!("metadata.name={name}"))
    }

    /// The objects that match a field selector, in this namespace if one is given.
    pub fn matching(client: crate::Client, namespace: Option<&str>, fields: String) -> Self {
        Self::new(client, namespace, Selectors { fields: Some(fields), ..Selectors::default() })
    }

    fn new(client: crate::Client, namespace: Option<&str>, selectors: Selectors) -> Self {
        let documents = ListWatch::new(client, path_of::<K>(namespace), selectors);
        Self { documents, listed: None }
    }

    /// Returns the next event. Cancel safe.
    ///
    /// # Errors
    /// When a list or watch fails, or an object cannot be decoded. The next call retries after a back-off.
    pub async fn next(&mut self) -> Result<Event<K>, Error> {
        let event = self.documents.next().await?;
        event.parse().map_err(|error| {
            let error = Box::new(kube::Error::SerdeError(error));
            self.documents.restart(&error);
            error
        })
    }

    /// The next state of the one object that is watched; `None` when there is none.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn state(&mut self) -> Result<Option<K>, Error> {
        loop {
            match self.next().await? {
                Event::Listing => self.listed = None,
                Event::Listed(object) => self.listed = Some(object),
                Event::Complete => return Ok(self.listed.take()),
                Event::Changed(object) => return Ok(Some(object)),
                Event::Deleted(_) => return Ok(None),
            }
        }
    }

    /// Waits until the watched object satisfies `wanted`, retrying on errors.
    pub async fn until(&mut self, wanted: impl Fn(&K) -> bool) -> K {
        loop {
            if let Ok(Some(object)) = self.state().await
                && wanted(&object)
            {
                return object;
            }
        }
    }
}
