//! Parses a manifest file into objects, and orders objects by what depends on what. Pure.

use std::collections::BTreeSet;
use std::fmt;

use isopod_api::kind::ApiObject;
use isopod_api::object::split_api_version;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::meta::PartialObjectMetadata;
use isopod_api::{Value, yaml};
use serde::{Deserialize, Serialize};

/// The namespace of an object that names none.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

/// What identifies an object across API versions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ObjectId {
    pub(crate) group: String,
    pub(crate) kind: String,
    /// As in the manifest, or the default. It has no meaning for a cluster-scoped kind, which only discovery can tell.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The steps in which objects are applied. They are pruned in reverse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Namespaces and CRDs.
    Containers,
    /// What must exist before a pod is admitted or starts.
    Prerequisites,
    /// Workloads, custom resources and all other kinds.
    Workloads,
    /// Webhooks and APIServices, which break requests until their pods run.
    Extensions,
}

impl ObjectId {
    pub(crate) fn of(object: &AnyObject) -> Self {
        let namespace = Some(object.namespace()).filter(|name| !name.is_empty());
        Self {
            group: split_api_version(object.api_version()).0.to_owned(),
            kind: object.kind().to_owned(),
            namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(),
            name: object.name().to_owned(),
        }
    }

    pub(crate) fn is_namespace(&self) -> bool {
        self.group.is_empty() && self.kind == "Namespace"
    }

    pub(crate) fn is_crd(&self) -> bool {
        self.group == "apiextensions.k8s.io" && self.kind == "CustomResourceDefinition"
    }

    pub(crate) fn stage(&self) -> Stage {
        match (self.group.as_str(), self.kind.as_str()) {
            _ if self.is_namespace() || self.is_crd() => Stage::Containers,
            ("", "Pod" | "ReplicationController") => Stage::Workloads,
            (
                "" | "rbac.authorization.k8s.io" | "scheduling.k8s.io" | "storage.k8s.io" | "node.k8s.io",
                _,
            )
            | ("networking.k8s.io", "NetworkPolicy" | "IngressClass") => Stage::Prerequisites,
            ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => Stage::Extensions,
            _ => Stage::Workloads,
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            DEFAULT_NAMESPACE => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// Why a file is not a manifest.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    /// A failed download leaves such a file, which must not delete anything.
    #[error("the file is empty: delete it to remove its objects")]
    Empty,
    #[error(transparent)]
    Yaml(#[from] yaml::Error),
    #[error("{0}")]
    Lookalike(String),
    #[error("line {line}: the document is not an object")]
    NotAnObject { line: usize },
    #[error("line {line}: the object has no {field}")]
    MissingField { line: usize, field: &'static str },
}

/// The documents of a YAML stream, each with the number of lines before it.
fn documents(text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let (mut start, mut lines_before, mut end, mut lines) = (0, 0, 0, 0);
    for line in text.split_inclusive(['\n', '\r']) {
        if line
            .strip_prefix("---")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
        {
            found.push((lines_before, &text[start..end]));
            (start, lines_before) = (end, lines);
        }
        end += line.len();
        lines += usize::from(!(line.ends_with('\r') && text[end..].starts_with('\n')));
    }
    found.push((lines_before, &text[start..]));
    found
}

fn read_document(document: &str) -> Result<yaml::Read, ParseError> {
    let read = yaml::read(document.as_bytes())?;
    read.lookalikes.mistake().map_or(Ok(read), |mistake| Err(ParseError::Lookalike(mistake)))
}

/// The content of a file.
pub(crate) struct Manifest {
    /// Lists are replaced by their items.
    pub(crate) objects: Vec<AnyObject>,
    /// A character that resembles YAML syntax. It may be prose, or the reason why an object is refused.
    pub(crate) lookalike: Option<String>,
}

/// Parses a YAML or JSON file.
pub(crate) fn parse(text: &str) -> Result<Manifest, ParseError> {
    if text.trim().is_empty() {
        return Err(ParseError::Empty);
    }
    let (mut objects, mut lookalike) = (Vec::new(), None);
    for (lines_before, document) in documents(text) {
        // Reading a document again in its place gives messages with the file's line numbers.
        let in_place = || read_document(&("\n".repeat(lines_before) + document));
        let yaml::Read { value, lookalikes, .. } = read_document(document).or_else(|_| in_place())?;
        if lookalike.is_none() && lookalikes.cause(None).is_some() {
            lookalike = in_place()?.lookalikes.cause(None);
        }
        let line = lines_before + 1;
        if !value.is_null() {
            add_objects(&mut objects, value, line)?;
        }
    }
    // As for `kubectl apply`, the last definition counts.
    let mut seen = BTreeSet::new();
    objects.reverse();
    objects.retain(|object| seen.insert(ObjectId::of(object)));
    objects.reverse();
    Ok(Manifest { objects, lookalike })
}

/// Adds an object, or the items of a list. Those of a typed list, such as a ConfigMapList, may omit their type.
fn add_objects(objects: &mut Vec<AnyObject>, value: Value, line: usize) -> Result<(), ParseError> {
    let list = PartialObjectMetadata::of(&value);
    let item_kind = list.kind().strip_suffix("List");
    let has_items = value["items"].is_array() || item_kind == Some("") && value["items"].is_null();
    let Some(kind) = item_kind.filter(|_| has_items) else {
        objects.push(object(value, line)?);
        return Ok(());
    };
    for mut item in value["items"].as_array().cloned().unwrap_or_default() {
        let header = PartialObjectMetadata::of_mut(&mut item);
        let is_untyped =
            !header.has(PartialObjectMetadata::KIND) && !header.has(PartialObjectMetadata::API_VERSION);
        if is_untyped && header.json().is_object() {
            header.copy_from(PartialObjectMetadata::API_VERSION, list).set(PartialObjectMetadata::KIND, kind);
        }
        add_objects(objects, item, line)?;
    }
    Ok(())
}

fn object(value: Value, line: usize) -> Result<AnyObject, ParseError> {
    if !value.is_object() {
        return Err(ParseError::NotAnObject { line });
    }
    let object = AnyObject::from_json(value);
    let required =
        [("apiVersion", object.api_version()), ("kind", object.kind()), ("metadata.name", object.name())];
    match required.iter().find(|(_, text)| text.is_empty()) {
        Some(&(field, _)) => Err(ParseError::MissingField { line, field }),
        None => Ok(object),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\ndata:\n  text: |\n    ---\n";

    fn names(text: &str) -> Result<String, String> {
        let objects = parse(text).map_err(|error| error.to_string())?.objects;
        Ok(objects.iter().map(|object| ObjectId::of(object).to_string()).collect::<Vec<_>>().join(", "))
    }

    #[test]
    fn multi_document_yaml_and_lists_are_split_into_objects() {
        let list = r#"{"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "b", "namespace": "n"}}]}"#;
        let text = format!("# head\n---\n{MAP}--- # next\n\n---\n{list}\n---");
        for text in [text.clone(), text.replace('\n', "\r\n")] {
            assert_eq!(names(&text).as_deref(), Ok("ConfigMap a, Deployment n/b"));
        }
        assert_eq!(names("# nothing for now\n").as_deref(), Ok(""));
    }

    #[test]
    fn typed_nested_and_empty_lists_are_read_and_the_last_definition_counts() {
        let typed = "{apiVersion: v1, kind: ConfigMapList, items: [{metadata: {name: a}, data: {last: x}}]}";
        let text = format!("{MAP}---\n{{kind: List, items: [{typed}]}}\n---\n{{kind: List, items: null}}\n");
        assert_eq!(names(&text).as_deref(), Ok("ConfigMap a"));
        assert_eq!(parse(&text).unwrap().objects[0].json()["data"]["last"], "x");
    }

    #[test]
    fn errors_name_the_line_in_the_file() {
        for (second, want) in [
            ("a: 1\n b: 2\n", "line 10: "),
            ("404 Not Found\n", "line 8: the document is not an object"),
            (
                "apiVersion: v1\nkind: Pod\nmetadata: {generateName: a}\n",
                "line 8: the object has no metadata.name",
            ),
        ] {
            let text = format!("{MAP}---\n{second}");
            for text in [text.clone(), text.replace('\n', "\r\n")] {
                let error = names(&text).expect_err(second);
                assert!(error.starts_with(want), "{error}");
            }
        }
        assert!(names(" \n").expect_err("empty").starts_with("the file is empty"));
    }

    #[test]
    fn crds_are_applied_first_and_webhooks_last() {
        let stages = [
            ("apiextensions.k8s.io", "CustomResourceDefinition"),
            ("", "ServiceAccount"),
            ("", "Pod"),
            ("admissionregistration.k8s.io", "ValidatingWebhookConfiguration"),
        ]
        .map(|(group, kind)| {
            ObjectId { group: group.into(), kind: kind.into(), namespace: "n".into(), name: "a".into() }
                .stage()
        });
        assert!(stages.is_sorted_by(|a, b| a < b), "{stages:?}");
    }
}
