//! The StorageClass of a claim or volume, and which class is the default.
//!
//! Admission, quotas, the binder and the scheduler must all see a claim in the same class.

use std::cmp::Reverse;
use std::sync::Arc;

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::core::{PersistentVolume, PersistentVolumeClaim};
use isopod_api::view::storage::StorageClass;

/// The legacy annotation for the StorageClass of a PVC or PV. It overrides `spec.storageClassName`.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// The annotations that mark a StorageClass as the default.
pub const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The StorageClass name of a claim: `None` if unset, empty if it explicitly requests no class.
#[must_use]
pub fn class_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata().annotations().get(CLASS_ANNOTATION).or_else(|| claim.spec().storage_class_name())
}

/// The class of a volume; empty when it has none.
#[must_use]
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let annotated = volume.metadata().annotations().get(CLASS_ANNOTATION);
    annotated.unwrap_or(volume.spec().storage_class_name())
}

/// The default StorageClass.
#[must_use]
pub fn default_class(classes: &[Arc<StorageClass>]) -> Option<&StorageClass> {
    default_among(classes.iter().map(|class| class.json()), &DEFAULT_CLASS).map(StorageClass::of)
}

/// The default among StorageClasses or IngressClasses: the newest of those that have one of the annotations `marks`. Ties
/// go to the first by name.
pub fn default_among<'a>(classes: impl Iterator<Item = &'a Value>, marks: &[&str]) -> Option<&'a Value> {
    let marked = classes
        .filter(|class| marks.iter().any(|mark| class.metadata().annotations().get(mark) == Some("true")));
    // Stored timestamps are in UTC, so their text sorts by time.
    marked
        .min_by_key(|class| (Reverse(class.metadata().creation_timestamp().text()), class.metadata().name()))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    fn class(name: &str, year: u32, mark: &str, value: &str) -> Arc<StorageClass> {
        let created = format!("{year}-01-01T00:00:00Z");
        let metadata = json!({"name": name, "creationTimestamp": created, "annotations": {mark: value}});
        Arc::new(StorageClass::default().with(StorageClass::METADATA, metadata))
    }

    #[test]
    fn the_beta_annotation_marks_a_default_class() {
        assert!(
            default_class(&[class("a", 2025, "storageclass.beta.kubernetes.io/is-default-class", "true")])
                .is_some()
        );
    }

    #[test]
    fn the_newest_marked_class_is_the_default_and_ties_go_by_name() {
        let classes = [("a", 2024, "true"), ("c", 2025, "true"), ("b", 2025, "true"), ("d", 2026, "false")]
            .map(|(name, year, value)| class(name, year, DEFAULT_CLASS[0], value));
        assert_eq!(default_class(&classes), Some(&*classes[2]));
    }

    #[test]
    fn the_class_annotation_overrides_the_field() {
        let names = [None, Some(""), Some("a"), Some("b")];
        for (annotated, field) in names.into_iter().flat_map(|first| names.map(|second| (first, second))) {
            let annotations = annotated.map(|class| json!({CLASS_ANNOTATION: class}));
            let object =
                json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": field}});
            assert_eq!(class_of(object.view()), annotated.or(field));
            assert_eq!(class_of_volume(object.view()), annotated.or(field).unwrap_or_default());
        }
    }
}
