//! Volumes, claims, classes and what CSI drivers publish.

mod classes;
mod columns;
mod csi;
mod validate;
mod warnings;

use isopod_api::object::child_mut;
use isopod_api::{Value, json};

use super::shared::{at, count_change, keep_metadata, str_at};
use super::{Context, Strategy};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "",
        kind: "PersistentVolume",
        prepare_for_create: |new, context| {
            pending(new);
            let now = context.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            new["status"]["lastPhaseTransitionTime"] = now.into();
        },
        keep_status_on_create: true,
        validate: validate::volume,
        prepare_for_status_update: date_phase,
        warnings: |volume, _| warnings::volume(volume),
        validate_update: validate::volume_update,
        selectable: &[("spec.storageClassName", "spec.storageClassName"), ("name", "metadata.name")],
        columns: columns::VOLUME,
        row: columns::volume,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "",
        kind: "PersistentVolumeClaim",
        prepare_for_create: |new, _| {
            pending(new);
            drop_unknown_data_source(new);
            mirror_data_source(new);
        },
        prepare_for_update: |new, old, _| {
            // The manifest of a claim whose source was dropped can be applied again.
            if at(old, "spec.dataSource").or(at(old, "spec.dataSourceRef")).is_none() {
                drop_unknown_data_source(new);
            }
            mirror_data_source(new);
        },
        warnings: |claim, _| warnings::claim(claim),
        keep_status_on_create: true,
        validate: validate::claim,
        validate_update: validate::claim_update,
        validate_status_update: validate::claim_status,
        selectable: &[("name", "metadata.name")],
        columns: columns::CLAIM,
        row: columns::claim,
        ..Strategy::DEFAULT
    },
    &Strategy {
        unconditional_update: true,
        validate: classes::storage_class,
        warnings: |class, _| warnings::storage_class(class),
        validate_update: classes::storage_class_update,
        columns: columns::STORAGE_CLASS,
        row: columns::storage_class,
        name_and_age: false,
        ..storage("StorageClass")
    },
    &Strategy {
        unconditional_update: true,
        validate: classes::attributes_class,
        validate_update: classes::attributes_class_change,
        columns: columns::ATTRIBUTES_CLASS,
        row: columns::attributes_class,
        ..storage("VolumeAttributesClass")
    },
    &Strategy {
        prepare_for_status_update: keep_metadata,
        validate: csi::csi_node,
        validate_update: csi::csi_node_update,
        columns: columns::CSI_NODE,
        row: columns::csi_node,
        ..storage("CSINode")
    },
    &Strategy {
        // As in upstream, the generation counts from 0.
        prepare_for_update: |new, old, _| count_change(new, old, "spec"),
        validate: csi::csi_driver,
        warnings: warnings::csi_driver,
        validate_update: csi::csi_driver_update,
        columns: columns::CSI_DRIVER,
        row: columns::csi_driver,
        ..storage("CSIDriver")
    },
    &Strategy {
        validate: csi::capacity,
        warnings: |capacity, _| warnings::capacity(capacity),
        validate_update: csi::capacity_update,
        columns: columns::CSI_CAPACITY,
        row: columns::csi_capacity,
        name_and_age: false,
        ..storage("CSIStorageCapacity")
    },
    &Strategy {
        prepare_for_status_update: keep_metadata,
        validate: csi::attachment,
        validate_update: csi::attachment_update,
        validate_status_update: csi::attachment_update,
        columns: columns::ATTACHMENT,
        row: columns::attachment,
        ..storage("VolumeAttachment")
    },
];

const fn storage(kind: &'static str) -> Strategy {
    Strategy { group: "storage.k8s.io", kind, unconditional_update: false, ..Strategy::DEFAULT }
}

/// `dataSource` supports only PVCs and snapshots. Other kinds are dropped, and need `dataSourceRef`.
fn drop_unknown_data_source(claim: &mut Value) {
    let spec = child_mut(claim, "spec");
    let named = spec.get("dataSource").map(|source| (str_at(source, "apiGroup"), str_at(source, "kind")));
    let known = [("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot")];
    if named.is_some_and(|named| !known.contains(&named)) && !spec.contains_key("dataSourceRef") {
        spec.remove("dataSource");
    }
}

/// Keeps `dataSource` and `dataSourceRef` in sync where both can express the source.
fn mirror_data_source(claim: &mut Value) {
    let spec = child_mut(claim, "spec");
    match (spec.get("dataSource").cloned(), spec.get("dataSourceRef").cloned()) {
        (Some(source), None) => drop(spec.insert("dataSourceRef", source)),
        (None, Some(mut source))
            if source.get("namespace").and_then(Value::as_str).is_none_or(str::is_empty) =>
        {
            if let Some(source) = source.as_object_mut() {
                source.remove("namespace");
            }
            spec.insert("dataSource", source);
        }
        _ => {}
    }
}

/// Sets the time of a PV's last phase transition, unless the client chose a new one.
fn date_phase(new: &mut Value, old: &Value, context: &Context<'_>) {
    const TIME: &str = "lastPhaseTransitionTime";
    let (sent, stored) = (&new["status"][TIME], &old["status"][TIME]);
    let has_moved = new["status"]["phase"] != old["status"]["phase"];
    if has_moved && (sent.is_null() || sent == stored) {
        child_mut(new, "status").insert(TIME, format!("{:.0}", context.now).into());
    } else if sent.is_null() && !stored.is_null() {
        child_mut(new, "status").insert(TIME, stored.clone());
    }
}

fn pending(object: &mut Value) {
    object["status"] = json!({"phase": "Pending"});
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_source_is_dropped_unless_a_pvc_or_snapshot() {
        let kept = |source: Value| {
            let mut claim = json!({"spec": {"dataSource": source}});
            drop_unknown_data_source(&mut claim);
            claim["spec"].get("dataSource").is_some()
        };
        assert!(kept(json!({"kind": "PersistentVolumeClaim", "name": "a"})));
        assert!(kept(json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "a"})));
        assert!(!kept(json!({"apiGroup": "example.com", "kind": "Dump", "name": "a"})));
    }
}
