//! The `paths` of the OpenAPI documents, made from the served resources and their verbs.

use isopod_api::openapi::{Flavor, model_name};
use isopod_api::{Map, Value, json};
use isopod_apiserver_core::verb::Verb;

use super::custom;
use super::parameters::{self, Parameter};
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
            let operation = Operation { resource, sub: Some(sub), verb, flavor };
            operation.add(&mut paths, &path);
            if sub.name == "proxy" {
                operation.add(&mut paths, &format!("{path}/{{path}}"));
            }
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
        item[method] = self.describe(path, method);
    }

    fn gvk(&self) -> (&str, &str, &str) {
        let facts = &self.resource.facts;
        self.sub.map_or((&facts.group, &facts.version, &facts.kind), |s| (&s.group, &s.version, &s.kind))
    }

    fn subresource(&self) -> &str {
        self.sub.map_or("", |sub| sub.name)
    }

    /// Whether the request opens a stream or is proxied, and so has no objects.
    fn connects(&self) -> bool {
        matches!(self.subresource(), "attach" | "exec" | "portforward" | "proxy")
    }

    /// The v2 paths of all custom resources stay in memory, so they have no descriptions.
    fn is_described(&self) -> bool {
        self.flavor == Flavor::V3 || self.resource.form.definition().is_none()
    }

    fn description(&self) -> String {
        let kind = &self.resource.facts.kind;
        let action = match self.verb {
            _ if self.connects() => "Connects to",
            Verb::List => return format!("Lists or watches {kind} objects."),
            Verb::DeleteCollection => return format!("Deletes the selected {kind} objects."),
            Verb::Create => "Creates",
            Verb::Update => "Replaces",
            Verb::Patch => "Patches",
            Verb::Delete => "Deletes",
            _ => "Reads",
        };
        match self.subresource() {
            "" => format!("{action} one {kind}."),
            sub => format!("{action} the {sub} subresource of one {kind}."),
        }
    }

    fn describe(&self, path: &str, method: &str) -> Value {
        let (group, version, kind) = self.gvk();
        let action = match self.verb {
            _ if self.connects() => "connect",
            Verb::Create => "post",
            Verb::Update => "put",
            _ => self.verb.as_str(),
        };
        let mut operation = json!({
            "operationId": self.id(path, method),
            "tags": [self.tag()],
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": group, "kind": kind, "version": version},
        });
        if self.is_described() {
            operation["description"] = self.description().into();
        }
        let parameters = parameters::in_query(&self.verb, self.subresource()).into_iter();
        let mut parameters: Vec<Value> =
            parameters.map(|parameter| self.parameter("query", parameter)).collect();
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
        if self.connects() || self.subresource() == "log" {
            answer = None;
        }
        let body = match self.verb {
            _ if self.connects() => None,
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
                operation["produces"] = if self.connects() { json!(["*/*"]) } else { json!(OBJECT_TYPES) };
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
                json!({"schema": {"$ref": format!("#/definitions/{model}")}})
            }
            (Flavor::V2, None) => json!({"schema": {"type": "string"}}),
            (Flavor::V3, model) => {
                let schema = match model {
                    Some(model) => json!({"$ref": format!("#/components/schemas/{model}")}),
                    None => json!({"type": "string"}),
                };
                let types: &[&str] = if model.is_some() { &OBJECT_TYPES } else { &["text/plain"] };
                let content: Map =
                    types.iter().map(|t| ((*t).to_owned(), json!({"schema": schema}))).collect();
                json!({"content": content})
            }
        };
        let others: &[(&str, &str)] = match self.verb {
            _ if self.connects() => &[],
            Verb::Create => &[("201", "Created"), ("202", "Accepted")],
            Verb::Update | Verb::Patch => &[("201", "Created")],
            Verb::Delete => &[("202", "Accepted")],
            _ => &[],
        };
        let mut responses = json!({"401": {"description": "Unauthorized"}});
        for (code, description) in others.iter().chain([&("200", "OK")]) {
            responses[*code] = ok.clone();
            responses[*code]["description"] = (*description).into();
        }
        responses
    }

    fn parameter(&self, place: &str, parameter: Parameter) -> Value {
        parameter.published(place, self.flavor, self.is_described())
    }

    fn path_parameters(&self, path: &str) -> Vec<Value> {
        let named = parameters::in_path(path).map(|parameter| self.parameter("path", parameter));
        named.chain((!self.connects()).then(|| self.parameter("query", parameters::PRETTY))).collect()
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
    fn id(&self, path: &str, method: &str) -> String {
        let facts = &self.resource.facts;
        let verb = match self.verb {
            _ if self.connects() => "connect",
            Verb::Get => "read",
            Verb::Update => "replace",
            Verb::DeleteCollection => "delete",
            _ => self.verb.as_str(),
        };
        let collection = if self.verb == Verb::DeleteCollection { "Collection" } else { "" };
        let namespaced = if path.contains("{namespace}") { "Namespaced" } else { "" };
        let all = if facts.namespaced && !path.contains("{namespace}") { "ForAllNamespaces" } else { "" };
        let sub = self.sub.map_or(String::new(), |s| capital(s.name));
        let method = if self.connects() { capital(method) } else { String::new() };
        let with_path = if path.ends_with("{path}") { "WithPath" } else { "" };
        format!(
            "{verb}{}{}{method}{collection}{namespaced}{}{sub}{all}{with_path}",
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
