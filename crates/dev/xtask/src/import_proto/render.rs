//! Renders parsed definitions as Rust types with prost's derive macros.
//!
//! All packages of a protocol share one Rust namespace. The oneofs and nested types of a message go into a module that
//! is named after it, as with prost-build. Maps are `BTreeMap`s, so that a message always encodes to the same bytes.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};

use super::parse::{Enum, Field, File, Item, Label, Member, Message};

/// The choices that the `.proto` files leave open.
pub(super) struct Style {
    /// Whether `bytes` fields are `Bytes`, which clone without copying, rather than `Vec<u8>`.
    pub(super) shared_bytes: bool,
    /// Whether messages without heap data derive `Copy`.
    pub(super) derive_copy: bool,
    /// Enums that get `as_str_name` and `from_str_name`.
    pub(super) named_enums: &'static [&'static str],
    /// Protobuf names and their Rust names, where case conversion does not find the word boundaries.
    pub(super) renames: &'static [(&'static str, &'static str)],
}

pub(super) struct Renderer<'a> {
    style: &'a Style,
    /// Every type by its full protobuf name, with its Rust path.
    types: BTreeMap<String, (&'a Item, String)>,
}

/// The type of a field.
enum FieldType<'a> {
    /// With its Rust type.
    Scalar(&'static str),
    Enum {
        path: &'a str,
    },
    Message {
        path: &'a str,
        full_name: &'a str,
        message: &'a Message,
    },
}

impl<'a> Renderer<'a> {
    pub(super) fn new(files: &'a [File], style: &'a Style) -> Self {
        let mut renderer = Self { style, types: BTreeMap::new() };
        for file in files {
            renderer.register(&file.package, "", &file.items);
        }
        renderer
    }

    fn register(&mut self, scope: &str, module: &str, items: &'a [Item]) {
        for item in items {
            let full_name = format!("{scope}.{}", item.name());
            if let Item::Message(message) = item {
                self.register(&full_name, &format!("{module}{}::", snake_case(item.name())), &message.nested);
            }
            let path = format!("{module}{}", self.type_name(item.name()));
            self.types.insert(full_name, (item, path));
        }
    }

    /// Renders a type that is declared in `scope`: a package, or the full name of a message. The text is unformatted,
    /// and needs the top-level types, `Bytes` and `BTreeMap` in scope.
    pub(super) fn item(&self, scope: &str, item: &Item) -> Result<String> {
        match item {
            Item::Enum(enumeration) => Ok(self.enumeration(enumeration)),
            Item::Message(message) => self.message(&format!("{scope}.{}", message.name), message),
        }
    }

    fn message(&self, full_name: &str, message: &Message) -> Result<String> {
        let (name, module) = (self.type_name(&message.name), snake_case(&message.name));
        let derives = self.derives(full_name, message)?;
        let (mut body, mut nested) = (String::new(), Vec::new());
        for item in &message.nested {
            nested.push(self.item(full_name, item)?);
        }
        for member in &message.members {
            match member {
                Member::Field(field) => body += &self.field(full_name, field)?,
                Member::Oneof { name, fields } => {
                    let path = format!("{module}::{}", self.type_name(name));
                    let tags: Vec<String> = fields.iter().map(|field| field.tag.to_string()).collect();
                    body += &format!("#[prost(oneof = {path:?}, tags = {:?})]\n", tags.join(", "));
                    body += &format!("pub {}: Option<{path}>,\n", self.field_name(name));
                    nested.push(self.oneof(full_name, name, fields, derives)?);
                }
            }
        }
        let mut text = format!("#[derive({derives}, ::prost::Message)]\npub struct {name} {{\n{body}}}\n");
        if !nested.is_empty() {
            let only_enums = message.nested.iter().filter(|item| matches!(item, Item::Enum(_))).count();
            let import = if only_enums == nested.len() { "" } else { "use super::*;\n\n" };
            text += &format!("\n/// Nested types of [`{name}`].\n");
            text += &format!("pub mod {module} {{\n{import}{}}}\n", nested.join("\n"));
        }
        Ok(text)
    }

    fn field(&self, scope: &str, field: &Field) -> Result<String> {
        let (encoding, rust) = self.encoding(scope, &field.type_name)?;
        let (encoding, rust) = match &field.label {
            Label::Singular if encoding != "message" => (encoding, rust),
            Label::Singular | Label::Optional => (format!("{encoding}, optional"), format!("Option<{rust}>")),
            Label::Repeated => (format!("{encoding}, repeated"), format!("Vec<{rust}>")),
            Label::Map { .. } if encoding.contains('=') => {
                bail!("{scope}.{}: maps of bytes or enums are not supported", field.name)
            }
            Label::Map { key } => {
                let (_, rust_key) = self.encoding(scope, key)?;
                (format!("btree_map = \"{key}, {encoding}\""), format!("BTreeMap<{rust_key}, {rust}>"))
            }
        };
        let deprecated = if field.deprecated { "#[deprecated]\n" } else { "" };
        let (tag, name) = (field.tag, self.field_name(&field.name));
        Ok(format!("{deprecated}#[prost({encoding}, tag = \"{tag}\")]\npub {name}: {rust},\n"))
    }

    fn oneof(&self, scope: &str, name: &str, fields: &[Field], derives: &str) -> Result<String> {
        let mut text =
            format!("#[derive({derives}, ::prost::Oneof)]\npub enum {} {{\n", self.type_name(name));
        for field in fields {
            let (encoding, rust) = self.encoding(scope, &field.type_name)?;
            let (tag, variant) = (field.tag, self.type_name(&field.name));
            text += &format!("#[prost({encoding}, tag = \"{tag}\")]\n{variant}({rust}),\n");
        }
        Ok(text + "}\n")
    }

    fn enumeration(&self, enumeration: &Enum) -> String {
        let name = self.type_name(&enumeration.name);
        let lines = |line: fn(&str, &str, i32) -> String| -> String {
            let values = enumeration.values.iter();
            values.map(|(value, number)| line(&self.type_name(value), value, *number) + ",\n").collect()
        };
        let variants = lines(|variant, _, number| format!("{variant} = {number}"));
        let mut text = format!(
            "#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]\n\
             #[repr(i32)]\npub enum {name} {{\n{variants}}}\n"
        );
        if self.style.named_enums.contains(&enumeration.name.as_str()) {
            let to_name = lines(|variant, value, _| format!("Self::{variant} => {value:?}"));
            let from_name = lines(|variant, value, _| format!("{value:?} => Some(Self::{variant})"));
            text += &format!(
                "\nimpl {name} {{\n\
                 /// Returns the protobuf name of the value.\n\
                 pub fn as_str_name(&self) -> &'static str {{\nmatch self {{\n{to_name}}}\n}}\n\n\
                 /// Returns the value with this protobuf name.\n\
                 pub fn from_str_name(name: &str) -> Option<Self> {{\nmatch name {{\n{from_name}_ => None,\n}}\n}}\n}}\n"
            );
        }
        text
    }

    /// Returns the `#[prost]` argument and the Rust type for one value of a type.
    fn encoding(&self, scope: &str, type_name: &str) -> Result<(String, String)> {
        let (encoding, rust) = match self.resolve(scope, type_name)? {
            FieldType::Scalar("Bytes") => ("bytes = \"bytes\"".to_owned(), "Bytes"),
            FieldType::Scalar("Vec<u8>") => ("bytes = \"vec\"".to_owned(), "Vec<u8>"),
            FieldType::Scalar(rust) => (type_name.to_owned(), rust),
            FieldType::Enum { path } => (format!("enumeration = {path:?}"), "i32"),
            FieldType::Message { path, .. } => ("message".to_owned(), path),
        };
        Ok((encoding, rust.to_owned()))
    }

    /// Looks a type name up from the innermost scope outwards.
    fn resolve(&self, scope: &str, name: &str) -> Result<FieldType<'_>> {
        let scalar = match name {
            "bool" => "bool",
            "int32" | "sint32" | "sfixed32" => "i32",
            "int64" | "sint64" | "sfixed64" => "i64",
            "uint32" | "fixed32" => "u32",
            "uint64" | "fixed64" => "u64",
            "float" => "f32",
            "double" => "f64",
            "string" => "String",
            "bytes" if self.style.shared_bytes => "Bytes",
            "bytes" => "Vec<u8>",
            _ => {
                let scopes = std::iter::successors(Some(scope), |scope| Some(scope.rsplit_once('.')?.0));
                let (full_name, (item, path)) = scopes
                    .map(|scope| format!("{scope}.{name}"))
                    .chain([name.trim_start_matches('.').to_owned()])
                    .find_map(|full_name| self.types.get_key_value(&full_name))
                    .with_context(|| format!("{scope}: unknown type {name}"))?;
                return Ok(match item {
                    Item::Enum(_) => FieldType::Enum { path },
                    Item::Message(message) => FieldType::Message { path, full_name, message },
                });
            }
        };
        Ok(FieldType::Scalar(scalar))
    }

    /// The standard traits that a message derives, given the fields of all messages that it contains.
    fn derives(&self, full_name: &str, message: &Message) -> Result<&'static str> {
        let (mut is_copy, mut is_eq) = (self.style.derive_copy, true);
        let (mut pending, mut visited) = (vec![(full_name, message)], vec![full_name]);
        while let Some((scope, message)) = pending.pop() {
            for field in message.fields() {
                is_copy &= matches!(field.label, Label::Singular | Label::Optional);
                match self.resolve(scope, &field.type_name)? {
                    FieldType::Scalar("f32" | "f64") => is_eq = false,
                    FieldType::Scalar("String" | "Bytes" | "Vec<u8>") => is_copy = false,
                    FieldType::Message { full_name, message, .. } if !visited.contains(&full_name) => {
                        visited.push(full_name);
                        pending.push((full_name, message));
                    }
                    _ => {}
                }
            }
        }
        Ok(match (is_copy, is_eq) {
            (true, true) => "Clone, Copy, PartialEq, Eq, Hash",
            (true, false) => "Clone, Copy, PartialEq",
            (false, true) => "Clone, PartialEq, Eq, Hash",
            (false, false) => "Clone, PartialEq",
        })
    }

    fn renamed(&self, name: &str) -> Option<String> {
        self.style.renames.iter().find(|(from, _)| *from == name).map(|(_, to)| (*to).to_owned())
    }

    /// The Rust name of a type or an enum variant.
    fn type_name(&self, name: &str) -> String {
        let capitalize = |word: &str| {
            let (first, rest) = word.split_at(word.len().min(1));
            first.to_uppercase() + rest
        };
        self.renamed(name).unwrap_or_else(|| snake_case(name).split('_').map(capitalize).collect())
    }

    fn field_name(&self, name: &str) -> String {
        match self.renamed(name).unwrap_or_else(|| snake_case(name)) {
            keyword if keyword == "type" => format!("r#{keyword}"),
            name => name,
        }
    }
}

/// Converts a name to snake case. An acronym is one word: `DNSConfig` becomes `dns_config`.
fn snake_case(name: &str) -> String {
    let chars: Vec<char> = name.chars().collect();
    let mut snake = String::new();
    for (i, c) in chars.iter().enumerate() {
        let follows_word = i > 0 && chars[i - 1] != '_';
        let ends_acronym = chars.get(i + 1).is_some_and(char::is_ascii_lowercase);
        if c.is_ascii_uppercase() && follows_word && (!chars[i - 1].is_ascii_uppercase() || ends_acronym) {
            snake.push('_');
        }
        snake.push(c.to_ascii_lowercase());
    }
    snake
}
