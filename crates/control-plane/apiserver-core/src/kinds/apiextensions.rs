//! CustomResourceDefinitions, and the rules of custom resources that they share with built-in kinds.

use std::collections::BTreeSet;

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::object::child_mut;
use isopod_api::release::changes::kinds as changes;
use isopod_api::{Value, json};
use isopod_apiextensions::{definition, formats, names};

use super::admissionregistration::validate::{client, review_versions};
use super::check::check;
use super::columns::{CREATED_AT, Column, NAME, created_at_row, join_texts};
use super::shared::{list_at, str_at};
use super::{Context, Strategy, meta, pem};

pub(super) const STRATEGIES: &[&Strategy] = &[&DEFINITION];

const DEFINITION: Strategy = Strategy {
    group: "apiextensions.k8s.io",
    kind: "CustomResourceDefinition",
    generation: true,
    unconditional_update: false,
    prepare_for_create: |definition, _| note_storage_version(definition),
    prepare_for_update: |new, _, _| note_storage_version(new),
    prepare_for_delete: mark,
    validate: |new, _| validate(new, None),
    validate_update: |new, old, _| validate(new, Some(old)),
    validate_status_update: |new, _, _| definition::validate_status(new),
    warnings,
    columns: &[NAME, CREATED_AT],
    row: created_at_row,
    name_and_age: false,
    ..Strategy::DEFAULT
};

pub(super) const WITH_DETAILED_TABLE: Strategy = Strategy {
    columns: &[
        NAME,
        Column::text("Scope", "Whether the custom resources are in namespaces."),
        Column::text("Versions", "Versions that are served."),
        CREATED_AT,
        Column::text("Group", "API group of the custom resources.").wide(),
        Column::text("Kind", "Kind of the custom resources.").wide(),
        Column::text("ShortNames", "Short names, as used by kubectl.").wide(),
        Column::boolean("Established", "Whether the custom resources can be used.").wide(),
    ],
    row: |crd, _| detailed_row(crd),
    ..DEFINITION
};

fn detailed_row(crd: &Value) -> Vec<Value> {
    let label = |version: &Value| {
        format!("{}{}", str_at(version, "name"), if version["storage"] == true { "(storage)" } else { "" })
    };
    let mut served: Vec<String> =
        versions(crd).filter(|version| version["served"] == true).map(label).collect();
    served.sort();
    vec![
        str_at(crd, "metadata.name").into(),
        str_at(crd, "spec.scope").into(),
        served.join(",").into(),
        str_at(crd, "metadata.creationTimestamp").into(),
        str_at(crd, "spec.group").into(),
        str_at(crd, "spec.names.kind").into(),
        join_texts(list_at(crd, "spec.names.shortNames")).into(),
        definition::is_condition_true(crd, "Established").into(),
    ]
}

fn validate(new: &Value, old: Option<&Value>) -> ErrorList {
    let mut errors = definition::validate(new, old, embedded_metadata);
    let conversion = &new["spec"]["conversion"];
    if conversion["strategy"] != "Webhook" {
        return errors;
    }
    let webhook = &conversion["webhook"];
    // Upstream reports the field names of v1beta1.
    let renamed = json!({"spec": {"conversion": {"webhookClientConfig": webhook["clientConfig"],
        "conversionReviewVersions": webhook["conversionReviewVersions"]}}});
    errors.extend(check(&renamed, |root| {
        let config = root.field("spec.conversion.webhookClientConfig");
        if webhook["clientConfig"].is_object() {
            client(&config);
        }
        let versions = root.field("spec.conversion.conversionReviewVersions");
        if !versions.is_empty() {
            review_versions(&versions);
        }
    }));
    // Manifests often have a placeholder for a bundle that is injected later. It must not replace a working one.
    if old.is_some_and(|old| {
        definition::is_condition_true(old, "Established") && ca_bundle_fault(old).is_none()
    }) && let Some(why) = ca_bundle_fault(new)
    {
        let at = Path::new("spec.conversion.webhookClientConfig.caBundle");
        let detail = format!("unable to load root certificates: {why}");
        errors.push(Error::invalid(&at, webhook["clientConfig"]["caBundle"].clone(), detail));
    }
    errors
}

/// Why the `caBundle` of a CRD's conversion webhook is unusable. `None` if it has a certificate, or is not set.
pub fn ca_bundle_fault(definition: &Value) -> Option<&'static str> {
    let bundle = definition.pointer("/spec/conversion/webhook/clientConfig/caBundle")?.as_str()?;
    let text = pem::bytes_of(bundle);
    if bundle.is_empty() || !isopod_pki::x509::Roots::from_pem(&text).is_empty() {
        None
    } else if isopod_pki::pem::blocks(&text).is_empty() {
        Some("unable to parse bytes as PEM block")
    } else {
        Some("no valid certificate authority data seen")
    }
}

/// Warns about new finalizers of a custom resource that a built-in kind would refuse.
pub fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let warning = |error: Error| {
        let name = error.value.unwrap_or_default();
        let path =
            if name.as_str().is_some_and(|name| name.contains('.')) { " including a path (/)" } else { "" };
        format!(
            "metadata.finalizers: {name}: prefer a domain-qualified finalizer name{path} to avoid accidental \
             conflicts with other finalizer writers"
        )
    };
    meta::validate_finalizer_domains("", new, old).into_iter().map(warning).collect()
}

/// Validates the metadata of an embedded resource, which needs no name.
pub fn embedded_metadata(object: &Value) -> ErrorList {
    let mut named = object.clone();
    let metadata = child_mut(&mut named, "metadata");
    let namespaced = metadata.get("namespace").is_some();
    metadata.get_or_insert_with("name", || "fakename".into());
    meta::validate(&named, namespaced, meta::path_segment)
}

fn versions(definition: &Value) -> impl Iterator<Item = &Value> {
    definition["spec"]["versions"].as_array().into_iter().flatten()
}

/// Adds the current storage version to `status.storedVersions`.
fn note_storage_version(definition: &mut Value) {
    let storage = versions(definition).find(|version| version["storage"] == true);
    let Some(name) = storage.map(|version| version["name"].clone()) else { return };
    let status = child_mut(definition, "status");
    if !status.get("storedVersions").is_some_and(Value::is_array) {
        status.insert("storedVersions", json!([]));
    }
    let stored = status.get_mut("storedVersions").and_then(Value::as_array_mut);
    if let Some(stored) = stored.filter(|stored| !stored.contains(&name)) {
        stored.push(name);
    }
}

/// Makes a CRD wait for the deletion of its custom resources.
fn mark(definition: &mut Value, context: &Context<'_>) {
    let finalizers = child_mut(definition, "metadata").get_or_insert_with("finalizers", || json!([]));
    if let Some(finalizers) = finalizers.as_array_mut()
        && !finalizers.iter().any(|finalizer| finalizer == definition::CLEANUP_FINALIZER)
    {
        finalizers.push(definition::CLEANUP_FINALIZER.into());
    }
    let now = context.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    names::set_condition(
        definition,
        &("Terminating", "True", "InstanceDeletionPending", message.to_owned()),
        &now,
    );
}

/// Warnings about new schema contents that are not enforced.
fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| old["spec"] == new["spec"]) {
        return Vec::new();
    }
    let known = old.map(schema_warnings).unwrap_or_default();
    schema_warnings(new).into_iter().filter(|warning| !known.contains(warning)).collect()
}

/// The warnings about unknown formats, and then those about sets that cannot be merged.
fn schema_warnings(definition: &Value) -> Vec<String> {
    let (mut warnings, mut sets) = (Vec::new(), BTreeSet::new());
    for version in versions(definition) {
        definition::each_schema(&version["schema"]["openAPIV3Schema"], &mut |schema| {
            let text = |key: &str| schema.get(key).and_then(Value::as_str).unwrap_or_default();
            let format = text("format");
            if !format.is_empty()
                && !formats::applies(text("type"), format)
                && (text("type") == "string" || changes::FORMAT_WARNINGS_FOR_ALL_TYPES.is_on())
            {
                warnings.push(format!("unrecognized format {format:?}"));
            }
            let items = str_at(&schema["items"], "type");
            if text("x-kubernetes-list-type") == "set"
                && matches!(items, "object" | "array")
                && changes::NON_SCALAR_SET_WARNING.is_on()
            {
                sets.insert(format!(
                    "x-kubernetes-list-type: set for items of type {items:?} is not supported by server-side apply \
                     or CEL validation rules"
                ));
            }
        });
    }
    warnings.extend(sets);
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_schema(schema: Value) -> Value {
        json!({"metadata": {"name": "as.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "as", "singular": "a", "kind": "A", "listKind": "AList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]},
            "status": {"storedVersions": ["v1"], "conditions": [{"type": "Established", "status": "True"}]}})
    }

    fn with_webhook(config: Value, versions: &[&str]) -> Value {
        let mut definition = with_schema(json!({"type": "object"}));
        definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": versions}});
        definition
    }

    fn paths(errors: ErrorList) -> Vec<String> {
        errors.iter().map(|error| error.path.as_str().replace("spec.conversion.", "")).collect()
    }

    #[test]
    fn conversion_webhook_config_is_validated() {
        let url = json!({"url": "https://example.com/convert"});
        for (config, versions, want) in [
            (url.clone(), &["v1"][..], None),
            (url.clone(), &["v1", "v1"], Some("conversionReviewVersions[1]")),
            (url, &[], Some("conversionReviewVersions")),
            (Value::Null, &["v1"], Some("webhookClientConfig")),
            (json!({"url": "https://example.com/?a"}), &["v1"], Some("webhookClientConfig.url")),
            (
                json!({"service": {"name": "a", "port": 443}}),
                &["v1"],
                Some("webhookClientConfig.service.namespace"),
            ),
        ] {
            assert_eq!(paths(validate(&with_webhook(config, versions), None)), Vec::from_iter(want));
        }
    }

    #[test]
    fn invalid_ca_bundle_cannot_replace_a_valid_one() {
        let with =
            |bundle: &str| with_webhook(json!({"url": "https://example.com", "caBundle": bundle}), &["v1"]);
        assert_eq!(paths(validate(&with("Cg=="), None)), [""; 0]);
        assert_eq!(paths(validate(&with("Cg=="), Some(&with("eA==")))), [""; 0]);
        assert_eq!(paths(validate(&with("Cg=="), Some(&with("")))), ["webhookClientConfig.caBundle"]);
    }

    #[test]
    fn accepted_names_are_validated() {
        let definition = json!({"status": {"acceptedNames": {"plural": "Not valid"}}});
        assert_eq!(paths(definition::validate_status(&definition)), ["status.acceptedNames.plural"]);
    }

    #[test]
    fn schema_warnings_follow_the_release() {
        use isopod_api::release::{Release, Selection};
        isopod_testkit::own_process!();
        let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "object"}});
        let properties = json!({"a": set, "b": set, "c": {"type": "integer", "format": "x"}});
        let crd = with_schema(json!({"type": "object", "properties": properties}));
        let all = [
            "unrecognized format \"x\"",
            "x-kubernetes-list-type: set for items of type \"object\" is not supported by server-side apply or CEL \
             validation rules",
        ];
        for (release, count) in [(Release::V1_35, 0), (Release::V1_36, 1), (Release::V1_37, 2)] {
            Selection::of(release).apply();
            assert_eq!(warnings(&crd, None), all[..count], "{release}");
        }
    }

    #[test]
    fn detailed_table_lists_served_versions_and_marks_the_stored_one() {
        let mut crd = with_schema(json!({}));
        crd["spec"]["names"]["shortNames"] = json!(["x", "y"]);
        crd["spec"]["versions"] = json!([{"name": "v2", "served": true, "storage": true},
            {"name": "v3", "served": false}, {"name": "v1", "served": true}]);
        assert_eq!(
            Value::from(detailed_row(&crd)),
            json!(["as.example.com", "Cluster", "v1,v2(storage)", "", "example.com", "A", "x,y", true])
        );
    }

    #[test]
    fn only_new_formats_and_finalizers_get_warnings() {
        let text = |format: &str| json!({"type": "string", "format": format});
        let old = with_schema(json!({"type": "object", "properties": {"a": text("old")}}));
        let new = with_schema(json!({"type": "object", "properties": {"a": text("old"), "b": text("new")}}));
        assert_eq!(warnings(&new, Some(&old)), ["unrecognized format \"new\""]);
        let with = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
        assert_eq!(
            finalizer_warnings(&with(&["old", "orphan", "a.b/c", "a.b"]), Some(&with(&["old"]))),
            [
                "metadata.finalizers: \"a.b\": prefer a domain-qualified finalizer name including a path (/) to avoid \
                 accidental conflicts with other finalizer writers"
            ]
        );
    }
}
