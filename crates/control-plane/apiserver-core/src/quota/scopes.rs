//! Quota scopes, which select the objects that a quota applies to.

use isopod_api::Value;
use isopod_rules::qos::QosClass;

use super::pods::is_terminating;

/// Whether the object matches a quota's scopes. Scoped quotas apply only to pods and, by VolumeAttributesClass, claims.
pub fn matches_scopes(quota_spec: &Value, group: &str, resource: &str, object: &Value) -> bool {
    let scopes = quota_spec["scopes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let plain = scopes.iter().filter_map(Value::as_str).map(|scope| (scope, "Exists", Vec::new()));
    let expressions = quota_spec.pointer("/scopeSelector/matchExpressions").and_then(Value::as_array);
    let selected = expressions.into_iter().flatten().map(|expression| {
        let text = |key: &str| expression[key].as_str().unwrap_or("");
        let values = expression["values"].as_array().map(Vec::as_slice).unwrap_or_default();
        (text("scopeName"), text("operator"), values.iter().filter_map(Value::as_str).collect::<Vec<_>>())
    });
    plain.chain(selected).all(|(scope, operator, values)| match (group, resource, scope) {
        ("", "pods", "PriorityClass") => {
            in_class(object["spec"]["priorityClassName"].as_str().unwrap_or(""), operator, &values)
        }
        ("", "persistentvolumeclaims", "VolumeAttributesClass") => {
            let classes = attributes_classes(object);
            let none = classes.is_empty().then_some("");
            classes.into_iter().chain(none).any(|class| in_class(class, operator, &values))
        }
        ("", "pods", scope) => pod_in(scope, object),
        _ => false,
    })
}

/// The desired, current and target VolumeAttributesClasses of a PVC.
fn attributes_classes(claim: &Value) -> Vec<&str> {
    let places = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    let classes = places.iter().filter_map(|place| claim.pointer(place)?.as_str());
    classes.filter(|class| !class.is_empty()).collect()
}

fn in_class(class: &str, operator: &str, values: &[&str]) -> bool {
    match operator {
        "In" => values.contains(&class),
        "NotIn" => !values.contains(&class),
        "DoesNotExist" => class.is_empty(),
        _ => !class.is_empty(),
    }
}

fn pod_in(scope: &str, pod: &Value) -> bool {
    let ends = is_terminating(pod);
    match scope {
        "Terminating" => ends,
        "NotTerminating" => !ends,
        "BestEffort" => QosClass::compute(&pod["spec"]) == QosClass::BestEffort,
        "NotBestEffort" => QosClass::compute(&pod["spec"]) != QosClass::BestEffort,
        "CrossNamespacePodAffinity" => crosses_namespaces(pod),
        _ => false,
    }
}

/// Whether a pod's affinity or anti-affinity selects pods in other namespaces.
fn crosses_namespaces(pod: &Value) -> bool {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let affinity = &pod["spec"]["affinity"][*kind];
        let required = list(&affinity["requiredDuringSchedulingIgnoredDuringExecution"]);
        let preferred = list(&affinity["preferredDuringSchedulingIgnoredDuringExecution"]);
        let preferred = preferred.iter().map(|weighted| weighted["podAffinityTerm"].clone());
        required
            .iter()
            .cloned()
            .chain(preferred)
            .any(|term| !list(&term["namespaces"]).is_empty() || !term["namespaceSelector"].is_null())
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn priority_class_and_best_effort_scopes_match_pods() {
        let matches = |operator: &str, values: Value, class: &str| {
            let spec = json!({"scopeSelector": {"matchExpressions": [
                {"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
            matches_scopes(&spec, "", "pods", &json!({"spec": {"priorityClassName": class}}))
        };
        assert!(matches("In", json!(["high"]), "high") && !matches("In", json!(["high"]), "low"));
        assert!(matches("NotIn", json!(["high"]), "low") && !matches("NotIn", json!(["high"]), "high"));
        assert!(matches("Exists", json!([]), "low") && !matches("Exists", json!([]), ""));
        let best_effort = json!({"scopes": ["BestEffort"]});
        assert!(matches_scopes(&best_effort, "", "pods", &json!({"spec": {"containers": [{}]}})));
        assert!(!matches_scopes(&best_effort, "", "secrets", &json!({})));
        assert!(matches_scopes(&json!({}), "", "secrets", &json!({})));
    }

    #[test]
    fn volume_attributes_class_scope_matches_desired_and_current_class() {
        let matches = |operator: &str, values: Value, claim: Value| {
            let spec = json!({"scopeSelector": {"matchExpressions": [
                {"scopeName": "VolumeAttributesClass", "operator": operator, "values": values}]}});
            matches_scopes(&spec, "", "persistentvolumeclaims", &claim)
        };
        let changing = json!({"spec": {"volumeAttributesClassName": "silver"},
            "status": {"currentVolumeAttributesClassName": "gold"}});
        assert!(
            matches("In", json!(["gold"]), changing.clone()) && matches("In", json!(["silver"]), changing)
        );
        assert!(!matches("Exists", json!([]), json!({})) && matches("DoesNotExist", json!([]), json!({})));
    }
}
