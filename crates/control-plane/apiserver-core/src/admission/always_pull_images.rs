//! AlwaysPullImages: every pod pulls its images, so that it cannot use one that another tenant's credentials pulled.
//!
//! If a webhook reverts the `imagePullPolicy`, the request gets 403 and not upstream's 500: it is denied, and the
//! server has not failed.

use isopod_api::field::{Error, aggregate};
use isopod_api::status::Status;
use isopod_api::view::core::{
    Container, EphemeralContainer, ImageVolumeSource, Pod, PodSpec, PullPolicy, Volume,
};
use isopod_api::view::{At, OneOf, View as _, check};

use super::plugin::writes_pod;
use super::{Operation, Plugin, Request, View};
use crate::pod_spec::containers;

pub(super) static PLUGIN: Plugin = Plugin {
    name: "AlwaysPullImages",
    handles: writes_pod,
    admit: Some(admit),
    validate: Some(validate),
    ..Plugin::NONE
};

/// Pods that are older than the plugin can be updated, as long as they get no new image.
fn brings_image(request: &Request<'_>) -> bool {
    let is_new =
        |new: &Container| !containers(request.old_pod().spec()).any(|old| old.image() == new.image());
    request.operation == Operation::Create || containers(request.pod().spec()).any(is_new)
}

fn admit(request: &mut Request<'_>, _view: &View) -> Result<(), Status> {
    if !brings_image(request) {
        return Ok(());
    }
    let Some(spec) = request.pod_mut().field_mut(Pod::SPEC) else { return Ok(()) };
    for field in [PodSpec::INIT_CONTAINERS, PodSpec::CONTAINERS] {
        for container in spec.field_mut(field).into_iter().flat_map(|list| list.as_mut_slice()) {
            container.set(Container::IMAGE_PULL_POLICY, PullPolicy::Always);
        }
    }
    for container in spec.ephemeral_containers_mut() {
        container.set(EphemeralContainer::IMAGE_PULL_POLICY, PullPolicy::Always);
    }
    for image in spec.volumes_mut().iter_mut().filter_map(|volume| volume.field_mut(Volume::IMAGE)) {
        image.set(ImageVolumeSource::PULL_POLICY, PullPolicy::Always);
    }
    Ok(())
}

fn always_pulls(policy: &At<'_, OneOf<PullPolicy>>) {
    if policy.view() != PullPolicy::Always {
        policy.report(Error::not_supported(
            &policy.location(),
            policy.view().text(),
            &[PullPolicy::Always.as_str()],
        ));
    }
}

fn validate(request: &mut Request<'_>, _view: &View) -> Result<(), Status> {
    if !brings_image(request) {
        return Ok(());
    }
    let errors = check(request.pod(), |pod| {
        let spec = pod.spec();
        let ephemeral = spec.ephemeral_containers().items().map(|container| container.cast::<Container>());
        for container in spec.init_containers().items().chain(spec.containers().items()).chain(ephemeral) {
            always_pulls(&container.image_pull_policy());
        }
        for volume in spec.volumes().items().filter(|volume| volume.view().has(Volume::IMAGE)) {
            always_pulls(&volume.image().pull_policy());
        }
    });
    if errors.is_empty() { Ok(()) } else { Err(request.forbidden(aggregate(&errors))) }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::tests_support::Change;
    use super::*;

    fn pod(image: &str, policy: &str) -> Value {
        json!({"spec": {"initContainers": [{"image": image, "imagePullPolicy": policy}],
            "volumes": [{"image": {"pullPolicy": policy}}, {"emptyDir": {}}]}})
    }

    #[test]
    fn new_images_are_always_pulled() {
        for (mut change, expected) in [
            (Change::create("pods", pod("a", "Never")), pod("a", "Always")),
            (Change::update("pods", pod("a", "Never"), pod("b", "Never")), pod("b", "Always")),
            (Change::update("pods", pod("a", "Never"), pod("a", "Never")), pod("a", "Never")),
        ] {
            assert_eq!(change.verdict(&PLUGIN), "ok");
            assert_eq!(change.object, expected);
        }
        let reverted = Change::create("pods", pod("a", "Never")).verdict(&Plugin { admit: None, ..PLUGIN });
        assert!(reverted.contains("spec.initContainers[0].imagePullPolicy: Unsupported value"), "{reverted}");
        assert!(reverted.contains("spec.volumes[0].image.pullPolicy"), "{reverted}");
    }
}
