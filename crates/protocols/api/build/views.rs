//! Writes the Rust source of the typed views: a module for each API group, and in it a type for each type and enumeration.

use crate::names;
use crate::table::{Field, Groups, Name, Resource, Shape, Struct};

fn path(name: &Name) -> String {
    format!("v::{}::{}", name.group, name.name)
}

/// The view of a value of this shape, whose strings are values of an enumeration if one is named.
fn view(shape: &Shape, values: Option<&Name>) -> String {
    match shape {
        Shape::Struct(name) => path(name),
        Shape::List(item) => format!("v::List<{}>", view(item, values)),
        Shape::Map(value) => format!("v::StringMap<{}>", view(value, values)),
        Shape::Scalar(scalar) => match (scalar.as_str(), values) {
            ("string", Some(name)) => format!("v::OneOf<{}>", path(name)),
            ("string", None) => "v::Str".to_owned(),
            ("int32" | "int64", _) => "v::Int".to_owned(),
            ("bool", _) => "v::Bool".to_owned(),
            ("bytes", _) => "v::Base64".to_owned(),
            ("time" | "microtime", _) => "v::Time".to_owned(),
            ("quantity", _) => "v::QuantityString".to_owned(),
            ("intstr", _) => "v::IntOrString".to_owned(),
            _ => "v::Any".to_owned(),
        },
    }
}

/// The return type and the body of a getter.
fn reader(field: &Field, view: &str, name: &str) -> (String, String) {
    let value = format!("v::member(&self.0, {name:?})");
    let (plain, method) = match view {
        "v::Str" => ("&str", "as_str"),
        "v::Int" => ("i64", "as_i64"),
        "v::Bool" => ("bool", "as_bool"),
        "v::Any" => return ("&crate::Value".to_owned(), value),
        _ => return (format!("&{view}"), format!("{value}.view()")),
    };
    if field.is_pointer {
        (format!("Option<{plain}>"), format!("{value}.{method}()"))
    } else {
        (plain.to_owned(), format!("{value}.{method}().unwrap_or_default()"))
    }
}

/// One line about a field, from the facts in the table.
fn doc(json: &str, field: &Field) -> String {
    let mut words = field.line.split(' ');
    let upstream = words.next().unwrap_or_default().replace("{}", "map[string]");
    let fact = |word: &str| match word.split_once('=').unwrap_or((word, "")) {
        ("!", _) => Some(", required".to_owned()),
        ("?", _) => Some(", optional".to_owned()),
        ("i", _) => Some(", immutable".to_owned()),
        ("d", default) => Some(format!(", by default `{default}`")),
        ("k", keys) => Some(format!(", keyed by `{keys}`")),
        _ => None,
    };
    let retyped = if field.is_retyped { "; other versions have another type" } else { "" };
    let text =
        format!("The field `{json}`: `{upstream}`{}{retyped}.", String::from_iter(words.filter_map(fact)));
    let alias =
        if names::getter(json) == json { String::new() } else { format!("#[doc(alias = {json:?})] ") };
    format!("#[doc = {text:?}] {alias}")
}

fn write_struct(out: &mut String, groups: &Groups, name: &str, own: &Struct) {
    let (mut methods, mut cursors) = (String::new(), String::new());
    for (json, field) in &own.fields {
        let values = field.values.as_ref().filter(|name| groups[&name.group].enums.contains_key(&name.name));
        let view = view(&field.shape, values);
        let (constant, getter, mutable) =
            (names::constant(json), names::getter(json), names::mutable_getter(json));
        let (result, body) = reader(field, &view, json);
        methods += &format!("pub const {constant}: v::Field<Self, {view}> = v::Field::new({json:?});\n");
        methods += &doc(json, field);
        methods += &format!("#[inline] pub fn {getter}(&self) -> {result} {{ {body} }}\n");
        match &field.shape {
            Shape::Struct(_) | Shape::Map(_) => {
                let body = format!("v::object_mut(&mut self.0, {json:?}).view_mut()");
                methods += &format!("#[inline] pub fn {mutable}(&mut self) -> &mut {view} {{ {body} }}\n");
            }
            Shape::List(item) => {
                if let Shape::Struct(item) = &**item {
                    let (item, body) = (path(item), format!("v::items_mut(&mut self.0, {json:?})"));
                    methods +=
                        &format!("#[inline] pub fn {mutable}(&mut self) -> &mut [{item}] {{ {body} }}\n");
                }
            }
            Shape::Scalar(_) => {}
        }
        let body = format!("self.child({json:?}).typed()");
        cursors += &format!("#[inline] pub fn {getter}(&self) -> v::At<'v, {view}> {{ {body} }}\n");
    }
    if let Some(Resource { group, version, plural, is_namespaced }) = &own.resource {
        let api_version = if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
        *out += &format!(
            "kind!({name}, {group:?}, {version:?}, {api_version:?}, {plural:?}, {is_namespaced});\n"
        );
    }
    for inlined in &own.inlined {
        let (method, view) = (names::conversion(&inlined.name), path(inlined));
        methods += &format!("#[inline] pub fn {method}(&self) -> &{view} {{ self.0.view() }}\n");
        cursors += &format!(
            "#[inline] pub fn {method}(&self) -> v::At<'v, {view}> {{ self.clone().any().typed() }}\n"
        );
    }
    *out += &format!(
        "structure!({name});\nimpl {name} {{\n{methods}}}\nimpl<'v> v::At<'v, {name}> {{\n{cursors}}}\n"
    );
}

/// The source of all views.
pub(crate) fn source(groups: &Groups, casts: &[(Name, Name)]) -> String {
    let mut out = String::new();
    for (source, target) in casts {
        out += &format!("impl Cast<{}> for {} {{}}\n", path(target), path(source)).replace("v::", "self::");
    }
    for (module, group) in groups {
        out += &format!("#[doc = \"The types of the API group `{module}`.\"]\n");
        out += "#[allow(missing_docs, clippy::all, reason = \"the names are upstream's\")]\n";
        out += &format!("pub mod {module} {{\nuse crate::view as v;\n");
        for (name, values) in &group.enums {
            let variants: String =
                values.iter().map(|value| format!("{} = {value:?},", names::variant(value))).collect();
            out += &format!("enumeration!({name} {{ {variants} }});\n");
        }
        for (name, own) in &group.structs {
            // `meta::List` stands for the lists of stored kinds.
            let is_list =
                name.ends_with("List") && own.fields.keys().eq(["apiVersion", "items", "kind", "metadata"]);
            if !is_list || ["apidiscovery", "meta", "metrics"].contains(&module.as_str()) {
                write_struct(&mut out, groups, name, own);
            }
        }
        out += "}\n";
    }
    out
}
