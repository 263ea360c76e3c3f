//! Warnings about volumes, claims, classes and what CSI drivers publish.

use isopod_api::Value;
use isopod_api::field::Path;
use isopod_api::release::Gate;

use crate::kinds::deprecated::{NODE_LABELS, VOLUMES, node_expressions, node_label};
use crate::kinds::pod::claim_warnings;
use crate::kinds::shared::{annotation, list_at, str_at};

/// The legacy annotation for `mountOptions`.
pub(super) const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

fn legacy_annotation(object: &Value, key: &str, since: &str, field: &str) -> Option<String> {
    annotation(object, key)?;
    Some(format!("metadata.annotations[{key}]: deprecated since {since}; use {field:?} attribute instead"))
}

fn class_annotation(object: &Value) -> Option<String> {
    legacy_annotation(object, "volume.beta.kubernetes.io/storage-class", "v1.8", "storageClassName")
}

pub(super) fn claim(claim: &Value) -> Vec<String> {
    class_annotation(claim).into_iter().chain(claim_warnings(&claim["spec"], &Path::new("spec"))).collect()
}

pub(super) fn volume(volume: &Value) -> Vec<String> {
    let mut warnings = Vec::from_iter(class_annotation(volume));
    warnings.extend(legacy_annotation(volume, MOUNT_OPTIONS, "v1.31", "mountOptions"));
    if str_at(volume, "spec.persistentVolumeReclaimPolicy") == "Recycle" {
        warnings.push("spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.".to_owned());
    }
    let terms = "spec.nodeAffinity.required.nodeSelectorTerms";
    for (i, term) in list_at(volume, terms).iter().enumerate() {
        warnings.extend(node_expressions(term, &Path::new(terms).index(i)));
    }
    let types = VOLUMES.iter().filter(|(kind, _)| volume["spec"].get(*kind).is_some());
    warnings.extend(types.map(|(kind, what)| format!("spec.{kind}: {what}")));
    warnings
}

pub(super) fn storage_class(class: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, term) in list_at(class, "allowedTopologies").iter().enumerate() {
        for (j, expression) in list_at(term, "matchLabelExpressions").iter().enumerate() {
            if let Some(what) = node_label(str_at(expression, "key")) {
                warnings.push(format!("allowedTopologies[{i}].matchLabelExpressions[{j}].key: {what}"));
            }
        }
    }
    warnings
}

pub(super) fn capacity(capacity: &Value) -> Vec<String> {
    let topology = &capacity["nodeTopology"];
    let mut warnings = node_expressions(topology, &Path::new("nodeTopology"));
    let labels = NODE_LABELS.iter().filter(|(key, _)| topology["matchLabels"].get(*key).is_some());
    warnings.extend(labels.map(|(key, what)| format!("nodeTopology.matchLabels.{key}: {what}")));
    warnings
}

pub(super) fn csi_driver(new: &Value, old: Option<&Value>) -> Vec<String> {
    let tokens = list_at(new, "spec.tokenRequests");
    let is_new = !tokens.is_empty() && old.is_none_or(|old| list_at(old, "spec.tokenRequests") != tokens);
    if !is_new
        || !new["spec"]["serviceAccountTokenInSecrets"].is_null()
        || !Gate::CSIServiceAccountTokenSecrets.is_on()
    {
        return Vec::new();
    }
    vec!["spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes".to_owned()]
}
