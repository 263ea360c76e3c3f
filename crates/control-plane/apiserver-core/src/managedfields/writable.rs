//! The fields that a write to an object or to one of its subresources can own.
//!
//! A request may send fields that its endpoint ignores, such as `spec` to `status`. Those get no manager, are taken from
//! none, and cause no conflict. The tables follow the reset fields of upstream's strategies. Upstream declares those of
//! `resize` and `ephemeralcontainers` too, but does not apply them.

use Writable::{All, Except, Items, Nothing, Only};
use isopod_api::release::changes::requests::{
    CLAIM_STATUS_OWNS_NO_METADATA, CUSTOM_STATUS_OWNS_NO_METADATA, SERVICE_CIDR_STATUS_OWNS_ONLY_STATUS,
};

use super::set::{Entry, FieldSet};

/// A part of a value.
#[derive(Debug, Clone, Copy)]
pub enum Writable {
    /// The whole value.
    All,
    /// No part of it.
    Nothing,
    /// These parts of the listed fields, and no other field.
    Only(&'static [(&'static str, Writable)]),
    /// These parts of the listed fields, and all other fields.
    Except(&'static [(&'static str, Writable)]),
    /// This part of each item of a list.
    Items(&'static Writable),
}

const STATUS_ALONE: Writable = Only(&[("status", All)]);
const STATUS_AND_METADATA: Writable = Only(&[("metadata", All), ("status", All)]);
const POD_METADATA: Writable = Except(&[("deletionTimestamp", Nothing), ("ownerReferences", Nothing)]);
const RESIZED: Writable = Items(&Only(&[("name", All), ("resizePolicy", All), ("resources", All)]));

impl Writable {
    /// What a write to a custom resource can own. `subresource` is empty for the object itself.
    pub fn of_custom(subresource: &str, has_status: bool) -> Writable {
        match subresource {
            "status" if CUSTOM_STATUS_OWNS_NO_METADATA.is_on() => STATUS_ALONE,
            "status" => STATUS_AND_METADATA,
            _ if has_status => Except(&[("status", Nothing)]),
            _ => All,
        }
    }

    /// The same for a built-in kind.
    pub fn of_built_in(kind: &str, subresource: &str, has_status: bool) -> Writable {
        match (subresource, kind) {
            ("", "CertificateSigningRequest") => Only(&[("metadata", All)]),
            ("approval", _) => Only(&[("metadata", All), ("status", Except(&[("certificate", Nothing)]))]),
            ("ephemeralcontainers", _) => Only(&[("spec", Only(&[("ephemeralContainers", All)]))]),
            ("resize", _) => Only(&[(
                "spec",
                Only(&[("containers", RESIZED), ("initContainers", RESIZED), ("resources", All)]),
            )]),
            ("status", "Pod") => Only(&[("metadata", POD_METADATA), ("status", All)]),
            ("status", "Deployment") => {
                Only(&[("metadata", Except(&[("labels", Nothing)])), ("status", All)])
            }
            ("status", "CertificateSigningRequest") => {
                Only(&[("metadata", All), ("status", Except(&[("conditions", Nothing)]))])
            }
            ("status", "CustomResourceDefinition") if !CUSTOM_STATUS_OWNS_NO_METADATA.is_on() => STATUS_ALONE,
            ("status", "ResourceClaim") if !CLAIM_STATUS_OWNS_NO_METADATA.is_on() => STATUS_AND_METADATA,
            ("status", "ServiceCIDR") if !SERVICE_CIDR_STATUS_OWNS_ONLY_STATUS.is_on() => All,
            (
                "status",
                "APIService"
                | "CSINode"
                | "DeviceTaintRule"
                | "FlowSchema"
                | "PodGroup"
                | "PriorityLevelConfiguration"
                | "ResourceClaim"
                | "ResourcePoolStatusRequest"
                | "ServiceCIDR"
                | "StorageVersion"
                | "StorageVersionMigration"
                | "ValidatingAdmissionPolicy"
                | "VolumeAttachment",
            ) => STATUS_ALONE,
            ("status", _) => STATUS_AND_METADATA,
            _ => Writable::of_custom(subresource, has_status),
        }
    }

    /// The writable part of the field or item that a path element names.
    fn below(self, element: &str) -> Writable {
        let (fields, otherwise) = match self {
            All | Nothing => return self,
            Items(part) => return *part,
            Only(fields) => (fields, Nothing),
            Except(fields) => (fields, All),
        };
        let name = element.strip_prefix("f:");
        fields.iter().find(|(listed, _)| Some(*listed) == name).map_or(otherwise, |(_, part)| *part)
    }

    /// Removes the paths that are not writable, and returns whether there were any.
    pub(super) fn restrict(self, set: &mut FieldSet) -> bool {
        !matches!(self, All)
            && set.revise(|element, entry| match self.below(element) {
                Nothing => {
                    *entry = Entry::default();
                    true
                }
                part => part.restrict(&mut entry.below),
            })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::release::{Release, Selection};

    use super::*;

    #[test]
    fn a_write_owns_only_what_its_subresource_stores() {
        let sent = json!({
            "f:metadata": {"f:labels": {"f:a": {}}, "f:ownerReferences": {"k:{\"uid\":\"1\"}": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {"f:image": {}, "f:resources": {}}}, "f:ephemeralContainers": {}},
            "f:status": {"f:certificate": {}, "f:conditions": {}}});
        let (label, owner) = (".metadata.labels.a", ".metadata.ownerReferences[uid=\"1\"]");
        let (certificate, conditions) = (".status.certificate", ".status.conditions");
        for (kind, subresource, want) in [
            ("Pod", "status", vec![label, certificate, conditions]),
            ("Pod", "resize", vec![".spec.containers[name=\"c\"].resources"]),
            ("Pod", "ephemeralcontainers", vec![".spec.ephemeralContainers"]),
            ("Deployment", "status", vec![owner, certificate, conditions]),
            ("Job", "status", vec![label, owner, certificate, conditions]),
            ("ResourceClaim", "status", vec![certificate, conditions]),
            ("CertificateSigningRequest", "", vec![label, owner]),
            ("CertificateSigningRequest", "status", vec![label, owner, certificate]),
            ("CertificateSigningRequest", "approval", vec![label, owner, conditions]),
        ] {
            let mut set = FieldSet::from_fields_v1(&sent).unwrap();
            Writable::of_built_in(kind, subresource, true).restrict(&mut set);
            assert_eq!(set.paths(), want, "{kind} {subresource}");
        }
    }

    #[test]
    fn whether_a_status_write_owns_metadata_follows_the_release() {
        isopod_testkit::own_process!();
        for (kind, want) in [
            (None, [true, true, false, false]),
            (Some("CustomResourceDefinition"), [false, false, true, true]),
            (Some("ResourceClaim"), [true, false, false, false]),
            (Some("ServiceCIDR"), [true, true, false, false]),
            (Some("CSINode"), [false; 4]),
            (Some("PodCertificateRequest"), [true; 4]),
        ] {
            let found = Release::served().map(|release| {
                Selection::of(release).apply();
                let custom = Writable::of_custom("status", true);
                let writable = kind.map_or(custom, |kind| Writable::of_built_in(kind, "status", true));
                matches!(writable.below("f:metadata"), All)
            });
            assert_eq!(found.collect::<Vec<_>>(), want, "{kind:?}");
        }
    }
}
