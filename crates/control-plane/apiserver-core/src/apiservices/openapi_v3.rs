//! Converts the OpenAPI v2 document of an extension API server that has no v3, which `kubectl explain` needs.
//!
//! Matches kube-openapi's `openapiconv`. In addition, shared parameters are converted, and a reference is rewritten
//! wherever a schema can have one, so that none dangles.

use isopod_api::{Map, Value, json};

const METHODS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];
/// Where v2 and v3 keep what references point to.
const LOCATIONS: [(&str, &str); 3] = [
    ("#/definitions/", "#/components/schemas/"),
    ("#/parameters/", "#/components/parameters/"),
    ("#/responses/", "#/components/responses/"),
];

/// The document in OpenAPI v3; `None` if it has no paths.
pub fn convert(document: &Value) -> Option<Value> {
    document["paths"].as_object()?;
    let mut components = Map::new();
    let mut add = |from: &str, to: &str, convert: &dyn Fn(&Value) -> Value| {
        if document[from].is_object() {
            components.insert(to, each(&document[from], convert));
        }
    };
    add("definitions", "schemas", &schema);
    add("parameters", "parameters", &parameter);
    add("responses", "responses", &|shared| response(shared, &document["produces"]));
    add("securityDefinitions", "securitySchemes", &security_scheme);
    let mut out = copy(document, &["info", "externalDocs"]);
    out.insert("openapi", json!("3.0.0"));
    out.insert("paths", each(&document["paths"], &path));
    out.insert("components", components.into());
    Some(out.into())
}

/// The named fields of an object, its extensions, and its reference in v3's form.
fn copy(object: &Value, fields: &[&str]) -> Map {
    let all = object.as_object().into_iter().flatten();
    let kept = all.filter(|(name, _)| name.starts_with("x-") || fields.contains(&name.as_str()));
    let mut out: Map = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    if let Some(target) = reference(object) {
        out.insert("$ref", target);
    }
    out
}

fn reference(object: &Value) -> Option<Value> {
    let target = object["$ref"].as_str()?;
    let moved = LOCATIONS.iter().find_map(|(old, new)| Some(format!("{new}{}", target.strip_prefix(*old)?)));
    Some(moved.unwrap_or_else(|| target.to_owned()).into())
}

/// Converts the values of a map.
fn each(map: &Value, convert: &dyn Fn(&Value) -> Value) -> Value {
    let entries = map.as_object().into_iter().flatten();
    entries.map(|(name, value)| (name.clone(), convert(value))).collect::<Map>().into()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn schema(old: &Value) -> Value {
    if old.is_array() {
        return items(old).map(schema).collect();
    }
    let Some(mut out) = old.as_object().cloned() else { return old.clone() };
    for (name, value) in out.iter_mut() {
        match name.as_str() {
            "properties" => *value = each(value, &schema),
            "items" | "additionalProperties" | "additionalItems" | "allOf" | "anyOf" | "oneOf" | "not" => {
                *value = schema(value);
            }
            _ => {}
        }
    }
    if let Some(target) = reference(old) {
        out.remove("$ref");
        let alone = json!({"$ref": target});
        if out.is_empty() {
            return alone;
        }
        // v3 ignores the siblings of a reference, such as a field's description.
        out.insert("allOf", vec![alone].into());
    }
    out.into()
}

fn path(old: &Value) -> Value {
    let mut out = copy(old, &[]);
    for method in METHODS.into_iter().filter(|method| old[*method].is_object()) {
        out.insert(method, operation(&old[method]));
    }
    if old["parameters"].is_array() {
        out.insert("parameters", items(&old["parameters"]).map(parameter).collect());
    }
    out.into()
}

fn operation(old: &Value) -> Value {
    let mut out = copy(old, &["description", "externalDocs", "tags", "summary", "deprecated", "operationId"]);
    let (bodies, others): (Vec<&Value>, Vec<&Value>) =
        items(&old["parameters"]).partition(|one| one["in"] == "body");
    if let Some(body) = bodies.first() {
        let content = content(&body["schema"], &old["consumes"]);
        out.insert("requestBody", json!({"content": content}));
    }
    if !others.is_empty() {
        out.insert("parameters", others.into_iter().map(parameter).collect());
    }
    out.insert("responses", each(&old["responses"], &|one| response(one, &old["produces"])));
    out.into()
}

/// A body with the same schema for each media type.
fn content(body: &Value, media_types: &Value) -> Value {
    let converted = schema(body);
    let media = json!({"schema": converted});
    items(media_types).filter_map(Value::as_str).map(|name| (name, media.clone())).collect::<Map>().into()
}

fn response(old: &Value, produces: &Value) -> Value {
    let mut out = copy(old, &["description"]);
    if old["schema"].is_object() && produces.is_array() {
        out.insert("content", content(&old["schema"], produces));
    }
    out.into()
}

fn parameter(old: &Value) -> Value {
    let mut out = copy(old, &["name", "description", "in", "required", "allowEmptyValue"]);
    if old["schema"].is_object() {
        out.insert("schema", schema(&old["schema"]));
    } else if old["type"].is_string() {
        out.insert("schema", copy(old, &["type", "format", "uniqueItems"]).into());
    }
    out.into()
}

fn security_scheme(old: &Value) -> Value {
    let mut out = copy(old, &["description", "type", "name", "in"]);
    if let Some(flow) = old["flow"].as_str() {
        let mut flows = Map::new();
        flows.insert(flow, copy(old, &["authorizationUrl", "tokenUrl", "scopes"]).into());
        out.insert("flows", flows.into());
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Value {
        isopod_api::yaml::from_slice(text.as_bytes()).unwrap()
    }

    #[test]
    fn bodies_parameters_and_references_move_to_their_places_in_v3() {
        let old = parse(
            "swagger: '2.0'
info: {title: t}
parameters: {pretty: {name: pretty, in: query, type: string, uniqueItems: true}}
paths:
  /p:
    parameters: [{$ref: '#/parameters/pretty'}]
    post:
      x-kubernetes-action: post
      consumes: ['*/*']
      produces: [application/json]
      schemes: [https]
      parameters: [{name: body, in: body, schema: {$ref: '#/definitions/P'}}]
      responses: {'200': {description: OK, schema: {$ref: '#/definitions/P'}}, '401': {description: Denied}}
definitions:
  P:
    properties:
      items: {type: array, items: {$ref: '#/definitions/P'}}
      spec: {description: d, $ref: '#/definitions/P'}",
        );
        let new = parse(
            "openapi: '3.0.0'
info: {title: t}
paths:
  /p:
    parameters: [{$ref: '#/components/parameters/pretty'}]
    post:
      x-kubernetes-action: post
      requestBody: {content: {'*/*': {schema: {$ref: '#/components/schemas/P'}}}}
      responses:
        '200': {description: OK, content: {application/json: {schema: {$ref: '#/components/schemas/P'}}}}
        '401': {description: Denied}
components:
  parameters: {pretty: {name: pretty, in: query, schema: {type: string, uniqueItems: true}}}
  schemas:
    P:
      properties:
        items: {type: array, items: {$ref: '#/components/schemas/P'}}
        spec: {description: d, allOf: [{$ref: '#/components/schemas/P'}]}",
        );
        assert_eq!(convert(&old), Some(new));
    }

    #[test]
    fn malformed_documents_are_ignored_or_converted_without_their_bad_parts() {
        assert_eq!([json!([]), json!({"paths": 1})].map(|document| convert(&document)), [None, None]);
        let converted =
            convert(&parse("{paths: {/p: {get: 1, put: {responses: 1}}}, definitions: []}")).unwrap();
        assert_eq!(converted["paths"], parse("{/p: {put: {responses: {}}}}"));
    }
}
