//! The accepted names of a CRD, and the conditions that report them.
//!
//! Matches upstream's naming and establishing controllers (`pkg/controller/status`, `establish`, `apiapproval`,
//! `nonstructuralschema`): names are unique within a group, and the first CRD to claim a name keeps it.

use std::collections::BTreeSet;

use isopod_api::view::View;
use isopod_api::view::apiextensions::{
    CustomResourceDefinition, CustomResourceDefinitionNames as Names, CustomResourceDefinitionStatus,
};
use isopod_api::{Value, field, json};

use crate::definition::{ApprovalError, api_approval, is_condition_true, non_structural};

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
        for definition in definitions.map(CustomResourceDefinition::of) {
            let names = definition.status().accepted_names();
            if definition.metadata().name() == but || definition.spec().group() != group || !names.is_set() {
                continue;
            }
            taken.resources.extend([names.plural(), names.singular()]);
            taken.resources.extend(names.short_names());
            taken.kinds.extend([names.kind(), names.list_kind()]);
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
    let old = CustomResourceDefinition::of(definition);
    let (wanted, held) = (old.spec().names(), old.status().accepted_names());
    let mut accepted = held.if_set().cloned().unwrap_or_default();
    let mut conflict: Option<(&'static str, String)> = None;
    let in_use = |name: &str| format!("{name:?} is already in use");
    for (key, reason, others) in [
        (Names::PLURAL.any(), "PluralConflict", &taken.resources),
        (Names::SINGULAR.any(), "SingularConflict", &taken.resources),
        (Names::SHORT_NAMES.any(), "ShortNamesConflict", &taken.resources),
        (Names::KIND.any(), "KindConflict", &taken.kinds),
        (Names::LIST_KIND.any(), "ListKindConflict", &taken.kinds),
    ] {
        let clashes: Vec<String> = if key == Names::SHORT_NAMES.any() {
            let new = wanted.short_names().iter().filter(|name| !held.short_names().contains(name));
            new.filter(|name| others.contains(name)).map(in_use).collect()
        } else {
            let [name, held] =
                [wanted, held].map(|names| names.field(key).json().as_str().unwrap_or_default());
            let clashes = name != held && others.contains(name);
            clashes.then(|| in_use(name)).into_iter().collect()
        };
        match &clashes[..] {
            [] => _ = accepted.copy_from(key, wanted),
            [one] => conflict = Some((reason, one.clone())),
            several => conflict = Some((reason, format!("[{}]", several.join(", ")))),
        }
    }
    accepted.copy_from(Names::CATEGORIES, wanted);
    let mut new = definition.clone();
    CustomResourceDefinition::of_mut(&mut new)
        .status_mut()
        .set(CustomResourceDefinitionStatus::ACCEPTED_NAMES, accepted);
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
            Ok(annotation) if annotation.starts_with("unapproved") => {
                ("False", "UnapprovedAnnotation", format!("not approved: {annotation:?}"))
            }
            Ok(annotation) => ("True", "ApprovedAnnotation", format!("approved in {annotation}")),
            Err(why @ ApprovalError::Missing) => ("False", "MissingAnnotation", why.to_string()),
            Err(why @ ApprovalError::Invalid) => ("False", "InvalidAnnotation", why.to_string()),
        };
        set_condition(&mut new, &("KubernetesAPIApprovalPolicyConformant", status, reason, message), now);
    }
    let violations = non_structural(old);
    if !violations.is_empty() {
        set_condition(
            &mut new,
            &("NonStructuralSchema", "True", "Violations", field::aggregate(&violations)),
            now,
        );
    } else if let Some(conditions) = CustomResourceDefinition::of_mut(&mut new)
        .status_mut()
        .field_mut(CustomResourceDefinitionStatus::CONDITIONS)
    {
        conditions.retain(|condition| condition.type_() != "NonStructuralSchema");
    }
    (new != *definition).then_some(new)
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
        let all = CustomResourceDefinition::of(definition).status().conditions().iter();
        all.map(|c| format!("{}={} {}: {}", c.type_(), c.status(), c.reason(), c.message())).collect()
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
