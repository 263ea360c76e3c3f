//! Validates the default values in a schema against that schema.

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};

use crate::rules::Rules;
use crate::structural::{Additional, Structural};
use crate::{prune, validate};

/// Validates every default in a schema and its subschemas. `source` is the schema as JSON.
pub(super) fn validate(source: &Value, schema: &Structural, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    look(source, schema, at, &mut errors);
    errors
}

fn look(source: &Value, schema: &Structural, at: &Path, errors: &mut ErrorList) {
    if let Some(default) = &schema.default {
        let at = at.child("default");
        let mut pruned = (**default).clone();
        prune::prune(&mut pruned, schema, schema.embedded);
        if pruned != **default {
            errors.push(Error::invalid(&at, (**default).clone(), "must not have unknown fields"));
        }
        let mut faults = validate::validate(&at, default, None, schema);
        if faults.is_empty()
            && let Some(rules) = Rules::new(source, schema, false)
        {
            faults = rules.validate_default(&at, schema, default);
        }
        errors.append(&mut faults);
    }
    let inner = |key: &str| source.get(key).unwrap_or(&Value::Null);
    if let Some(items) = &schema.items {
        look(inner("items"), items, &at.child("items"), errors);
    }
    if let Some(Additional::Schema(values)) = &schema.additional {
        look(inner("additionalProperties"), values, &at.child("additionalProperties"), errors);
    }
    for (name, property) in schema.properties.iter() {
        look(
            inner("properties").get(name).unwrap_or(&Value::Null),
            property,
            &at.child("properties").key(name),
            errors,
        );
    }
}
