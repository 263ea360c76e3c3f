//! AlwaysPullImages: every pod pulls its images, so that it cannot use one that another tenant's credentials pulled.

use isopod_api::Value;
use isopod_api::field::{Error, Path, aggregate};
use isopod_api::status::Status;

use super::plugin::writes_pod;
use super::value::{containers, items};
use super::{Operation, Plugin, Request, View};

const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub(super) static PLUGIN: Plugin = Plugin {
    name: "AlwaysPullImages",
    handles: writes_pod,
    admit: Some(admit),
    validate: Some(validate),
    ..Plugin::NONE
};

/// Pods that are older than the plugin can be updated, as long as they get no new image.
fn brings_image(request: &Request<'_>) -> bool {
    let is_new = |new: &Value| !containers(&request.old["spec"]).any(|old| old["image"] == new["image"]);
    request.operation == Operation::Create || containers(&request.object["spec"]).any(is_new)
}

fn admit(request: &mut Request<'_>, _view: &View) -> Result<(), Status> {
    if !brings_image(request) {
        return Ok(());
    }
    let Some(spec) = request.object.get_mut("spec") else { return Ok(()) };
    for field in CONTAINERS {
        for container in spec.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            container["imagePullPolicy"] = "Always".into();
        }
    }
    let volumes = spec.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
    for image in volumes.filter_map(|volume| volume.get_mut("image")).filter(|image| image.is_object()) {
        image["pullPolicy"] = "Always".into();
    }
    Ok(())
}

fn validate(request: &mut Request<'_>, _view: &View) -> Result<(), Status> {
    if !brings_image(request) {
        return Ok(());
    }
    let (spec, root) = (&request.object["spec"], Path::new("spec"));
    let mut errors = Vec::new();
    let mut check = |path: Path, policy: &Value| {
        if policy != "Always" {
            errors.push(Error::not_supported(&path, policy.as_str().unwrap_or_default(), &["Always"]));
        }
    };
    for field in CONTAINERS {
        for (at, container) in items(spec, field).iter().enumerate() {
            check(root.child(field).index(at).child("imagePullPolicy"), &container["imagePullPolicy"]);
        }
    }
    for (at, volume) in
        items(spec, "volumes").iter().enumerate().filter(|(_, volume)| volume["image"].is_object())
    {
        check(
            root.child("volumes").index(at).child("image").child("pullPolicy"),
            &volume["image"]["pullPolicy"],
        );
    }
    if errors.is_empty() { Ok(()) } else { Err(request.forbidden(aggregate(&errors))) }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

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
