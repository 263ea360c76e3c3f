//! Validation of CustomResourceDefinitions (CRDs), with upstream's error messages.
//!
//! Matches `pkg/apis/apiextensions/validation` in v1.36. Errors in fields that all versions share are reported at the
//! top of the spec, such as `spec.validation`, because upstream moves them there before validating. Errors already
//! present in the stored CRD do not block an update.

mod defaults;
mod parts;
mod rules;
mod schema;
mod selectable;
mod structure;

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::{Map, Value, names};

use crate::embedded::MetaRule;

pub use selectable::field_path;

/// Finalizer that blocks deletion of a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

const IMMUTABLE: &str = "field is immutable";

pub(crate) fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A field that is present, and neither `null` nor empty.
fn part<'v>(value: &'v Value, key: &str) -> Option<&'v Value> {
    value.get(key).filter(|part| !part.is_null())
}

/// Calls `see` for a schema and all its subschemas.
pub fn each_schema(schema: &Value, see: &mut dyn FnMut(&Value)) {
    if !schema.is_object() {
        return;
    }
    see(schema);
    let one = ["items", "not", "additionalProperties"].into_iter().filter_map(|key| schema.get(key));
    let many = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| list(schema, key));
    let named = schema.get("properties").and_then(Value::as_object).into_iter().flat_map(Map::values);
    one.chain(many).chain(named).for_each(|inner| each_schema(inner, see));
}

/// Whether a condition of a CRD is true.
pub fn is_condition_true(definition: &Value, condition: &str) -> bool {
    let conditions = definition.get("status").map_or(&[][..], |status| list(status, "conditions"));
    conditions.iter().any(|c| text(c, "type") == condition && text(c, "status") == "True")
}

/// Validates a CRD, except its metadata. `old` is the stored CRD on an update, and `meta` validates the metadata in
/// the defaults of embedded resources.
pub fn validate(new: &Value, old: Option<&Value>, meta: MetaRule) -> ErrorList {
    let mut errors = faults(new, meta);
    if let Some(old) = old {
        if !errors.is_empty() {
            let mut known = faults(old, meta);
            // Extensions have no effect in a schema that is not structural.
            if has_extensions(new) && !has_extensions(old) {
                let at = Path::new("openAPIV3Schema");
                let structural: ErrorList =
                    schemas(old).flat_map(|schema| structure::validate(schema, &at)).collect();
                known.retain(|known| !structural.iter().any(|error| is_same(known, error)));
            }
            errors.retain(|error| !known.iter().any(|known| is_same(known, error)));
        }
        errors.extend(changes(new, old));
    }
    errors
}

fn schemas(definition: &Value) -> impl Iterator<Item = &Value> {
    list(&definition["spec"], "versions")
        .iter()
        .filter_map(|version| part(&version["schema"], "openAPIV3Schema"))
}

/// Whether a CRD uses one of the extensions for which upstream requires structural schemas.
fn has_extensions(definition: &Value) -> bool {
    const EXTENSIONS: [&str; 6] = [
        "x-kubernetes-embedded-resource",
        "x-kubernetes-int-or-string",
        "x-kubernetes-list-map-keys",
        "x-kubernetes-list-type",
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-validations",
    ];
    let mut found = false;
    for schema in schemas(definition) {
        each_schema(schema, &mut |schema| found |= EXTENSIONS.iter().any(|key| part(schema, key).is_some()));
    }
    found
}

/// Validates an update of the status of a CRD.
pub fn validate_status(definition: &Value) -> ErrorList {
    name_faults(&definition["status"]["acceptedNames"], &Path::new("status").child("acceptedNames"))
}

/// Why the schemas of a CRD are not structural. Only one that was created through v1beta1 can have such errors.
pub(crate) fn non_structural(definition: &Value) -> ErrorList {
    let (spec, at) = (&definition["spec"], Path::new("spec"));
    if spec["preserveUnknownFields"] != true {
        return ErrorList::new();
    }
    let mut errors = vec![Error::invalid(&at.child("preserveUnknownFields"), true, "must be false")];
    for (number, version) in list(spec, "versions").iter().enumerate() {
        let at = at.child("versions").index(number).child("schema").child("openAPIV3Schema");
        let schema = part(&version["schema"], "openAPIV3Schema");
        errors.extend(schema.into_iter().flat_map(|schema| structure::validate(schema, &at)));
    }
    errors
}

/// Whether two errors are the same, ignoring the path prefix, which changes in upstream when a version is added.
fn is_same(one: &Error, other: &Error) -> bool {
    fn place(path: &str) -> &str {
        let of_version = path.strip_prefix("spec.versions[").and_then(|path| path.split_once("]."));
        let path = of_version.map_or_else(|| path.strip_prefix("spec.").unwrap_or(path), |(_, path)| path);
        path.strip_prefix("validation.").or(path.strip_prefix("schema.")).unwrap_or(path)
    }
    let (path, others) = (place(one.path.as_str()), place(other.path.as_str()));
    // Some details name a path too.
    let details = one.detail.split(' ').map(place).eq(other.detail.split(' ').map(place));
    (one.kind, &one.value, path) == (other.kind, &other.value, others) && details
}

fn faults(definition: &Value, meta: MetaRule) -> ErrorList {
    let mut errors = ErrorList::new();
    let spec = definition.get("spec").unwrap_or(&Value::Null);
    let plural = spec.get("names").map_or("", |names| text(names, "plural"));
    let name = definition.get("metadata").map_or("", |meta| text(meta, "name"));
    if name != format!("{plural}.{}", text(spec, "group")) {
        let at = Path::new("metadata").child("name");
        errors.push(Error::invalid(&at, name, "must be spec.names.plural+\".\"+spec.group"));
    }
    errors.extend(spec_faults(spec, meta));
    if let Some(status) = definition.get("status") {
        errors.extend(stored_versions(spec, status));
    }
    errors.extend(approval(definition));
    errors
}

fn spec_faults(spec: &Value, meta: MetaRule) -> ErrorList {
    let at = Path::new("spec");
    let mut errors = ErrorList::new();
    let group = text(spec, "group");
    let bad = names::is_dns1123_subdomain(group);
    if group.is_empty() {
        errors.push(Error::required(&at.child("group"), ""));
    } else if !bad.is_empty() {
        errors.push(Error::invalid(&at.child("group"), group, bad.join(",")));
    } else if !group.contains('.') {
        errors.push(Error::invalid(&at.child("group"), group, "should be a domain with at least one dot"));
    }
    match text(spec, "scope") {
        "" => errors.push(Error::required(&at.child("scope"), "")),
        "Cluster" | "Namespaced" => {}
        other => errors.push(Error::not_supported(&at.child("scope"), other, &["Cluster", "Namespaced"])),
    }
    errors.extend(versions(spec, &at, meta));
    for key in ["plural", "singular", "kind", "listKind"] {
        if spec.get("names").is_none_or(|names| text(names, key).is_empty()) {
            errors.push(Error::required(&at.child("names").child(key), ""));
        }
    }
    if let Some(names) = spec.get("names") {
        errors.extend(name_faults(names, &at.child("names")));
    }
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(true)) {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(Error::invalid(&at.child("preserveUnknownFields"), true, detail));
        if spec["conversion"]["strategy"] == "Webhook" {
            let detail = "must be None if spec.preserveUnknownFields is true";
            errors.push(Error::invalid(&at.child("conversion").child("strategy"), "Webhook", detail));
        }
    }
    errors.extend(parts::conversion(spec.get("conversion").unwrap_or(&Value::Null), &at.child("conversion")));
    errors
}

/// A per-version field. Upstream reports it at the top level if it is the same in all versions.
enum VersionedField<'v> {
    Common(&'v Value),
    Each,
}

fn place<'v>(versions: &'v [Value], key: &str) -> VersionedField<'v> {
    let Some((first, others)) = versions.split_first() else { return VersionedField::Each };
    match others.iter().all(|version| version.get(key) == first.get(key)) {
        true => VersionedField::Common(first.get(key).unwrap_or(&Value::Null)),
        false => VersionedField::Each,
    }
}

fn versions(spec: &Value, at: &Path, meta: MetaRule) -> ErrorList {
    let mut errors = ErrorList::new();
    let versions = list(spec, "versions");
    let at_versions = at.child("versions");
    let has_status = |version: &Value| {
        part(version, "subresources").is_some_and(|subresources| part(subresources, "status").is_some())
    };
    let without_schema = |version: &Value| {
        part(version, "schema").is_none_or(|schema| part(schema, "openAPIV3Schema").is_none())
    };
    let mut seen = std::collections::BTreeSet::new();
    let mut unique = true;
    for (number, version) in versions.iter().enumerate() {
        let at = at_versions.index(number);
        if without_schema(version) {
            errors.push(Error::required(&at.child("schema").child("openAPIV3Schema"), ""));
        }
        let name = text(version, "name");
        unique &= seen.insert(name);
        let bad = names::is_dns1035_label(name);
        if !bad.is_empty() {
            errors.push(Error::invalid(&at.child("name"), name, bad.join(",")));
        }
        errors.extend(parts::deprecation(version, &at.child("deprecationWarning")));
    }
    for (key, top) in [
        ("schema", "validation"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ] {
        let mut look = |value: &Value, version: &Value, has_status: bool, at: &Path| match key {
            "schema" => errors.extend(schema::validate(value, has_status, at, meta)),
            "subresources" => errors.extend(parts::subresources(value, at)),
            "additionalPrinterColumns" => errors.extend(parts::columns(value, at)),
            _ => errors.extend(selectable::validate(value, version, at)),
        };
        match place(versions, key) {
            VersionedField::Common(value) => {
                look(value, &versions[0], versions.iter().any(has_status), &at.child(top));
            }
            VersionedField::Each => {
                for (number, version) in versions.iter().enumerate() {
                    let value = version.get(key).unwrap_or(&Value::Null);
                    look(value, version, has_status(version), &at_versions.index(number).child(key));
                }
            }
        }
    }
    let all = || Value::from(versions);
    if !unique {
        errors.push(Error::invalid(&at_versions, all(), "must contain unique version names"));
    }
    if versions.iter().filter(|version| version.get("storage") == Some(&Value::Bool(true))).count() != 1 {
        let detail = "must have exactly one version marked as storage version";
        errors.push(Error::invalid(&at_versions, all(), detail));
    }
    errors
}

fn name_faults(names: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    for key in ["plural", "singular"] {
        let name = text(names, key);
        let bad = names::is_dns1035_label(name);
        if !name.is_empty() && !bad.is_empty() {
            errors.push(Error::invalid(&at.child(key), name, bad.join(",")));
        }
    }
    for key in ["kind", "listKind"] {
        let name = text(names, key);
        let bad = names::is_dns1035_label(&name.to_lowercase());
        if !name.is_empty() && !bad.is_empty() {
            let detail = format!("may have mixed case, but should otherwise match: {}", bad.join(","));
            errors.push(Error::invalid(&at.child(key), name, detail));
        }
    }
    if !text(names, "kind").is_empty() && text(names, "kind") == text(names, "listKind") {
        let detail = "kind and listKind may not be the same";
        errors.push(Error::invalid(&at.child("listKind"), text(names, "listKind"), detail));
    }
    for key in ["shortNames", "categories"] {
        for (number, name) in list(names, key).iter().enumerate() {
            let bad = names::is_dns1035_label(name.as_str().unwrap_or_default());
            if !bad.is_empty() {
                errors.push(Error::invalid(&at.child(key).index(number), name.clone(), bad.join(",")));
            }
        }
    }
    errors
}

fn stored_versions(spec: &Value, status: &Value) -> ErrorList {
    let at = Path::new("status").child("storedVersions");
    let stored = list(status, "storedVersions");
    if stored.is_empty() {
        return vec![Error::invalid(&at, Value::from(stored), "must have at least one stored version")];
    }
    let mut errors = ErrorList::new();
    let versions = list(spec, "versions");
    for version in versions.iter().filter(|version| version.get("storage") == Some(&Value::Bool(true))) {
        let name = text(version, "name");
        if !stored.iter().any(|stored| stored == name) {
            errors.push(Error::invalid(
                &at,
                Value::from(stored),
                format!("must have the storage version {name}"),
            ));
        }
    }
    for (number, name) in stored.iter().enumerate() {
        if !versions.iter().any(|version| version.get("name") == Some(name)) {
            let name = name.as_str().unwrap_or_default();
            let detail = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {name} and removes {name} from \
                 status.storedVersions"
            );
            errors.push(Error::invalid(&at.index(number), name, detail));
        }
    }
    errors
}

/// Validates immutable fields: the plural name and group always, and scope and kind once the CRD is established.
fn changes(new: &Value, old: &Value) -> ErrorList {
    let mut errors = ErrorList::new();
    let established = is_condition_true(old, "Established");
    for (pointer, at, always) in [
        ("/spec/scope", "spec.scope", false),
        ("/spec/names/kind", "spec.names.kind", false),
        ("/spec/group", "spec.group", true),
        ("/spec/names/plural", "spec.names.plural", true),
    ] {
        let (new, old) = (new.pointer(pointer), old.pointer(pointer));
        if (always || established) && new != old {
            errors.push(Error::invalid(&Path::new(at), new.cloned().unwrap_or_default(), IMMUTABLE));
        }
    }
    errors
}

/// The annotation that marks an API in a `k8s.io` or `kubernetes.io` group as approved.
const APPROVED: &str = "api-approved.kubernetes.io";

/// Why the API approval annotation of a CRD is not acceptable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ApprovalError {
    /// The annotation is absent or empty.
    #[error(
        "protected groups must have approval annotation \"api-approved.kubernetes.io\", \
         see https://github.com/kubernetes/enhancements/pull/1111"
    )]
    Missing,
    /// The annotation is neither a URL nor starts with `unapproved`.
    #[error(
        "protected groups must have approval annotation \"api-approved.kubernetes.io\" with either a URL or a reason \
         starting with \"unapproved\", see https://github.com/kubernetes/enhancements/pull/1111"
    )]
    Invalid,
}

/// The API approval annotation of a CRD: `None` if its group needs none, else its value or why it is invalid.
pub fn api_approval(definition: &Value) -> Option<Result<&str, ApprovalError>> {
    let group = definition.pointer("/spec/group").and_then(Value::as_str).unwrap_or_default();
    let is_protected = |suffix: &str| group == suffix || group.ends_with(&format!(".{suffix}"));
    if !is_protected("k8s.io") && !is_protected("kubernetes.io") {
        return None;
    }
    let annotations = definition.pointer("/metadata/annotations");
    let said = annotations.map_or("", |annotations| text(annotations, APPROVED));
    let is_url = said.split_once("://").is_some_and(|(scheme, rest)| {
        !scheme.is_empty()
            && scheme.chars().all(|c| c.is_ascii_alphanumeric())
            && !rest.split('/').next().unwrap_or("").is_empty()
    });
    Some(match said {
        "" => Err(ApprovalError::Missing),
        _ if said.starts_with("unapproved") || is_url => Ok(said),
        _ => Err(ApprovalError::Invalid),
    })
}

fn approval(definition: &Value) -> Option<Error> {
    let why = api_approval(definition)?.err()?.to_string();
    let at = Path::new("metadata").child("annotations").key(APPROVED);
    let said =
        definition.pointer("/metadata/annotations").map_or("", |annotations| text(annotations, APPROVED));
    Some(if said.is_empty() { Error::required(&at, why) } else { Error::invalid(&at, said, why) })
}

#[cfg(test)]
mod tests;
