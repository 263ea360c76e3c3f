//! The fields of the snapshot API that this controller uses. One that is absent or malformed is empty.

use std::sync::Arc;

use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::view::{AnyObject, View};
use isopod_controller_manager_core::local_volumes::SNAPSHOT_GROUP;
use kube::core::{ApiResource, GroupVersionKind};
use serde::{Deserialize, Serialize};

/// A kind and its plural.
pub(super) type Kind = (&'static str, &'static str);

pub(super) const SNAPSHOT: Kind = ("VolumeSnapshot", "volumesnapshots");
pub(super) const CONTENT: Kind = ("VolumeSnapshotContent", "volumesnapshotcontents");
pub(super) const CLASS: Kind = ("VolumeSnapshotClass", "volumesnapshotclasses");

pub(super) fn resource((kind, plural): Kind) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(SNAPSHOT_GROUP, "v1", kind), plural)
}

/// An object with its fields.
pub(super) struct Typed<F> {
    pub(super) object: Arc<AnyObject>,
    fields: F,
}

impl<F: for<'de> Deserialize<'de> + Default> Typed<F> {
    pub(super) fn of(object: impl Into<Arc<AnyObject>>) -> Self {
        let object = object.into();
        Self { fields: F::deserialize(object.json()).unwrap_or_default(), object }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.object.json().metadata().is_deleting()
    }
}

impl<F> std::ops::Deref for Typed<F> {
    type Target = F;

    fn deref(&self) -> &F {
        &self.fields
    }
}

pub(super) type Snapshot = Typed<SnapshotFields>;
pub(super) type Content = Typed<ContentFields>;
pub(super) type Class = Typed<ClassFields>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SnapshotFields {
    pub(super) spec: SnapshotSpec,
    pub(super) status: SnapshotStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SnapshotSpec {
    pub(super) source: SnapshotSource,
    pub(super) volume_snapshot_class_name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SnapshotSource {
    pub(super) persistent_volume_claim_name: Option<String>,
    pub(super) volume_snapshot_content_name: Option<String>,
}

/// Encoded as a merge patch, it replaces all of these fields.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SnapshotStatus {
    pub(super) bound_volume_snapshot_content_name: Option<String>,
    pub(super) ready_to_use: bool,
    pub(super) creation_time: Option<String>,
    pub(super) restore_size: Option<String>,
    pub(super) error: Option<SnapshotError>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SnapshotError {
    pub(super) message: String,
    pub(super) time: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ContentFields {
    pub(super) spec: ContentSpec,
    pub(super) status: ContentStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContentSpec {
    pub(super) driver: String,
    pub(super) deletion_policy: String,
    pub(super) source: ContentSource,
    pub(super) volume_snapshot_ref: SnapshotReference,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContentSource {
    pub(super) volume_handle: String,
    pub(super) snapshot_handle: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SnapshotReference {
    pub(super) namespace: String,
    pub(super) name: String,
    /// Empty until the content is bound.
    pub(super) uid: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContentStatus {
    pub(super) snapshot_handle: Option<String>,
    pub(super) ready_to_use: bool,
    /// In nanoseconds since the Unix epoch.
    pub(super) creation_time: Option<i64>,
    /// In bytes.
    pub(super) restore_size: Option<i64>,
    pub(super) error: Option<SnapshotError>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ClassFields {
    pub(super) driver: String,
    pub(super) deletion_policy: String,
}

impl Snapshot {
    /// The name that its content has or gets.
    pub(super) fn content_name(&self) -> String {
        let named = self.spec.source.volume_snapshot_content_name.clone();
        named.unwrap_or_else(|| format!("snapcontent-{}", self.object.uid()))
    }
}

impl Content {
    pub(super) fn is_own(&self) -> bool {
        self.spec.driver == LOCAL_PROVISIONER
    }

    /// A snapshot alone may name anyone's content.
    pub(super) fn is_for(&self, snapshot: &Snapshot) -> bool {
        let (named, object) = (&self.spec.volume_snapshot_ref, &snapshot.object);
        named.namespace == object.namespace()
            && named.name == object.name()
            && (named.uid.is_empty() || named.uid == object.uid())
    }
}

impl Class {
    pub(super) fn is_own(&self) -> bool {
        self.driver == LOCAL_PROVISIONER
    }
}
