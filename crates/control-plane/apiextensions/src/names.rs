//! The accepted names of a CRD, and the conditions that report them.
//!
//! Matches upstream's naming and establishing controllers (`pkg/controller/status`, `establish`, `apiapproval`,
//! `nonstructuralschema`): names are unique within a group, and the first CRD to claim a name keeps it.

use std::collections::BTreeSet;

use isopod_api::object::child_mut;
use isopod_api::{Value, field, json};

use crate::definition::{ApprovalError, api_approval, is_condition_true, list, non_structural, text};

/// The names that other CRDs of a group have been granted.
#[derive(Debug, Default)]
pub struct NamesInUse<'d> {
    resources: BTreeSet<&'d str>,
    kinds: BTreeSet<&'d str>,
}

impl<'d> NamesInUse<'d> {
    /// The accepted names of the CRDs of a group, except the CRD named `but`.
    pub fn by(definitions: impl Iterator<Item = &'d Value>, group: &str, but: &str) -> NamesInUse<'d> {
        let mut taken = NamesInUse::default();
        for definition in definitions {
            let is_other = definition.pointer("/metadata/name").and_then(Value::as_str) != Some(but);
            let in_group = definition.pointer("/spec/group").and_then(Value::as_str) == Some(group);
            let Some(names) = definition.pointer("/status/acceptedNames").filter(|_| is_other && in_group)
            else {
                continue;
            };
            taken.resources.extend([text(names, "plural"), text(names, "singular")]);
            taken.resources.extend(list(names, "shortNames").iter().filter_map(Value::as_str));
            taken.kinds.extend([text(names, "kind"), text(names, "listKind")]);
        }
        taken
    }
}

/// A condition: type, status, reason, message.
type Condition = (&'static str, &'static str, &'static str, String);

/// The CRD with its accepted names and the related conditions; `None` if nothing changes. `now` is a JSON timestamp.
/// A CRD is not established while the CA bundle of its conversion webhook is invalid.
pub fn settle(
    definition: &Value,
    taken: &NamesInUse<'_>,
    has_invalid_bundle: bool,
    now: &Value,
) -> Option<Value> {
    let wanted = definition.pointer("/spec/names").cloned().unwrap_or_else(|| json!({}));
    let held = definition.pointer("/status/acceptedNames").cloned().unwrap_or_else(|| json!({}));
    let mut accepted = held.clone();
    let mut conflict: Option<(&'static str, String)> = None;
    let in_use = |name: &str| format!("{name:?} is already in use");
    for (key, reason, others) in [
        ("plural", "PluralConflict", &taken.resources),
        ("singular", "SingularConflict", &taken.resources),
        ("shortNames", "ShortNamesConflict", &taken.resources),
        ("kind", "KindConflict", &taken.kinds),
        ("listKind", "ListKindConflict", &taken.kinds),
    ] {
        let clashes: Vec<String> = if key == "shortNames" {
            let held = list(&held, key);
            let new = list(&wanted, key).iter().filter(|name| !held.contains(name)).filter_map(Value::as_str);
            new.filter(|name| others.contains(name)).map(in_use).collect()
        } else {
            let name = text(&wanted, key);
            let clashes = name != text(&held, key) && others.contains(name);
            clashes.then(|| in_use(name)).into_iter().collect()
        };
        match &clashes[..] {
            [] => take(&mut accepted, &wanted, key),
            [one] => conflict = Some((reason, one.clone())),
            several => conflict = Some((reason, format!("[{}]", several.join(", ")))),
        }
    }
    take(&mut accepted, &wanted, "categories");
    let mut new = definition.clone();
    child_mut(&mut new, "status").insert("acceptedNames", accepted);
    let names: Condition = match conflict {
        Some((reason, message)) => ("NamesAccepted", "False", reason, message),
        None => ("NamesAccepted", "True", "NoConflicts", "no conflicts found".to_owned()),
    };
    let is_accepted = names.1 == "True";
    set_condition(&mut new, &names, now);
    if !is_condition_true(definition, "Established") {
        let (status, reason, message) = match is_accepted {
            true if has_invalid_bundle => {
                ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid")
            }
            true => ("True", "InitialNamesAccepted", "the initial names have been accepted"),
            false => ("False", "NotAccepted", "not all names are accepted"),
        };
        set_condition(&mut new, &("Established", status, reason, message.to_owned()), now);
    }
    if let Some(approval) = api_approval(definition) {
        let (status, reason, message) = match approval {
            Ok(said) if said.starts_with("unapproved") => {
                ("False", "UnapprovedAnnotation", format!("not approved: {said:?}"))
            }
            Ok(said) => ("True", "ApprovedAnnotation", format!("approved in {said}")),
            Err(why @ ApprovalError::Missing) => ("False", "MissingAnnotation", why.to_string()),
            Err(why @ ApprovalError::Invalid) => ("False", "InvalidAnnotation", why.to_string()),
        };
        set_condition(&mut new, &("KubernetesAPIApprovalPolicyConformant", status, reason, message), now);
    }
    let violations = non_structural(definition);
    if !violations.is_empty() {
        set_condition(
            &mut new,
            &("NonStructuralSchema", "True", "Violations", field::aggregate(&violations)),
            now,
        );
    } else if let Some(conditions) = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut) {
        conditions.retain(|condition| condition["type"] != "NonStructuralSchema");
    }
    (new != *definition).then_some(new)
}

fn take(accepted: &mut Value, wanted: &Value, key: &str) {
    let Some(map) = accepted.as_object_mut() else { return };
    match wanted.get(key) {
        Some(name) => map.insert(key, name.clone()),
        None => map.remove(key),
    };
}

/// Sets a condition of a CRD. Its transition time changes only with its status.
pub fn set_condition(definition: &mut Value, (ty, status, reason, message): &Condition, now: &Value) {
    let condition = json!({"type": ty, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": now});
    isopod_api::object::set_condition(definition, condition);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(name: &str, kind: &str, short: &[&str]) -> Value {
        json!({"metadata": {"name": format!("{name}.example.com")}, "spec": {"group": "example.com", "names":
            {"plural": name, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List"),
                "shortNames": short}}})
    }

    fn conditions(definition: &Value) -> Vec<String> {
        let all = list(&definition["status"], "conditions").iter();
        all.map(|c| {
            format!("{}={} {}: {}", text(c, "type"), text(c, "status"), text(c, "reason"), text(c, "message"))
        })
        .collect()
    }

    #[test]
    fn crd_with_conflicting_names_is_not_established() {
        let now = json!("2024-01-01T00:00:00Z");
        let first =
            settle(&definition("widgets", "Widget", &["w"]), &NamesInUse::default(), false, &now).unwrap();
        assert_eq!(
            conditions(&first),
            [
                "NamesAccepted=True NoConflicts: no conflicts found",
                "Established=True InitialNamesAccepted: the initial names have been accepted"
            ]
        );
        assert_eq!(settle(&first, &NamesInUse::default(), false, &json!("later")), None);
        let taken = NamesInUse::by([&first].into_iter(), "example.com", "wheels.example.com");
        let second = settle(&definition("wheels", "Widget", &["w", "wh"]), &taken, false, &now).unwrap();
        assert_eq!(
            conditions(&second),
            [
                "NamesAccepted=False ListKindConflict: \"WidgetList\" is already in use",
                "Established=False NotAccepted: not all names are accepted"
            ]
        );
        assert_eq!(second["status"]["acceptedNames"], json!({"plural": "wheels"}));
        let elsewhere = NamesInUse::by([&first].into_iter(), "example.org", "wheels.example.org");
        assert!(elsewhere.resources.is_empty());
    }

    #[test]
    fn invalid_ca_bundle_and_legacy_schema_are_reported_until_fixed() {
        let (none, now) = (NamesInUse::default(), json!("2024-01-01T00:00:00Z"));
        let mut legacy = definition("widgets", "Widget", &[]);
        legacy["spec"]["preserveUnknownFields"] = true.into();
        let mut settled = settle(&legacy, &none, true, &now).unwrap();
        assert_eq!(
            conditions(&settled)[1..],
            [
                "Established=False InvalidCABundle: The conversion webhook CABundle is invalid",
                "NonStructuralSchema=True Violations: spec.preserveUnknownFields: Invalid value: true: must be false"
            ]
        );
        settled["spec"]["preserveUnknownFields"] = false.into();
        let fixed = settle(&settled, &none, false, &now).unwrap();
        assert_eq!(
            conditions(&fixed)[1..],
            ["Established=True InitialNamesAccepted: the initial names have been accepted"]
        );
        assert_eq!(settle(&fixed, &none, true, &now), None);
    }
}
