//! Type and field descriptions, extracted by `build.rs`.

use std::collections::HashMap;
use std::io::Read as _;

use flate2::read::ZlibDecoder;

use crate::{Map, Value};

/// One line per definition: its name, a tab, and JSON with its description and those of its fields.
static TEXTS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions.zlib"));

/// All descriptions. They are large and rarely requested, so they are not cached.
pub(super) fn read() -> String {
    let mut text = String::new();
    ZlibDecoder::new(TEXTS).read_to_string(&mut text).expect("the build has written it");
    text
}

/// The descriptions by definition, each parsed on demand.
pub(super) struct Texts<'t>(HashMap<&'t str, &'t str>);

impl<'t> Texts<'t> {
    pub(super) fn new(text: &'t str) -> Texts<'t> {
        Texts(text.lines().filter_map(|line| line.split_once('\t')).collect())
    }

    /// Adds documentation to a definition.
    pub(super) fn describe(&self, name: &str, definition: &mut Value) {
        let Some(definition) = definition.as_object_mut() else { return };
        if let Some((package, kind)) = name.rsplit_once('.') {
            describe_list(package, kind, definition);
        }
        let known = self.0.get(name).or_else(|| self.0.get(&*stable(name)?));
        let Some(known) = known else { return };
        let (text, fields): (Value, Map) = serde_json::from_str(known).expect("the build has written it");
        if !text.is_null() {
            definition.insert("description", text);
        }
        let Some(properties) = definition.get_mut("properties").and_then(Value::as_object_mut) else {
            return;
        };
        for (name, text) in fields {
            if let Some(property) = properties.get_mut(&name).and_then(Value::as_object_mut)
                && !text.is_null()
            {
                property.insert("description", text);
            }
        }
    }
}

/// Describes the list kind of a resource, which `k8s-openapi` has only as a generic type.
fn describe_list(package: &str, kind: &str, definition: &mut Map) {
    let Some(item) = kind.strip_suffix("List") else { return };
    let model = format!("{package}.{item}");
    let mut resources = crate::facts::builtin().resources().iter().filter(|resource| resource.kind == item);
    let Some(resource) =
        resources.find(|resource| resource.schema.root().model_name().as_ref() == Some(&model))
    else {
        return;
    };
    definition.insert("description", format!("{kind} is a list of {item} objects.").into());
    let Some(properties) = definition.get_mut("properties") else { return };
    for (field, text) in [
        ("apiVersion", "The API group and version of the list.".to_owned()),
        ("kind", "The kind of the list.".to_owned()),
        ("metadata", "The resourceVersion of the list, and the token for its next page.".to_owned()),
        ("items", format!("List of {}.", resource.plural)),
    ] {
        properties[field]["description"] = text.into();
    }
}

/// The name of the same type in the first stable version, whose descriptions also apply to earlier versions.
fn stable(name: &str) -> Option<String> {
    let (rest, kind) = name.rsplit_once('.')?;
    let (package, version) = rest.rsplit_once('.')?;
    (version.contains("alpha") || version.contains("beta")).then(|| format!("{package}.v1.{kind}"))
}
