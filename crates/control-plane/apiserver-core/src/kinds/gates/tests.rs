//! Tests of `gates`.

use super::table::Switch;
use super::*;
use crate::kinds::texts;
use isopod_api::facts::Facts;
use isopod_api::json;
use isopod_api::release::{Release, Selection};

/// Every gated field with its group, kind and feature; those of pod specs in a Deployment.
fn all_fields() -> Vec<(&'static str, &'static str, String, &'static Feature)> {
    let mut all = Vec::new();
    let kinds = KINDS.iter().map(|(group, kind, features)| (*group, *kind, "", *features));
    for (group, kind, root, features) in
        kinds.chain([("apps", "Deployment", "spec.template.spec.", POD_SPECS)])
    {
        for feature in features {
            all.extend(feature.fields.iter().map(|field| (group, kind, format!("{root}{field}"), feature)));
        }
    }
    all
}

fn has_field(facts: &Facts, group: &str, kind: &str, path: &str) -> bool {
    let mut versions = facts.resources().iter().filter(|r| r.group == group && r.kind == kind);
    // The table's paths are those of the storage version.
    let Some(known) = versions.find(|r| r.version == r.storage_version) else { return false };
    let mut node = known.schema.root();
    for name in path.split('.').filter(|name| *name != "*") {
        while let Some(element) = node.element() {
            node = element;
        }
        let Some(field) = node.fields().find(|field| field.json() == name) else { return false };
        node = field.node();
    }
    true
}

#[test]
fn every_gated_field_exists_in_the_schema_of_a_release() {
    let releases: Vec<Facts> =
        Release::served().map(|release| Facts::load(&Selection::of(release))).collect();
    for (group, kind, path, _) in all_fields() {
        assert!(releases.iter().any(|facts| has_field(facts, group, kind, &path)), "{kind} has no {path}");
    }
}

/// Manifests from a cluster with the gate have the default.
#[test]
fn dropping_a_defaulted_gated_field_gives_no_warning() {
    let warnings = |most: u32| {
        let rolling = json!({"partition": 0, "maxUnavailable": most});
        let mut new = json!({"spec": {"updateStrategy": {"rollingUpdate": rolling}}});
        let warnings = drop_disabled(("apps", "StatefulSet"), &mut new, None, Gates::current());
        assert_eq!(new["spec"]["updateStrategy"]["rollingUpdate"], json!({"partition": 0}));
        warnings.len()
    };
    assert_eq!((warnings(1), warnings(2)), (0, 1));
}

/// Builds an object with a value at a path of the table.
fn object_with_field(field: &str, value: Value) -> Value {
    let (name, rest) = field.split_once('.').unwrap_or((field, ""));
    let lists = [
        "attributes",
        "containerStatuses",
        "containers",
        "devices",
        "initContainerStatuses",
        "initContainers",
        "podGroupTemplates",
        "sources",
        "volumeMounts",
        "volumes",
    ];
    let inner = if rest.is_empty() { value } else { object_with_field(rest, value) };
    match name {
        "*" => json!({"any": inner, "kept": {"string": "x"}}),
        _ if lists.contains(&name) && !rest.is_empty() && !rest.starts_with('*') => {
            json!({name: [{"name": "a"}, inner], "kept": 1})
        }
        _ => json!({name: inner, "kept": 1}),
    }
}

#[test]
fn gated_fields_are_dropped_unless_stored_or_enabled() {
    isopod_testkit::own_process!();
    let all = Gate::ALL.iter().fold(Gates::NONE, |gates, (_, gate)| gates.with(*gate, true));
    for (group, kind, field, feature) in all_fields() {
        let release = Release::served().find(|release| {
            Selection::of(*release).apply();
            (feature.applies)()
        });
        assert!(release.is_some(), "{field}");
        let holds = feature.holds;
        let value = if holds.is_empty() { json!("v") } else { json!({holds: "v"}) };
        let with = object_with_field(&field, value);
        let (off, reason) = match feature.switch {
            Switch::Gate(gate) => (all.with(gate, false), format!("{} is off", gate.name())),
            Switch::Unimplemented(name) => (all, format!("{name} is not implemented")),
        };
        let mut new = with.clone();
        let warnings = drop_disabled((group, kind), &mut new, None, off);
        let expected = [format!("{field}: dropped, since the feature gate {reason}")];
        assert_eq!(warnings, expected[usize::from(!feature.warns || field.starts_with("status."))..]);
        assert!(!is_field_set(&new, &field) && new["kept"] == 1, "{field}: {new}");
        let enabled = (off != all).then_some((None, all));
        for (old, gates) in enabled.into_iter().chain([(Some(&with), off)]) {
            let mut new = with.clone();
            assert_eq!(drop_disabled((group, kind), &mut new, old, gates), [""; 0]);
            assert_eq!(new, with);
        }
    }
}

#[test]
fn dropping_a_stop_signal_removes_its_emptied_parent() {
    let mut pod = json!({"spec": {"containers": [{"name": "a", "lifecycle": {"stopSignal": "SIGUSR1"}}],
            "volumes": [{"projected": {"sources": [{"podCertificate": {}}, {"podCertificate": {"keyType": "x"}}]}}]}});
    drop_disabled(("", "Pod"), &mut pod, None, Gates::NONE);
    assert_eq!(
        pod,
        json!({"spec": {"containers": [{"name": "a"}], "volumes": [{"projected": {"sources": [{}, {}]}}]}})
    );
    let claim = json!({"spec": {"dataSourceRef": {"name": "s"}}});
    let mut same = claim.clone();
    drop_disabled(("", "PersistentVolumeClaim"), &mut same, None, Gates::NONE);
    assert_eq!(same, claim);
}

#[test]
fn gated_values_are_refused_unless_stored_or_enabled() {
    let job = |operator: &str| {
        json!({"spec": {"template": {"spec": {"tolerations": [{"operator": "Exists"},
            {"key": "a", "operator": operator, "value": "1"}]}}}})
    };
    let selinux = |policy: &str| json!({"spec": {"securityContext": {"seLinuxChangePolicy": policy}}});
    for (kind, wrong, right, gate, fault) in [
        (
            ("batch", "Job"),
            job("Gt"),
            job("Equal"),
            Gate::TaintTolerationComparisonOperators,
            "spec.template.spec.tolerations[1].operator: Unsupported value: \"Gt\": supported values: \"Equal\", \"Exists\", \"Lt\", \"Gt\"",
        ),
        (
            ("", "Pod"),
            selinux("MountOption"),
            json!({"spec": {}}),
            Gate::SELinuxMount,
            "spec.securityContext.seLinuxChangePolicy: Unsupported value: \"MountOption\": supported values: \"Recursive\"",
        ),
    ] {
        let found = |new: &Value, old, gates| texts(&faults(kind, new, old, gates));
        assert_eq!(found(&wrong, None, Gates::NONE), [fault]);
        assert_eq!(found(&wrong, Some(&right), Gates::NONE), [fault]);
        assert_eq!(found(&wrong, Some(&wrong), Gates::NONE), [""; 0]);
        assert_eq!(found(&wrong, None, Gates::NONE.with(gate, true)), [""; 0]);
        assert_eq!(found(&right, None, Gates::NONE), [""; 0]);
    }
}
