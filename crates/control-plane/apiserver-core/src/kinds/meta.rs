//! Validation of `metadata`, the same for every kind, worded as upstream's
//! `apimachinery/pkg/api/validation/objectmeta.go`.

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::view::meta::{ObjectMeta, OwnerReference, PartialObjectMetadata};
use isopod_api::view::{At, List, Str, StringMap, View, check, check_update};
use isopod_api::{Value, names};

/// Validates a name, or a `generateName` prefix if the flag is set, and returns error messages.
pub type NameRule = fn(&str, bool) -> Vec<String>;

/// Maximum total size of an object's annotations, in bytes.
pub const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// Finalizer under which dependents are deleted before their owner.
pub const FINALIZER_FOREGROUND: &str = "foregroundDeletion";
/// Finalizer under which dependents are orphaned before their owner is deleted.
pub const FINALIZER_ORPHAN: &str = "orphan";

/// Finalizers that need no domain.
const PLAIN_FINALIZERS: &[&str] = &["kubernetes", FINALIZER_ORPHAN, FINALIZER_FOREGROUND];
/// Groups of built-in kinds whose objects may have any finalizer, as custom resources may.
const ANY_FINALIZER: &[&str] = &[
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "policy",
];

/// Masks the trailing dash that a `generateName` prefix may have.
fn masked(name: &str, prefix: bool) -> String {
    if prefix && name.len() > 1 && name.ends_with('-') {
        format!("{}a", &name[..name.len() - 1])
    } else {
        name.to_owned()
    }
}

/// Name rule: DNS-1123 subdomain.
pub fn subdomain(name: &str, prefix: bool) -> Vec<String> {
    names::is_dns1123_subdomain(&masked(name, prefix))
}

/// Name rule: DNS-1123 subdomain, for kinds that upstream validates declaratively. Only the generated name counts.
pub(super) fn long_name(name: &str, prefix: bool) -> Vec<String> {
    if prefix { Vec::new() } else { names::is_long_name(name) }
}

/// Name rule: DNS-1123 label.
pub fn label(name: &str, prefix: bool) -> Vec<String> {
    names::is_dns1123_label(&masked(name, prefix))
}

/// Name rule: anything that fits one segment of a URL's path.
pub fn path_segment(name: &str, _prefix: bool) -> Vec<String> {
    names::is_path_segment_name(name)
}

/// Validates the metadata of an object that is to be stored.
pub fn validate(object: &Value, namespaced: bool, rule: NameRule) -> ErrorList {
    check(PartialObjectMetadata::of(object), |object| {
        let metadata = object.metadata();
        let (prefix, name, namespace) = (metadata.generate_name(), metadata.name(), metadata.namespace());
        if !prefix.str().is_empty() {
            rule(prefix.str(), true).into_iter().for_each(|message| prefix.invalid(message));
        }
        if name.str().is_empty() {
            name.required("name or generateName is required");
        } else {
            rule(name.str(), false).into_iter().for_each(|message| name.invalid(message));
        }
        if namespaced {
            namespace.needs(names::is_dns1123_label);
        } else if !namespace.str().is_empty() {
            namespace.forbidden("not allowed on this type");
        }
        metadata.generation().not_negative();
        validate_maps(&metadata);
        validate_owners(&metadata.owner_references());
        validate_finalizers(&metadata.finalizers());
    })
}

/// Labels (also used for label maps elsewhere in objects).
pub fn validate_labels(labels: &StringMap<Str>, path: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    for (key, value) in labels.iter() {
        errors.extend(names::is_qualified_name(key).into_iter().map(|m| Error::invalid(path, key, m)));
        errors.extend(names::is_label_value(value).into_iter().map(|m| Error::invalid(path, value, m)));
    }
    errors
}

/// Annotations (also used for annotation maps elsewhere in objects).
pub fn validate_annotations(annotations: &StringMap<Str>, path: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    let mut size = 0;
    for (key, value) in annotations.iter() {
        size += key.len() + value.len();
        let lower = key.to_lowercase();
        errors.extend(names::is_qualified_name(&lower).into_iter().map(|m| Error::invalid(path, key, m)));
    }
    if size > ANNOTATIONS_BYTES_MAX {
        errors.push(Error::too_long(path, ANNOTATIONS_BYTES_MAX));
    }
    errors
}

fn validate_maps(metadata: &At<'_, ObjectMeta>) {
    let (labels, annotations) = (metadata.labels(), metadata.annotations());
    labels.report_all(validate_labels(labels.view(), &labels.location()));
    annotations.report_all(validate_annotations(annotations.view(), &annotations.location()));
}

fn validate_owners(owners: &At<'_, List<OwnerReference>>) {
    let mut controller: Option<String> = None;
    // Upstream's errors lack the index of the owner.
    for owner in owners.view().iter().map(|owner| owners.holding(owner)) {
        let (api_version, kind) = (owner.view().api_version(), owner.view().kind());
        let version = api_version.split_once('/').map_or(api_version, |(_, version)| version);
        if version.is_empty() || version.contains('/') {
            owner.api_version().invalid_as(api_version, "version must not be empty");
        }
        for field in [owner.kind(), owner.name(), owner.uid()] {
            if field.str().is_empty() {
                field.invalid_as("", "must not be empty");
            }
        }
        if api_version == "v1" && kind == "Event" {
            owner.invalid("/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.controller().is_true() {
            let this = format!("{kind}/{}", owner.view().name());
            match &controller {
                Some(first) => owners.invalid(format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {this}"
                )),
                None => controller = Some(this),
            }
        }
    }
}

fn validate_finalizers(finalizers: &At<'_, List<Str>>) {
    for finalizer in finalizers.texts() {
        names::is_qualified_name(finalizer).into_iter().for_each(|m| finalizers.invalid_as(finalizer, m));
    }
    if finalizers.view().contains(FINALIZER_FOREGROUND) && finalizers.view().contains(FINALIZER_ORPHAN) {
        finalizers
            .invalid(format!("finalizer {FINALIZER_ORPHAN} and {FINALIZER_FOREGROUND} cannot be both set"));
    }
}

/// Validates that the finalizers of a built-in kind are domain-qualified. Already stored ones are accepted.
pub fn validate_finalizer_domains(group: &str, new: &Value, old: Option<&Value>) -> ErrorList {
    let stored = old.unwrap_or_default().metadata().finalizers();
    let is_accepted = |finalizer: &str| {
        finalizer.contains('/')
            || PLAIN_FINALIZERS.contains(&finalizer)
            || ANY_FINALIZER.contains(&group)
            || stored.contains(finalizer)
    };
    check(PartialObjectMetadata::of(new), |new| {
        for finalizer in new.metadata().finalizers().items() {
            if finalizer.view().get().is_some_and(|name| !is_accepted(name)) {
                finalizer.invalid("name is neither a standard finalizer name nor is it fully qualified");
            }
        }
    })
}

/// Validates how the metadata of a stored object changes.
pub fn validate_update(new: &Value, old: &Value) -> ErrorList {
    check_update(PartialObjectMetadata::of(new), old.view(), |new, old| {
        let (new, old) = (new.metadata(), old.metadata());
        if old.deletion_timestamp().is_set() {
            no_new_finalizers(&new.finalizers(), old.view().finalizers());
        }
        if new.view().resource_version().is_empty() {
            new.resource_version().invalid_as("", "must be specified for an update");
        }
        let generation = new.view().generation();
        if generation < old.view().generation() {
            new.generation().invalid_as(generation, "must not be decremented");
        }
        for field in [
            ObjectMeta::NAME.any(),
            ObjectMeta::NAMESPACE.any(),
            ObjectMeta::UID.any(),
            ObjectMeta::CREATION_TIMESTAMP.any(),
            ObjectMeta::DELETION_TIMESTAMP.any(),
            ObjectMeta::DELETION_GRACE_PERIOD_SECONDS.any(),
        ] {
            new.field(field).unchanged(&old.field(field));
        }
        validate_maps(&new);
        validate_owners(&new.owner_references());
    })
}

fn no_new_finalizers(new: &At<'_, List<Str>>, old: &List<Str>) {
    let mut added: Vec<String> = new.texts().filter(|f| !old.contains(f)).map(|f| format!("{f:?}")).collect();
    added.sort();
    added.dedup();
    if !added.is_empty() {
        new.forbidden(format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.join(", ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn texts(errors: ErrorList) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_metadata_is_refused_on_create() {
        let long = "x".repeat(ANNOTATIONS_BYTES_MAX);
        for (meta, want) in [
            (json!({"name": "a", "namespace": "b"}), vec![]),
            (
                json!({}),
                vec![
                    "metadata.name: Required value: name or generateName is required",
                    "metadata.namespace: Required value",
                ],
            ),
            (
                json!({"name": "a", "namespace": "b", "annotations": {"a": long}}),
                vec!["metadata.annotations: Too long: may not be more than 262144 bytes"],
            ),
            (
                json!({"name": "a", "namespace": "b", "ownerReferences": [{"apiVersion": "v1", "kind": "K", "name": "n"}]}),
                vec!["metadata.ownerReferences.uid: Invalid value: \"\": must not be empty"],
            ),
            (
                json!({"name": "a", "namespace": "b",
                    "ownerReferences": [{"apiVersion": "a/b/c", "kind": "K", "name": "n", "uid": "u"}]}),
                vec![
                    "metadata.ownerReferences.apiVersion: Invalid value: \"a/b/c\": version must not be empty",
                ],
            ),
        ] {
            assert_eq!(texts(validate(&json!({"metadata": meta}), true, subdomain)), want);
        }
    }

    #[test]
    fn update_refuses_a_rename_and_new_finalizers_during_deletion() {
        let old =
            json!({"metadata": {"name": "a", "uid": "1", "resourceVersion": "1", "deletionTimestamp": "x"}});
        let new = json!({"metadata": {"name": "b", "uid": "1", "resourceVersion": "1", "deletionTimestamp": "x",
            "finalizers": ["a/b"]}});
        assert_eq!(
            texts(validate_update(&new, &old)),
            [
                "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{\"a/b\"}",
                "metadata.name: Invalid value: \"b\": field is immutable",
            ]
        );
    }

    #[test]
    fn generate_name_prefix_may_end_with_a_dash() {
        assert!(subdomain("web-", true).is_empty());
        assert!(!subdomain("web-", false).is_empty());
    }

    #[test]
    fn new_finalizers_must_be_standard_or_domain_qualified() {
        let with = |names: &[&str]| json!({"metadata": {"finalizers": names}});
        let faults = |group: &str, new: &[&str], old: &[&str]| {
            let found = validate_finalizer_domains(group, &with(new), Some(&with(old)));
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        let all = ["orphan", "a.b/c", "c"];
        assert_eq!(
            faults("apps", &all, &[]),
            [format!("metadata.finalizers[2]: Invalid value: \"c\": {detail}")]
        );
        assert_eq!(faults("apps", &all, &["c"]), [""; 0]);
        assert_eq!(faults("policy", &all, &[]), [""; 0]);
    }
}
