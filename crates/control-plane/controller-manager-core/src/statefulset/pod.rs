//! The pods and claims of a StatefulSet: names, identity, storage.

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::apps::StatefulSet;
use isopod_api::view::core::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodSpec, PodTemplateSpec, Volume,
};
use isopod_api::view::meta::ObjectMeta;

use crate::history::REVISION_HASH;
use crate::meta::set_label;
use crate::pods;

/// Label with the pod's own name.
pub const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// Label with the pod's ordinal.
pub const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// The ordinal in a pod's name, if the name is one of the set's.
pub fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    let (parent, number) = pod.name().rsplit_once('-')?;
    (parent == set.name())
        .then(|| number.parse::<i32>().ok())
        .flatten()
        .filter(|number| *number >= 0)
        .map(i64::from)
}

/// The name of the revision that a pod was made from.
pub(super) fn revision_of(pod: &Pod) -> &str {
    pod.labels().get(REVISION_HASH).unwrap_or_default()
}

/// The pod of an ordinal.
pub(super) fn make(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: i64) -> Pod {
    let mut pod = pods::from_template(template, set);
    let name = format!("{}-{ordinal}", set.name());
    pod.metadata_mut().set(ObjectMeta::NAME, &name);
    set_label(pod.metadata_mut(), REVISION_HASH, revision);
    identify(&mut pod, ordinal);
    attach_claims(set, &mut pod, ordinal);
    pod.spec_mut().set(PodSpec::HOSTNAME, name).set_or_omit(PodSpec::SUBDOMAIN, set.spec().service_name());
    pod
}

fn identify(pod: &mut Pod, ordinal: i64) {
    let name = pod.name().to_owned();
    set_label(pod.metadata_mut(), POD_NAME, name);
    set_label(pod.metadata_mut(), POD_INDEX, ordinal.to_string());
}

/// The set's volume claim templates.
pub(super) fn claim_templates(set: &StatefulSet) -> &[PersistentVolumeClaim] {
    set.spec().volume_claim_templates().as_slice()
}

/// Whether the pod has a volume for each of its claims.
pub(super) fn has_claims(set: &StatefulSet, pod: &Pod, ordinal: i64) -> bool {
    claim_templates(set).iter().all(|template| {
        let mut volumes = pod.spec().volumes().iter();
        let volume = volumes.find(|volume| volume.name() == template.name());
        volume.is_some_and(|volume| {
            volume.persistent_volume_claim().claim_name() == claim_name(set, template, ordinal)
        })
    })
}

fn attach_claims(set: &StatefulSet, pod: &mut Pod, ordinal: i64) {
    let templates = claim_templates(set);
    let spec = pod.spec_mut();
    let named = |volume: &Volume| templates.iter().any(|template| template.name() == volume.name());
    let mut volumes: Vec<Volume> = templates
        .iter()
        .map(|template| {
            Volume::default().with(Volume::NAME, template.name()).with(
                Volume::PERSISTENT_VOLUME_CLAIM,
                PersistentVolumeClaimVolumeSource::default()
                    .with(PersistentVolumeClaimVolumeSource::CLAIM_NAME, claim_name(set, template, ordinal)),
            )
        })
        .collect();
    volumes.extend(spec.volumes().to_vec().into_iter().filter(|volume| !named(volume)));
    spec.set_or_omit(PodSpec::VOLUMES, volumes);
}

/// The pod with its identity labels and its claims; `None` if it has them. The API server refuses new volumes, and
/// that failure tells the user to delete the pod.
pub(super) fn repaired(set: &StatefulSet, pod: &Pod, ordinal: i64) -> Option<Pod> {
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
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i64) -> String {
    format!("{}-{}-{ordinal}", template.name(), set.name())
}

/// The claims of an ordinal.
pub(super) fn claims(set: &StatefulSet, ordinal: i64) -> Vec<PersistentVolumeClaim> {
    let spec = set.spec();
    spec.volume_claim_templates()
        .iter()
        .map(|template| {
            let mut claim = PersistentVolumeClaim::named("", "");
            claim
                .copy_from(PersistentVolumeClaim::METADATA, template)
                .copy_from(PersistentVolumeClaim::SPEC, template);
            claim.metadata_mut().set(ObjectMeta::NAME, claim_name(set, template, ordinal));
            let metadata = claim.metadata_mut().set_or_omit(ObjectMeta::NAMESPACE, set.namespace());
            spec.selector().match_labels().iter().for_each(|(name, value)| set_label(metadata, name, value));

            claim
        })
        .collect()
}
