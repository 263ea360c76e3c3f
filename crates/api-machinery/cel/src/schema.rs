//! The parts of a custom resource schema that CEL needs.
//!
//! Matches upstream's `pkg/cel/common/schemas.go` and `valuesunstructured.go`.

use std::fmt;

use isopod_api::release::changes::requests::NAMES_ARE_BOUNDED_IN_COSTS;

/// The type of a value in a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// An integer or a string.
    IntOrString,
    /// An object or a map.
    Object,
    /// A list.
    Array,
    /// A string.
    Text(Format),
    /// A number.
    Number,
    /// An integer.
    Integer,
    /// A boolean.
    Boolean,
    /// A schemaless value, which expressions can only compare.
    Unknown,
}

/// The format of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are OpenAPI's own")]
pub enum Format {
    Plain,
    Byte,
    Duration,
    Date,
    DateTime,
}

/// How list items are identified: `x-kubernetes-list-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Items<'s> {
    /// By index.
    Ordered,
    /// By their values.
    Set,
    /// By these fields.
    Keyed(&'s [Box<str>]),
}

/// The schema of a value.
pub trait Schema: Send + Sync + fmt::Debug {
    /// The type of the value.
    fn shape(&self) -> Shape;
    /// Whether `null` is allowed.
    fn is_nullable(&self) -> bool;
    /// Whether it is an object with kind and metadata, as the root of every object is.
    fn is_resource(&self) -> bool;
    /// Whether it declares named fields.
    fn has_properties(&self) -> bool;
    /// The schema of a named field.
    fn property(&self, name: &str) -> Option<&dyn Schema>;
    /// Calls `see` for every named field with its schema, and whether it is required and has no default.
    fn each_property(&self, see: &mut dyn FnMut(&str, &dyn Schema, bool));
    /// The schema of `additionalProperties`.
    fn additional(&self) -> Option<&dyn Schema>;
    /// The schema of items.
    fn items(&self) -> Option<&dyn Schema>;
    /// How the items of the list are identified.
    fn list_type(&self) -> Items<'_>;
    /// Maximum number of characters, items or fields.
    fn max(&self) -> Option<i64>;
    /// The length of the longest string in its `enum`, in bytes, if it has one.
    fn longest_value(&self) -> Option<u64>;
}

/// The schema of fields that every object has.
#[derive(Debug)]
enum Meta {
    /// With its maximum length.
    Text(Option<i64>),
    /// With the maximum lengths of `name` and `generateName`.
    Metadata(Option<i64>, Option<i64>),
}

/// The maximum length of an object's name.
const NAME_MAX: i64 = 253;

static TEXT: Meta = Meta::Text(None);
static METADATA: Meta = Meta::Metadata(None, None);

impl Schema for Meta {
    fn shape(&self) -> Shape {
        match self {
            Meta::Text(_) => Shape::Text(Format::Plain),
            Meta::Metadata(..) => Shape::Object,
        }
    }
    fn is_nullable(&self) -> bool {
        false
    }
    fn is_resource(&self) -> bool {
        false
    }
    fn has_properties(&self) -> bool {
        matches!(self, Meta::Metadata(..))
    }
    fn property(&self, name: &str) -> Option<&dyn Schema> {
        let is_known = self.has_properties() && matches!(name, "name" | "generateName");
        is_known.then_some(&TEXT as &dyn Schema)
    }
    fn each_property(&self, see: &mut dyn FnMut(&str, &dyn Schema, bool)) {
        if let Meta::Metadata(name, prefix) = self {
            see("name", &Meta::Text(*name), false);
            see("generateName", &Meta::Text(*prefix), false);
        }
    }
    fn additional(&self) -> Option<&dyn Schema> {
        None
    }
    fn items(&self) -> Option<&dyn Schema> {
        None
    }
    fn list_type(&self) -> Items<'_> {
        Items::Ordered
    }
    fn max(&self) -> Option<i64> {
        match self {
            Meta::Text(max) => *max,
            Meta::Metadata(..) => None,
        }
    }
    fn longest_value(&self) -> Option<u64> {
        None
    }
}

/// Fields of every resource, whatever its schema says.
const META: [(&str, &Meta); 3] = [("apiVersion", &TEXT), ("kind", &TEXT), ("metadata", &METADATA)];

/// Whether a resource's schema declares these fields itself, with what expressions need of them.
fn declares_meta(of: &dyn Schema) -> bool {
    let is_text = |of: &dyn Schema, name: &str| {
        of.property(name).is_some_and(|property| matches!(property.shape(), Shape::Text(_)))
    };
    let metadata = of.property("metadata").filter(|metadata| metadata.shape() == Shape::Object);
    is_text(of, "kind")
        && is_text(of, "apiVersion")
        && metadata.is_some_and(|metadata| is_text(metadata, "name") && is_text(metadata, "generateName"))
}

/// The schema of a named field; resources have kind and metadata, declared or not.
pub(crate) fn property<'s>(of: &'s dyn Schema, name: &str) -> Option<&'s dyn Schema> {
    if of.is_resource()
        && let Some((_, meta)) = META.into_iter().find(|(known, _)| *known == name)
        && !declares_meta(of)
    {
        return Some(meta);
    }
    of.property(name)
}

/// The metadata of a resource as cost estimates see it.
fn bounded_metadata(of: &dyn Schema) -> Meta {
    let max = |name: &str, limit: i64| {
        let own = of.property("metadata").and_then(|metadata| metadata.property(name)?.max());
        NAMES_ARE_BOUNDED_IN_COSTS.is_on().then_some(own.unwrap_or(limit).min(limit))
    };
    Meta::Metadata(max("name", NAME_MAX), max("generateName", NAME_MAX - 1))
}

/// Like [`property`], for all fields.
pub(crate) fn each_property(of: &dyn Schema, see: &mut dyn FnMut(&str, &dyn Schema, bool)) {
    let adds = of.is_resource() && !declares_meta(of);
    if adds {
        let metadata = bounded_metadata(of);
        for (name, meta) in META {
            let meta: &Meta = if name == "metadata" { &metadata } else { meta };
            see(name, meta, false);
        }
    }
    of.each_property(&mut |name, schema, always| {
        if !adds || META.iter().all(|(known, _)| *known != name) {
            see(name, schema, always);
        }
    });
}
