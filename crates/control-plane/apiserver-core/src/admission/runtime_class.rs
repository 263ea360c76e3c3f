//! RuntimeClass: a pod gets its class's overhead, node selector and tolerations.

use isopod_api::Value;
use isopod_api::status::Status;

use super::plugin::creates_pod;
use super::tolerations::{Toleration, merge_into};
use super::value::{has, text};
use super::{Plugin, Query, Request, View};
use crate::quota::amounts;

const MISMATCH: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

pub(super) static PLUGIN: Plugin = Plugin {
    name: "RuntimeClass",
    handles: creates_pod,
    needs: |request| match text(request.object, "/spec/runtimeClassName") {
        "" => vec![],
        name => vec![Query::get("node.k8s.io", "runtimeclasses", "", name)],
    },
    admit: Some(admit),
    validate: Some(validate),
};

fn class<'a>(request: &Request<'_>, view: &'a View) -> Result<Option<&'a Value>, Status> {
    let name = text(request.object, "/spec/runtimeClassName");
    match view.one("runtimeclasses") {
        None if !name.is_empty() => {
            Err(request.forbidden(format!("pod rejected: RuntimeClass {name:?} not found")))
        }
        found => Ok(found),
    }
}

fn admit(request: &mut Request<'_>, view: &View) -> Result<(), Status> {
    let Some(class) = class(request, view)? else { return Ok(()) };
    if has(&class["overhead"], "podFixed") {
        let (defined, given) = (&class["overhead"]["podFixed"], amounts(&request.object["spec"]["overhead"]));
        if !given.is_empty() && given != amounts(defined) {
            return Err(request.forbidden(MISMATCH));
        }
        request.object["spec"]["overhead"] = defined.clone();
    }
    let selector = class.pointer("/scheduling/nodeSelector").and_then(Value::as_object);
    for (key, value) in selector.into_iter().flatten() {
        let given = &request.object["spec"]["nodeSelector"][key];
        if !given.is_null() && given != value {
            return Err(request.forbidden(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                value.as_str().unwrap_or(""),
                given.as_str().unwrap_or("")
            )));
        }
        request.object["spec"]["nodeSelector"][key] = value.clone();
    }
    if request.object["spec"]["nodeSelector"].is_null()
        && let Some(spec) = request.object["spec"].as_object_mut()
    {
        spec.remove("nodeSelector");
    }
    if has(class, "scheduling") {
        merge_into(request.object, Toleration::all_of(&class["scheduling"]));
    }
    Ok(())
}

fn validate(request: &mut Request<'_>, view: &View) -> Result<(), Status> {
    let given = amounts(&request.object["spec"]["overhead"]);
    match class(request, view)?.filter(|class| has(class, "overhead")) {
        Some(class) if given != amounts(&class["overhead"]["podFixed"]) => Err(request.forbidden(MISMATCH)),
        None if !given.is_empty() => Err(request
            .forbidden("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::tests_support::Change;
    use super::*;

    #[test]
    fn runtime_class_overhead_and_scheduling_are_applied_to_pods() {
        let class = json!({"metadata": {"name": "kata"}, "overhead": {"podFixed": {"cpu": "250m"}},
            "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [{"key": "vm"}]}});
        let pod = |spec: Value| {
            Change::create("pods", json!({"metadata": {"name": "p"}, "spec": spec}))
                .stored("runtimeclasses", vec![class.clone()])
        };
        let mut change = pod(json!({"runtimeClassName": "kata"}));
        assert_eq!(change.verdict(&PLUGIN), "ok");
        let expected = json!({"runtimeClassName": "kata", "overhead": {"cpu": "250m"}, "nodeSelector": {"vm": "yes"},
            "tolerations": [{"key": "vm"}]});
        assert_eq!(change.object["spec"], expected);
        assert_eq!(
            pod(json!({"runtimeClassName": "kata", "overhead": {"cpu": "0.25"}})).verdict(&PLUGIN),
            "ok"
        );
        let cases = [
            (json!({"runtimeClassName": "lost"}), "RuntimeClass \"lost\" not found"),
            (json!({"runtimeClassName": "kata", "overhead": {"cpu": "1"}}), "doesn't match"),
            (json!({"runtimeClassName": "kata", "nodeSelector": {"vm": "no"}}), "conflict"),
            (json!({"overhead": {"cpu": "1"}}), "without corresponding"),
        ];
        for (spec, why) in cases {
            assert!(pod(spec).verdict(&PLUGIN).contains(why), "{why}");
        }
        let removed = pod(json!({"runtimeClassName": "kata"})).verdict(&Plugin { admit: None, ..PLUGIN });
        assert!(removed.ends_with(MISMATCH), "{removed}");
        let mut tolerant = pod(json!({"runtimeClassName": "kata", "tolerations": [{"operator": "Exists"}]}));
        assert_eq!(tolerant.verdict(&PLUGIN), "ok");
        assert_eq!(tolerant.object["spec"]["tolerations"], json!([{"operator": "Exists"}]));
        let mut plain = pod(json!({"containers": []}));
        assert_eq!(plain.verdict(&PLUGIN), "ok");
        assert_eq!(plain.object["spec"], json!({"containers": []}));
    }
}
