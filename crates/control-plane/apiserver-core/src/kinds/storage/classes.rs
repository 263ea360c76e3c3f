//! Validation of StorageClasses and VolumeAttributesClasses.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::field::{Error, ErrorList};
use isopod_api::view::core::TopologySelectorTerm;
use isopod_api::view::storage::{StorageClass, VolumeAttributesClass};
use isopod_api::view::{At, Cursor, List, Str, StringMap, View, check, check_update};
use isopod_api::{Value, names};

use crate::kinds::Context;

/// Maximum number of parameters of a class, and their maximum total size in bytes.
const PARAMETERS_MAX: usize = 512;
const PARAMETERS_BYTES_MAX: usize = 256 * 1024;

fn provisioner(name: &Cursor<'_>) {
    name.holding(Value::from(name.str().to_lowercase()).view::<Str>()).needs(names::is_qualified_name);
}

fn parameters(parameters: &At<'_, StringMap<Str>>) {
    if parameters.len() > PARAMETERS_MAX {
        return parameters.report(Error::too_long(&parameters.location(), PARAMETERS_MAX));
    }
    let mut size = 0;
    for (key, value) in parameters.entries() {
        if key.is_empty() {
            parameters.invalid_as(key, "field can not be empty.");
        }
        size += key.len() + value.str().len();
    }
    if size > PARAMETERS_BYTES_MAX {
        parameters.report(Error::too_long(&parameters.location(), PARAMETERS_BYTES_MAX));
    }
}

pub(super) fn storage_class(object: &Value, _: &Context<'_>) -> ErrorList {
    check(StorageClass::of(object), |class| storage_class_rules(&class))
}

fn storage_class_rules(class: &At<'_, StorageClass>) {
    provisioner(&class.provisioner());
    parameters(&class.parameters());
    if !class.reclaim_policy().is_empty() {
        class.reclaim_policy().one_of(&["Delete", "Retain"]);
    }
    class.volume_binding_mode().must_be_one_of(&["Immediate", "WaitForFirstConsumer"]);
    topologies(&class.allowed_topologies());
}

/// Validates `allowedTopologies`: no term may be empty or a duplicate, in any order.
fn topologies(terms: &At<'_, List<TopologySelectorTerm>>) {
    let mut terms_seen = BTreeSet::new();
    for term in terms.items() {
        let expressions = term.match_label_expressions();
        let mut values_by_key = BTreeMap::new();
        for requirement in expressions.items() {
            let (key, values) = (requirement.key(), requirement.values());
            if values.is_empty() {
                values.required("");
            }
            let mut seen = BTreeSet::new();
            values.items().for_each(|value| value.unique(&mut seen));
            key.must_follow(names::is_qualified_name);
            if values_by_key.insert(key.str(), seen).is_some() {
                key.duplicate();
            }
        }
        if values_by_key.is_empty() || !terms_seen.insert(values_by_key) {
            expressions.report(Error::duplicate(&expressions.location(), ""));
        }
    }
}

pub(super) fn storage_class_update(new: &Value, old: &Value, _: &Context<'_>) -> ErrorList {
    check_update(StorageClass::of(new), StorageClass::of(old), |new, old| {
        storage_class_rules(&new);
        for field in [
            StorageClass::PARAMETERS.any(),
            StorageClass::PROVISIONER.any(),
            StorageClass::RECLAIM_POLICY.any(),
            StorageClass::VOLUME_BINDING_MODE.any(),
        ] {
            new.field(field).unchanged(&old.field(field));
        }
    })
}

pub(super) fn attributes_class(object: &Value, _: &Context<'_>) -> ErrorList {
    check(VolumeAttributesClass::of(object), |class| attributes_class_rules(&class))
}

fn attributes_class_rules(class: &At<'_, VolumeAttributesClass>) {
    provisioner(&class.driver_name());
    if class.parameters().is_empty() {
        class.parameters().required("must contain at least one key/value pair");
    }
    parameters(&class.parameters());
}

pub(super) fn attributes_class_change(new: &Value, old: &Value, _: &Context<'_>) -> ErrorList {
    check_update(VolumeAttributesClass::of(new), VolumeAttributesClass::of(old), |new, old| {
        attributes_class_rules(&new);
        for field in [VolumeAttributesClass::DRIVER_NAME.any(), VolumeAttributesClass::PARAMETERS.any()] {
            if new.field(field).json() != old.field(field).json() {
                new.field(field).forbidden(format!("updates to {field} are forbidden."));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::json;

    const CONTEXT: Context<'_> = Context::TEST;

    #[test]
    fn duplicate_or_empty_allowed_topologies_are_refused() {
        let term = |values: &[&str]| json!({"matchLabelExpressions": [{"key": "zone", "values": values}]});
        let faults = |terms: Value| {
            let class =
                json!({"provisioner": "a", "volumeBindingMode": "Immediate", "allowedTopologies": terms});
            texts(&storage_class(&class, &CONTEXT)).join("; ")
        };
        for (terms, want) in [
            (json!([term(&["a"]), term(&["b"])]), ""),
            (
                json!([term(&["a", "b"]), term(&["b", "a"])]),
                "allowedTopologies[1].matchLabelExpressions: Duplicate value: \"\"",
            ),
            (
                json!([term(&["a", "a"])]),
                "allowedTopologies[0].matchLabelExpressions[0].values[1]: Duplicate value: \"a\"",
            ),
            (json!([{}]), "allowedTopologies[0].matchLabelExpressions: Duplicate value: \"\""),
            (json!([term(&[])]), "allowedTopologies[0].matchLabelExpressions[0].values: Required value"),
        ] {
            assert_eq!(faults(terms), want);
        }
    }

    #[test]
    fn storage_class_provisioner_is_immutable() {
        let class = |provisioner: &str| json!({"provisioner": provisioner, "volumeBindingMode": "Immediate"});
        assert_eq!(storage_class(&class("a/b"), &CONTEXT), vec![]);
        assert_eq!(
            texts(&storage_class_update(&class("b"), &class("a"), &CONTEXT)),
            ["provisioner: Invalid value: \"b\": field is immutable"]
        );
    }

    #[test]
    fn reclaim_policy_and_volume_binding_mode_are_validated() {
        let faults = |field: &str, value: &str| {
            let mut class = json!({"provisioner": "a", "volumeBindingMode": "Immediate"});
            class[field] = value.into();
            storage_class(&class, &CONTEXT).len()
        };
        for (field, value, want) in [
            ("reclaimPolicy", "", 0),
            ("reclaimPolicy", "Recycle", 1),
            ("volumeBindingMode", "", 1),
            ("volumeBindingMode", "WaitForFirstConsumer", 0),
        ] {
            assert_eq!(faults(field, value), want, "{field} {value}");
        }
    }
}
