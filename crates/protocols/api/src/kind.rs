//! What the [views](crate::view) of whole objects have in common: their metadata, and the resource of a built-in kind.

use std::fmt::Debug;

use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::view::meta::{ObjectMeta, OwnerReference, PartialObjectMetadata};
use crate::view::{List, Str, StringMap, View};

/// The view of an object with metadata.
pub trait ApiObject: View + Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync {
    /// The `apiVersion` and `kind` of all objects of this view, if they have the same.
    const API_VERSION_AND_KIND: Option<(&str, &str)> = None;

    /// Sets `apiVersion` and `kind` if the view has them and they are absent, as in the items of a list.
    fn complete_type(&mut self) {
        let header = PartialObjectMetadata::of_mut(self.json_mut());
        if let Some((api_version, kind)) = Self::API_VERSION_AND_KIND
            && !header.has(PartialObjectMetadata::KIND)
        {
            header
                .set(PartialObjectMetadata::API_VERSION, api_version)
                .set(PartialObjectMetadata::KIND, kind);
        }
    }

    /// The metadata.
    fn meta(&self) -> &ObjectMeta {
        self.json().metadata()
    }

    /// The mutable metadata, created if it is absent.
    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.json_mut().metadata_mut()
    }

    /// `metadata.name`, empty if absent.
    fn name(&self) -> &str {
        self.meta().name()
    }

    /// `metadata.namespace`, empty if absent.
    fn namespace(&self) -> &str {
        self.meta().namespace()
    }

    /// `metadata.uid`, empty if absent.
    fn uid(&self) -> &str {
        self.meta().uid()
    }

    /// `metadata.resourceVersion`, empty if absent.
    fn resource_version(&self) -> &str {
        self.meta().resource_version()
    }

    /// `metadata.generation`, 0 if absent.
    fn generation(&self) -> i64 {
        self.meta().generation()
    }

    /// The labels.
    fn labels(&self) -> &StringMap<Str> {
        self.meta().labels()
    }

    /// The annotations.
    fn annotations(&self) -> &StringMap<Str> {
        self.meta().annotations()
    }

    /// The finalizers.
    fn finalizers(&self) -> &List<Str> {
        self.meta().finalizers()
    }

    /// The owner references.
    fn owners(&self) -> &[OwnerReference] {
        self.meta().owner_references().as_slice()
    }

    /// The owner that is its controller.
    fn controller(&self) -> Option<&OwnerReference> {
        self.meta().controller()
    }

    /// The UID of that owner.
    fn controller_uid(&self) -> Option<&str> {
        self.controller().map(OwnerReference::uid)
    }

    /// Whether the object with this UID is its controller.
    fn controlled_by(&self, uid: &str) -> bool {
        self.controller_uid() == Some(uid)
    }

    /// When it was created.
    fn created(&self) -> Option<Timestamp> {
        self.meta().creation_timestamp().get()
    }

    /// Whether its deletion has started.
    fn deleting(&self) -> bool {
        self.meta().is_deleting()
    }
}

/// The view of a built-in kind, in the most stable version that any release serves.
pub trait BuiltInKind: ApiObject + Default {
    /// The API group, empty for the core group.
    const GROUP: &str;
    /// The version.
    const VERSION: &str;
    /// `apps/v1`, or `v1` in the core group.
    const GROUP_VERSION: &str;
    /// The kind.
    const KIND_NAME: &str;
    /// The resource's name in URLs.
    const PLURAL: &str;
    /// Whether its objects are in namespaces.
    const IS_NAMESPACED: bool;

    /// An object with nothing but its type and these names. An empty one is left out.
    fn named(namespace: &str, name: &str) -> Self {
        let mut object = Self::default();
        object.complete_type();
        let names = [(ObjectMeta::NAMESPACE, namespace), (ObjectMeta::NAME, name)];
        for (field, text) in names {
            object.meta_mut().set(field, (!text.is_empty()).then_some(text));
        }
        object
    }
}

impl ObjectMeta {
    /// The owner that is the object's controller.
    pub fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references().iter().find(|owner| owner.controller() == Some(true))
    }

    /// Whether the object's deletion has started.
    pub fn is_deleting(&self) -> bool {
        self.deletion_timestamp().is_set()
    }
}
