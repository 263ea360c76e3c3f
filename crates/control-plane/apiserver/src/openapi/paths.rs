//! The `paths` of the OpenAPI documents, made from the served resources and their verbs.

use isopod_api::openapi::{Flavor, model_name};
use isopod_api::{Map, Value, json};
use isopod_apiserver_core::verb::Verb;

use super::custom;
use crate::registry::Resource;

const PATCH_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
const CUSTOM_PATCH_TYPES: [&str; 3] =
    ["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"];
const OBJECT_TYPES: [&str; 3] =
    ["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// One operation to be described.
struct Operation<'a> {
    resource: &'a Resource,
    /// Subresource with its own kind.
    sub: Option<&'a isopod_api::facts::SubresourceFacts>,
    verb: Verb,
    flavor: Flavor,
}

/// The paths of a resource.
pub(super) fn of(resource: &Resource, flavor: Flavor) -> Map {
    let mut paths = Map::new();
    let facts = &resource.facts;
    let root = match &*facts.group {
        "" => format!("/api/{}", facts.version),
        group => format!("/apis/{group}/{}", facts.version),
    };
    let place = if facts.namespaced { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{root}{place}/{}", facts.plural);
    for verb in facts.verbs.iter().copied().map(Verb::from) {
        let operation = Operation { resource, sub: None, verb, flavor };
        match operation.verb {
            Verb::List | Verb::Create | Verb::DeleteCollection => operation.add(&mut paths, &collection),
            Verb::Get | Verb::Update | Verb::Patch | Verb::Delete => {
                operation.add(&mut paths, &format!("{collection}/{{name}}"))
            }
            _ => {}
        }
        if operation.verb == Verb::List && facts.namespaced {
            operation.add(&mut paths, &format!("{root}/{}", facts.plural));
        }
    }
    for sub in &facts.subresources {
        let path = format!("{collection}/{{name}}/{}", sub.name);
        for verb in sub.verbs.iter().copied().map(Verb::from) {
            Operation { resource, sub: Some(sub), verb, flavor }.add(&mut paths, &path);
        }
    }
    paths
}

impl Operation<'_> {
    fn add(&self, paths: &mut Map, path: &str) {
        let method = match self.verb {
            Verb::List | Verb::Get => "get",
            Verb::Create => "post",
            Verb::Update => "put",
            Verb::Patch => "patch",
            Verb::Delete | Verb::DeleteCollection => "delete",
            _ => return,
        };
        let item = paths.get_or_insert_with(path, || json!({"parameters": self.path_parameters(path)}));
        item[method] = self.describe(path);
    }

    fn gvk(&self) -> (&str, &str, &str) {
        let facts = &self.resource.facts;
        self.sub.map_or((&facts.group, &facts.version, &facts.kind), |s| (&s.group, &s.version, &s.kind))
    }

    fn describe(&self, path: &str) -> Value {
        let (group, version, kind) = self.gvk();
        let action = match self.verb {
            Verb::Create => "post",
            Verb::Update => "put",
            _ => self.verb.as_str(),
        };
        let mut operation = json!({
            "operationId": self.id(path),
            "tags": [self.tag()],
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": group, "kind": kind, "version": version},
        });
        let mut parameters = self.query_parameters();
        let model_name = |kind: &str| match self.resource.form.definition() {
            Some(_) if kind != "Scale" => Some(custom::model_name(self.resource, kind)),
            _ => model_name(group, version, kind),
        };
        let model = model_name(kind);
        let mut answer = match self.verb {
            Verb::List => model_name(&self.resource.form.list_kind),
            Verb::Delete | Verb::DeleteCollection => {
                Some("io.k8s.apimachinery.pkg.apis.meta.v1.Status".to_owned())
            }
            _ => model.clone(),
        };
        if self.sub.is_some_and(|s| s.name == "log") {
            answer = None;
        }
        let body = match self.verb {
            Verb::Create | Verb::Update => model,
            Verb::Patch => Some("io.k8s.apimachinery.pkg.apis.meta.v1.Patch".to_owned()),
            Verb::Delete | Verb::DeleteCollection => {
                Some("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions".to_owned())
            }
            _ => None,
        };
        let consumes: &[&str] = match (&self.verb, self.resource.form.definition()) {
            (Verb::Patch, None) => &PATCH_TYPES,
            (Verb::Patch, Some(_)) => &CUSTOM_PATCH_TYPES,
            _ => &["*/*"],
        };
        let required = !matches!(self.verb, Verb::Delete | Verb::DeleteCollection);
        match self.flavor {
            Flavor::V2 => {
                if let Some(body) = body {
                    let schema = json!({"$ref": format!("#/definitions/{body}")});
                    let mut parameter = json!({"name": "body", "in": "body", "schema": schema});
                    if required {
                        parameter["required"] = true.into();
                    }
                    parameters.insert(0, parameter);
                    operation["consumes"] = json!(consumes);
                }
                operation["produces"] = json!(OBJECT_TYPES);
                operation["schemes"] = json!(["https"]);
            }
            Flavor::V3 => {
                if let Some(body) = body {
                    let schema = json!({"schema": {"$ref": format!("#/components/schemas/{body}")}});
                    let content: Map = consumes.iter().map(|c| ((*c).to_owned(), schema.clone())).collect();
                    operation["requestBody"] = json!({"content": content});
                    if required {
                        operation["requestBody"]["required"] = true.into();
                    }
                }
            }
        }
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        operation["responses"] = self.responses(answer.as_deref());
        operation
    }

    fn responses(&self, model: Option<&str>) -> Value {
        let ok = match (self.flavor, model) {
            (Flavor::V2, Some(model)) => {
                json!({"description": "OK", "schema": {"$ref": format!("#/definitions/{model}")}})
            }
            (Flavor::V2, None) => json!({"description": "OK", "schema": {"type": "string"}}),
            (Flavor::V3, model) => {
                let schema = match model {
                    Some(model) => json!({"$ref": format!("#/components/schemas/{model}")}),
                    None => json!({"type": "string"}),
                };
                let types: &[&str] = if model.is_some() { &OBJECT_TYPES } else { &["text/plain"] };
                let content: Map =
                    types.iter().map(|t| ((*t).to_owned(), json!({"schema": schema}))).collect();
                json!({"description": "OK", "content": content})
            }
        };
        let code = if self.verb == Verb::Create { "201" } else { "200" };
        json!({code: ok, "401": {"description": "Unauthorized"}})
    }

    fn parameter(&self, place: &str, name: &str, kind: &str) -> Value {
        match self.flavor {
            Flavor::V2 if place == "path" => {
                json!({"name": name, "in": place, "type": kind, "uniqueItems": true, "required": true})
            }
            Flavor::V2 => json!({"name": name, "in": place, "type": kind, "uniqueItems": true}),
            Flavor::V3 if place == "path" => {
                json!({"name": name, "in": place, "schema": {"type": kind, "uniqueItems": true}, "required": true})
            }
            Flavor::V3 => json!({"name": name, "in": place, "schema": {"type": kind, "uniqueItems": true}}),
        }
    }

    fn path_parameters(&self, path: &str) -> Vec<Value> {
        let mut parameters = Vec::new();
        for name in ["name", "namespace"] {
            if path.contains(&format!("{{{name}}}")) {
                parameters.push(self.parameter("path", name, "string"));
            }
        }
        parameters.push(self.parameter("query", "pretty", "string"));
        parameters
    }

    fn query_parameters(&self) -> Vec<Value> {
        let names: &[(&str, &str)] = match self.verb {
            Verb::Create | Verb::Update => {
                &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string")]
            }
            Verb::Patch => &[
                ("dryRun", "string"),
                ("fieldManager", "string"),
                ("fieldValidation", "string"),
                ("force", "boolean"),
            ],
            Verb::Delete => &[
                ("dryRun", "string"),
                ("gracePeriodSeconds", "integer"),
                ("orphanDependents", "boolean"),
                ("propagationPolicy", "string"),
            ],
            Verb::List | Verb::DeleteCollection => &[
                ("allowWatchBookmarks", "boolean"),
                ("continue", "string"),
                ("fieldSelector", "string"),
                ("labelSelector", "string"),
                ("limit", "integer"),
                ("resourceVersion", "string"),
                ("resourceVersionMatch", "string"),
                ("sendInitialEvents", "boolean"),
                ("timeoutSeconds", "integer"),
                ("watch", "boolean"),
            ],
            _ => &[],
        };
        names.iter().map(|(name, kind)| self.parameter("query", name, kind)).collect()
    }

    /// `core_v1`, `rbacAuthorization_v1`.
    fn tag(&self) -> String {
        let facts = &self.resource.facts;
        let group = camel_group(&facts.group);
        let mut chars = group.chars();
        let first = chars.next().map(|c| c.to_ascii_lowercase()).into_iter();
        format!("{}_{}", first.chain(chars).collect::<String>(), facts.version)
    }

    /// Upstream's operation id, such as `listCoreV1NamespacedPod`.
    fn id(&self, path: &str) -> String {
        let facts = &self.resource.facts;
        let verb = match self.verb {
            Verb::Get => "read",
            Verb::Update => "replace",
            Verb::DeleteCollection => "delete",
            _ => self.verb.as_str(),
        };
        let collection = if self.verb == Verb::DeleteCollection { "Collection" } else { "" };
        let namespaced = if path.contains("{namespace}") { "Namespaced" } else { "" };
        let all = if facts.namespaced && !path.contains("{namespace}") { "ForAllNamespaces" } else { "" };
        let sub = self.sub.map_or(String::new(), |s| capital(s.name));
        format!(
            "{verb}{}{}{collection}{namespaced}{}{sub}{all}",
            camel_group(&facts.group),
            capital(&facts.version),
            facts.kind
        )
    }
}

fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|c| c.to_ascii_uppercase()).into_iter().chain(chars).collect()
}

/// `Core`, `Apps`, `RbacAuthorization`.
fn camel_group(group: &str) -> String {
    if group.is_empty() {
        return "Core".to_owned();
    }
    group.trim_end_matches(".k8s.io").split('.').map(capital).collect()
}
