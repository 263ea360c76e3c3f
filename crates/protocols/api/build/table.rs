//! Reads the tables of types, and merges the versions and releases of each API group.
//!
//! A kind's storage version depends on the release, and its rules do not, so a type has the fields of all its versions.
//! Where versions disagree on a field's type, the most stable and newest one decides, and `facts/casts.txt` says so.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const TABLES: [&str; 3] = ["facts/types.txt", "facts/metrics-types.txt", "facts/gateway-types.txt"];
const RESOURCES: [&str; 2] = ["facts/resources.txt", "facts/metrics-resources.txt"];

/// The API groups, by the first part of their packages' keys.
pub(crate) type Groups = BTreeMap<String, Group>;

/// The types and enumerations of an API group.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) structs: BTreeMap<String, Struct>,
    pub(crate) enums: BTreeMap<String, BTreeSet<String>>,
}

/// A type with fields.
#[derive(Clone, Default)]
pub(crate) struct Struct {
    /// The fields by JSON name, with those of inlined types.
    pub(crate) fields: BTreeMap<String, Field>,
    pub(crate) inlined: BTreeSet<Name>,
    /// The resource, if the type is a kind that has one.
    pub(crate) resource: Option<Resource>,
}

/// The most stable version of a resource.
#[derive(Clone)]
pub(crate) struct Resource {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) plural: String,
    pub(crate) is_namespaced: bool,
}

/// The name of a type or an enumeration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) group: String,
    pub(crate) name: String,
}

#[derive(Clone)]
pub(crate) struct Field {
    pub(crate) shape: Shape,
    /// Whether upstream distinguishes an absent value from the zero value.
    pub(crate) is_pointer: bool,
    /// The enumeration of the strings in the field.
    pub(crate) values: Option<Name>,
    /// Whether another version or release has another type.
    pub(crate) is_retyped: bool,
    /// Its line in the table, from the type on.
    pub(crate) line: String,
}

impl Field {
    fn new(group: &str, words: &[&str]) -> Field {
        let bare = words[0].trim_start_matches('*');
        let (shape, is_pointer) = (shape(group, bare), bare != words[0]);
        Field { shape, is_pointer, values: None, is_retyped: false, line: words.join(" ") }
    }
}

#[derive(Clone, PartialEq)]
pub(crate) enum Shape {
    Scalar(String),
    Struct(Name),
    List(Box<Shape>),
    Map(Box<Shape>),
}

fn group_of(package: &str) -> &str {
    package.split('/').next().unwrap_or(package)
}

pub(crate) fn name(group: &str, text: &str) -> Name {
    let (package, name) = text.split_once(':').unwrap_or((group, text));
    Name { group: group_of(package).to_owned(), name: name.to_owned() }
}

fn shape(group: &str, text: &str) -> Shape {
    if let Some(item) = text.strip_prefix("[]").or_else(|| text.strip_prefix('w')) {
        Shape::List(Box::new(shape(group, item)))
    } else if let Some(value) = text.strip_prefix("{}") {
        Shape::Map(Box::new(shape(group, value)))
    } else if text.contains(char::is_uppercase) {
        Shape::Struct(name(group, text))
    } else {
        Shape::Scalar(text.to_owned())
    }
}

/// Sorts stable versions before beta and alpha versions, and newer before older ones.
fn precedence(package: &str) -> (usize, Reverse<&str>) {
    (usize::from(package.contains("beta")) + 2 * usize::from(package.contains("alpha")), Reverse(package))
}

fn add_package(groups: &mut Groups, key: &str, lines: std::str::Lines<'_>) {
    let own = group_of(key);
    let group = groups.entry(own.to_owned()).or_default();
    let mut current = String::new();
    for line in lines {
        match line.split(' ').filter(|word| !word.starts_with("r=")).collect::<Vec<_>>()[..] {
            ["E", name, ref values @ ..] => {
                let known = group.enums.entry(name.to_owned()).or_default();
                known.extend(values.join(" ").split('|').map(str::to_owned));
            }
            ["T", name, ref flags @ ..] => {
                current = name.to_owned();
                let fields = &mut group.structs.entry(current.clone()).or_default().fields;
                if flags.iter().any(|flags| flags.contains('k')) {
                    let string = Field::new(own, &["string"]);
                    fields.extend(["apiVersion", "kind"].map(|name| (name.to_owned(), string.clone())));
                }
            }
            ["", field, _, text, ref attributes @ ..] => {
                let parent = group.structs.entry(current.clone()).or_default();
                let bare = text.trim_start_matches('*');
                if field.starts_with('@') {
                    parent.inlined.insert(name(own, bare));
                    continue;
                }
                let new = Field::new(own, &[&[text], attributes].concat());
                let values = attributes.iter().find_map(|word| word.strip_prefix("e="));
                let field = parent.fields.entry(field.to_owned()).or_insert_with(|| new.clone());
                field.is_retyped |= field.shape != new.shape;
                field.values = field.values.take().or(values.map(|text| name(own, text)));
            }
            _ => {}
        }
    }
}

/// A type with the fields of the types that it inlines, at any depth.
fn flattened(groups: &Groups, own: &Struct) -> Struct {
    let mut flat = own.clone();
    for name in &own.inlined {
        let inner = flattened(groups, &groups[&name.group].structs[&name.name]);
        flat.inlined.extend(inner.inlined);
        for (name, field) in inner.fields {
            flat.fields.entry(name).or_insert(field);
        }
    }
    flat
}

fn text_of<const N: usize>(tables: [&str; N]) -> String {
    let read = |table| {
        println!("cargo:rerun-if-changed={table}");
        std::fs::read_to_string(table).expect("a file of this crate")
    };
    tables.map(read).concat()
}

/// Adds the resources of a package's kinds, unless a version that takes precedence has.
fn add_resources(groups: &mut Groups, key: &str, header: &str, resources: &str) {
    let [_, group, version] = header.split(' ').collect::<Vec<_>>()[..3] else { return };
    let prefix = format!("R {group} {version} ");
    let structs = &mut groups.entry(group_of(key).to_owned()).or_default().structs;
    for line in resources.lines().filter_map(|line| line.strip_prefix(&prefix)) {
        if let [plural, kind, scope, ..] = line.split(' ').collect::<Vec<_>>()[..]
            && let Some(kind) = structs.get_mut(kind)
        {
            kind.resource.get_or_insert(Resource {
                group: group.trim_matches('-').to_owned(),
                version: version.to_owned(),
                plural: plural.to_owned(),
                is_namespaced: scope == "N",
            });
        }
    }
}

/// Reads all tables.
pub(crate) fn read() -> Groups {
    let (text, resources) = (text_of(TABLES), text_of(RESOURCES));
    let mut packages: Vec<_> = text.split("\nP ").skip(1).filter_map(|text| text.split_once(' ')).collect();
    // That package describes custom resources, which have no fields that are known here.
    packages.retain(|(key, _)| *key != "custom");
    packages.sort_by_key(|(key, _)| precedence(key));
    let mut groups = Groups::new();
    for (key, body) in packages {
        add_package(&mut groups, key, body.lines());
        add_resources(&mut groups, key, body.lines().next().unwrap_or_default(), &resources);
    }
    let finished = groups.iter().map(|(name, group)| {
        let structs = group.structs.iter().map(|(name, own)| (name.clone(), flattened(&groups, own)));
        let mut enums = group.enums.clone();
        // A later version has made a struct of the enumeration.
        enums.retain(|name, _| !group.structs.contains_key(name));
        (name.clone(), Group { structs: structs.collect(), enums })
    });
    finished.collect()
}
