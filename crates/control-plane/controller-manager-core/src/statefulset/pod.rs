//! The pods and claims of a StatefulSet: names, identity, storage.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
};

use crate::history::REVISION_HASH;
use crate::meta::{Meta, set_label};
use crate::pods;

/// Label with the pod's own name.
pub const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// Label with the pod's ordinal.
pub const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// The ordinal in a pod's name, if the name is one of the set's.
pub fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let (parent, number) = pod.name().rsplit_once('-')?;
    (parent == set.name()).then(|| number.parse().ok()).flatten().filter(|number| *number >= 0)
}

/// The name of the revision that a pod was made from.
pub(super) fn revision_of(pod: &Pod) -> &str {
    pod.labels().get(REVISION_HASH).map_or("", String::as_str)
}

/// The pod of an ordinal.
pub(super) fn make(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: i32) -> Pod {
    let mut pod = pods::from_template(template, set);
    let name = format!("{}-{ordinal}", set.name());
    pod.metadata.name = Some(name.clone());
    set_label(&mut pod.metadata, REVISION_HASH, revision);
    identify(&mut pod, ordinal);
    attach_claims(set, &mut pod, ordinal);
    if let Some(spec) = &mut pod.spec {
        spec.hostname = Some(name);
        spec.subdomain =
            set.spec.as_ref().and_then(|spec| spec.service_name.clone()).filter(|s| !s.is_empty());
    }
    pod
}

fn identify(pod: &mut Pod, ordinal: i32) {
    let name = pod.name().to_owned();
    set_label(&mut pod.metadata, POD_NAME, name);
    set_label(&mut pod.metadata, POD_INDEX, ordinal.to_string());
}

/// The set's volume claim templates.
pub(super) fn claim_templates(set: &StatefulSet) -> &[PersistentVolumeClaim] {
    set.spec.as_ref().and_then(|spec| spec.volume_claim_templates.as_deref()).unwrap_or_default()
}

/// Whether the pod has a volume for each of its claims.
pub(super) fn has_claims(set: &StatefulSet, pod: &Pod, ordinal: i32) -> bool {
    claim_templates(set).iter().all(|template| {
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let volume = volumes.find(|volume| volume.name == template.name());
        let source = volume.and_then(|volume| volume.persistent_volume_claim.as_ref());
        source.is_some_and(|source| source.claim_name == claim_name(set, template, ordinal))
    })
}

fn attach_claims(set: &StatefulSet, pod: &mut Pod, ordinal: i32) {
    let templates = claim_templates(set);
    let Some(spec) = &mut pod.spec else { return };
    let named = |volume: &Volume| templates.iter().any(|template| template.name() == volume.name);
    let mut volumes: Vec<Volume> = templates
        .iter()
        .map(|template| Volume {
            name: template.name().to_owned(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(set, template, ordinal),
                read_only: None,
            }),
            ..Volume::default()
        })
        .collect();
    volumes.extend(spec.volumes.take().unwrap_or_default().into_iter().filter(|volume| !named(volume)));
    spec.volumes = (!volumes.is_empty()).then_some(volumes);
}

/// The pod with its identity labels and its claims; `None` if it has them. The API server refuses new volumes, and
/// that failure tells the user to delete the pod.
pub(super) fn repaired(set: &StatefulSet, pod: &Pod, ordinal: i32) -> Option<Pod> {
    let named = pod.labels().get(POD_NAME).is_some_and(|name| name == pod.name());
    let attached = has_claims(set, pod, ordinal);
    if named && attached {
        return None;
    }
    let mut copy = pod.clone();
    identify(&mut copy, ordinal);
    if !attached {
        attach_claims(set, &mut copy, ordinal);
    }
    Some(copy)
}

/// `template-set-ordinal`.
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", template.name(), set.name())
}

/// The claims of an ordinal.
pub(super) fn claims(set: &StatefulSet, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let Some(spec) = &set.spec else { return Vec::new() };
    spec.volume_claim_templates
        .iter()
        .flatten()
        .map(|template| {
            let mut claim = template.clone();
            claim.metadata.name = Some(claim_name(set, template, ordinal));
            claim.metadata.namespace = set.metadata.namespace.clone();
            let selector: BTreeMap<String, String> = spec.selector.match_labels.clone().unwrap_or_default();
            claim.metadata.labels.get_or_insert_default().extend(selector);
            claim.status = None;
            claim
        })
        .collect()
}
