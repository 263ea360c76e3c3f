//! `pods/ephemeralcontainers` and `pods/resize`.

use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::object::child_mut;
use isopod_api::release::Gate;
use isopod_api::status::Status;

use crate::context::Ctx;

fn list<'v>(pod: &'v Value, field: &str) -> &'v [Value] {
    pod["spec"][field].as_array().map_or(&[], Vec::as_slice)
}

fn invalid(pod: &Value, error: Error) -> Status {
    Status::invalid("", "Pod", pod["metadata"]["name"].as_str().unwrap_or_default(), &[error])
}

/// Takes `spec.ephemeralContainers`, to which containers can only be added.
pub(super) fn containers(sent: &Value, current: &Value, _: &Ctx) -> Result<Value, Status> {
    let field = "ephemeralContainers";
    let (old, new) = (list(current, field), list(sent, field));
    let path = Path::new("spec").child(field);
    for before in old {
        match new.iter().find(|c| c["name"] == before["name"]) {
            None => {
                let detail = format!("existing ephemeral containers {} may not be removed\n", before["name"]);
                return Err(invalid(current, Error::forbidden(&path, detail)));
            }
            Some(after) if after != before => {
                let detail = format!("existing ephemeral containers {} may not be changed\n", before["name"]);
                return Err(invalid(current, Error::forbidden(&path, detail)));
            }
            Some(_) => {}
        }
    }
    let mut pod = current.clone();
    child_mut(&mut pod, "spec").insert(field, new.to_vec().into());
    Ok(pod)
}

/// Takes the CPU and memory resources of the pod and its containers. The containers and their order must not change.
pub(super) fn resize(sent: &Value, current: &Value, _: &Ctx) -> Result<Value, Status> {
    let errors: Vec<Error> = ["containers", "initContainers"]
        .into_iter()
        .flat_map(|field| reordered(field, list(current, field), list(sent, field)))
        .collect();
    if !errors.is_empty() {
        let name = current["metadata"]["name"].as_str().unwrap_or_default();
        return Err(Status::invalid("", "Pod", name, &errors));
    }
    let mut pod = current.clone();
    // A client that does not know the field omits it, which is not a request to clear it.
    if let Some(level) = sent["spec"].get("resources")
        && Gate::InPlacePodLevelResourcesVerticalScaling.is_on()
    {
        child_mut(&mut pod, "spec").insert("resources", level.clone());
    }
    for field in ["containers", "initContainers"] {
        let Some(containers) = pod["spec"].get_mut(field).and_then(Value::as_array_mut) else { continue };
        for (container, wanted) in containers.iter_mut().zip(list(sent, field)) {
            for key in ["resources", "resizePolicy"] {
                if let Some(map) = container.as_object_mut() {
                    match wanted.get(key) {
                        Some(value) => map.insert(key, value.clone()),
                        None => map.remove(key),
                    };
                }
            }
        }
    }
    Ok(pod)
}

fn reordered(field: &str, old: &[Value], new: &[Value]) -> Vec<Error> {
    let path = Path::new("spec").child(field);
    if old.len() != new.len() {
        return vec![Error::forbidden(&path, format!("{field} may not be added or removed on resize"))];
    }
    let detail = format!("{field} may not be renamed or reordered on resize");
    let others = old.iter().zip(new).enumerate().filter(|(_, (old, new))| old["name"] != new["name"]);
    others.map(|(i, _)| Error::forbidden(&path.index(i).child("name"), detail.clone())).collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn resize_cannot_remove_or_reorder_containers() {
        let list = |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Vec<Value>>();
        let errors = |new: &[&str]| {
            let errors = reordered("containers", &list(&["a", "b"]), &list(new));
            errors.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(errors(&["a", "b"]), [""; 0]);
        assert_eq!(
            errors(&["a"]),
            ["spec.containers: Forbidden: containers may not be added or removed on resize"]
        );
        let moved = |i| {
            format!(
                "spec.containers[{i}].name: Forbidden: containers may not be renamed or reordered on resize"
            )
        };
        assert_eq!(errors(&["b", "a"]), [moved(0), moved(1)]);
    }
}
