//! In-memory schemas: the JSON and protobuf shape of every API type.
//!
//! One representation serves built-in types (parsed once from the committed table) and custom resources (compiled from
//! their structural schemas). All types from one source share an arena ([`Types`]): names are spans of one string and
//! types refer to each other by index, so the whole built-in API takes well under a megabyte and recursive types cost
//! nothing extra. Fields are sorted by name.

mod build;
mod table;

use std::borrow::Cow;
use std::sync::Arc;

pub use build::{Builder, NewField};
pub(crate) use table::{FIELDS_MAX, parse};

/// Up to this many fields are searched linearly, which beats binary search since most names differ in length.
const SCANNED_MAX: usize = 64;

/// A piece of the arena's text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Span {
    start: u32,
    len: u32,
}

impl Span {
    pub(crate) fn start(self) -> u32 {
        self.start
    }

    pub(crate) fn of(self, text: &str) -> &str {
        &text[self.start as usize..(self.start + self.len) as usize]
    }
}

/// The index of a type in its arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TypeId(pub(crate) u32);

/// The index of an element type in its arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ElementId(pub(crate) u32);

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are the API's own")]
pub enum Ty {
    Bool,
    Int32,
    Int64,
    Double,
    String,
    Bytes,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    FieldsV1,
    /// `runtime.RawExtension`: an embedded object of any kind.
    Raw,
    /// `apiextensions/v1.JSON`.
    Json,
    /// Any JSON, without a protobuf form.
    Any,
    SchemaOrArray,
    SchemaOrBool,
    SchemaOrStrings,
    Struct(TypeId),
    List(ElementId),
    /// A list that is a message with `items` in protobuf, so that empty and absent differ.
    Wrapped,
    /// A map with string keys.
    Map(ElementId),
}

/// How list items are identified: `x-kubernetes-list-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// One value as a whole.
    #[default]
    Atomic,
    /// Scalars without duplicates.
    Set,
    /// Objects keyed by some of their fields.
    Map,
}

pub(crate) mod flag {
    pub(crate) const OMITEMPTY: u16 = 1;
    pub(crate) const OMITZERO: u16 = 1 << 1;
    pub(crate) const OPTIONAL: u16 = 1 << 2;
    pub(crate) const REQUIRED: u16 = 1 << 3;
    pub(crate) const POINTER: u16 = 1 << 4;
    pub(crate) const INLINE: u16 = 1 << 5;
    pub(crate) const IMMUTABLE: u16 = 1 << 6;
    pub(crate) const ATOMIC: u16 = 1 << 7;
    pub(crate) const GRANULAR: u16 = 1 << 8;
    pub(crate) const HAS_LIST_TYPE: u16 = 1 << 9;
    pub(crate) const PATCH_MERGE: u16 = 1 << 10;
    pub(crate) const PATCH_RETAIN_KEYS: u16 = 1 << 11;
    pub(crate) const PATCH_REPLACE: u16 = 1 << 12;
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldDef {
    pub(crate) json: Span,
    pub(crate) default: Span,
    pub(crate) list_keys: Span,
    pub(crate) merge_key: Span,
    pub(crate) ty: Ty,
    pub(crate) flags: u16,
    pub(crate) tag: u16,
    /// One more than the number of the enumeration; 0 for none.
    pub(crate) enumeration: u16,
    pub(crate) list_type: ListType,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TypeDef {
    pub(crate) name: Span,
    pub(crate) package: u16,
    /// Has `apiVersion` and `kind`.
    pub(crate) is_kind: bool,
    pub(crate) atomic: bool,
    /// Unknown fields are kept (custom resources).
    pub(crate) preserve_unknown: bool,
    /// Own fields, in the order of their tags.
    pub(crate) fields: (u32, u32),
    /// Fields as JSON shows them (inlined ones included), by name.
    pub(crate) by_name: (u32, u32),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PackageDef {
    pub(crate) key: Span,
    pub(crate) model_prefix: Span,
    pub(crate) group: Span,
    pub(crate) version: Span,
}

/// An arena of types.
#[derive(Debug, Default)]
pub struct Types {
    pub(crate) text: Cow<'static, str>,
    pub(crate) packages: Vec<PackageDef>,
    pub(crate) types: Vec<TypeDef>,
    pub(crate) fields: Vec<FieldDef>,
    pub(crate) by_name: Vec<u32>,
    pub(crate) elements: Vec<Ty>,
    /// For an element type whose values have their own merge settings, one plus the index of the field that holds them.
    /// 0 or absent otherwise.
    pub(crate) held: Vec<u32>,
    pub(crate) enums: Vec<Span>,
    /// Type numbers ordered by (package key, name).
    pub(crate) ordered: Vec<u32>,
    /// Whether the arena was built from a structural schema: see [`Schema::reading`].
    pub(crate) structural: bool,
}

impl Types {
    pub(crate) fn str(&self, span: Span) -> &str {
        span.of(&self.text)
    }

    pub(crate) fn def(&self, id: TypeId) -> &TypeDef {
        &self.types[id.0 as usize]
    }

    pub(crate) fn element(&self, id: ElementId) -> Ty {
        self.elements[id.0 as usize]
    }

    /// Own fields of a type in the order of their tags; inlined types are one field.
    pub(crate) fn own_fields(&self, id: TypeId) -> &[FieldDef] {
        let (start, end) = self.def(id).fields;
        &self.fields[start as usize..end as usize]
    }

    /// Place of a field among [`Types::own_fields`].
    pub(crate) fn own_position(&self, id: TypeId, number: u32) -> Option<usize> {
        let (start, end) = self.def(id).fields;
        (start..end).contains(&number).then(|| (number - start) as usize)
    }

    /// Field numbers as JSON shows them, by name.
    pub(crate) fn json_fields(&self, id: TypeId) -> &[u32] {
        let (start, end) = self.def(id).by_name;
        &self.by_name[start as usize..end as usize]
    }

    pub(crate) fn field_def(&self, number: u32) -> &FieldDef {
        &self.fields[number as usize]
    }

    /// The fields that a value of a struct type has, each with its number.
    pub(crate) fn present<V>(
        &self,
        id: TypeId,
        map: impl Iterator<Item = (impl AsRef<str>, V)>,
    ) -> impl Iterator<Item = (u32, V)> {
        // Both are sorted by name, so each search resumes after the previous match.
        let mut fields = self.json_fields(id);
        map.filter_map(move |(key, value)| {
            let at = self.among(fields, key.as_ref())?;
            let number = fields[at];
            fields = &fields[at + 1..];
            Some((number, value))
        })
    }

    /// Position of a field among [`Types::json_fields`].
    pub(crate) fn position(&self, id: TypeId, name: &str) -> Option<usize> {
        self.among(self.json_fields(id), name)
    }

    fn among(&self, fields: &[u32], name: &str) -> Option<usize> {
        let span = |number: &u32| self.field_def(*number).json;
        if fields.len() > SCANNED_MAX {
            return fields.binary_search_by(|number| self.str(span(number)).cmp(name)).ok();
        }
        fields.iter().map(span).position(|span| span.len as usize == name.len() && self.str(span) == name)
    }

    /// The type called `name` of the package `key`, as (`core/v1`, `Pod`).
    pub fn find(&self, key: &str, name: &str) -> Option<TypeId> {
        let at = |number: &u32| {
            let def = &self.types[*number as usize];
            (self.str(self.packages[def.package as usize].key), self.str(def.name))
        };
        let index = self.ordered.binary_search_by(|number| at(number).cmp(&(key, name))).ok()?;
        Some(TypeId(self.ordered[index]))
    }

    /// The IDs of all types.
    pub fn ids(&self) -> impl Iterator<Item = TypeId> + use<> {
        (0..self.types.len() as u32).map(TypeId)
    }

    /// Resident size of the arena in bytes, its text included.
    pub fn size_bytes(&self) -> usize {
        self.text.len()
            + size_of_val(self.types.as_slice())
            + size_of_val(self.fields.as_slice())
            + size_of_val(self.by_name.as_slice())
            + size_of_val(self.elements.as_slice())
            + size_of_val(self.held.as_slice())
            + size_of_val(self.ordered.as_slice())
    }
}

/// A schema: a type and the arena it lives in. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Schema {
    types: Arc<Types>,
    ty: Ty,
}

impl Schema {
    /// The schema of a type of an arena.
    pub fn new(types: Arc<Types>, ty: Ty) -> Self {
        Schema { types, ty }
    }

    /// The schema for decoding. Custom resources are decoded without a schema, except for their metadata; they are
    /// validated against their CRD later, with different messages.
    pub(crate) fn reading(&self) -> &Schema {
        if self.types.structural { crate::facts::builtin().unstructured() } else { self }
    }

    /// The root type.
    pub fn root(&self) -> Node<'_> {
        Node { types: &self.types, ty: self.ty }
    }

    /// Field of the root type by its JSON name.
    pub fn field(&self, name: &str) -> Option<Field<'_>> {
        self.root().field(name)
    }
}

/// A type, with a reference to its arena.
#[derive(Clone, Copy, Debug)]
pub struct Node<'t> {
    pub(crate) types: &'t Types,
    pub(crate) ty: Ty,
}

impl<'t> Node<'t> {
    /// The type itself.
    pub fn ty(self) -> Ty {
        self.ty
    }

    /// Name of a struct type, as `PodSpec`.
    pub fn name(self) -> Option<&'t str> {
        match self.ty {
            Ty::Struct(id) => Some(self.types.str(self.types.def(id).name)),
            _ => None,
        }
    }

    /// Name of a struct type in OpenAPI documents, as `io.k8s.api.core.v1.PodSpec`.
    pub fn model_name(self) -> Option<String> {
        let Ty::Struct(id) = self.ty else { return None };
        let def = self.types.def(id);
        let prefix = self.types.packages.get(def.package as usize)?.model_prefix;
        Some(format!("{}.{}", self.types.str(prefix), self.types.str(def.name)))
    }

    /// Whether the type has `apiVersion` and `kind`.
    pub fn is_kind(self) -> bool {
        matches!(self.ty, Ty::Struct(id) if self.types.def(id).is_kind)
    }

    /// Whether unknown fields are kept.
    pub fn preserves_unknown(self) -> bool {
        match self.ty {
            Ty::Struct(id) => self.types.def(id).preserve_unknown,
            Ty::Any | Ty::Json | Ty::Raw | Ty::FieldsV1 => true,
            _ => false,
        }
    }

    /// Whether a struct type is atomic for merging.
    pub fn is_atomic_struct(self) -> bool {
        matches!(self.ty, Ty::Struct(id) if self.types.def(id).atomic)
    }

    /// Looks up a field by its JSON name. `None` if there is none or the type is not a struct.
    pub fn field(self, name: &str) -> Option<Field<'t>> {
        let Ty::Struct(id) = self.ty else { return None };
        let position = self.types.position(id, name)?;
        let number = self.types.json_fields(id)[position];
        Some(Field { types: self.types, def: self.types.field_def(number) })
    }

    /// The JSON fields, sorted by name, excluding `apiVersion` and `kind`.
    pub fn fields(self) -> impl Iterator<Item = Field<'t>> {
        let numbers = match self.ty {
            Ty::Struct(id) => self.types.json_fields(id),
            _ => &[],
        };
        numbers.iter().map(move |number| Field { types: self.types, def: self.types.field_def(*number) })
    }

    /// The type of a struct's preserved unknown fields, if they are merged individually.
    pub fn unknown(self) -> Option<Node<'t>> {
        let keeps = self.types.structural && self.preserves_unknown();
        keeps.then(|| Node { types: self.types, ty: self.types.elements[0] })
    }

    /// The merge settings of a map's values, if their type alone does not determine them.
    pub fn element_field(self) -> Option<Field<'t>> {
        let Ty::Map(id) = self.ty else { return None };
        let number = self.types.held.get(id.0 as usize)?.checked_sub(1)?;
        Some(Field { types: self.types, def: self.types.field_def(number) })
    }

    /// Type of the items of a list or of the values of a map.
    pub fn element(self) -> Option<Node<'t>> {
        let ty = match self.ty {
            Ty::List(id) | Ty::Map(id) => self.types.element(id),
            Ty::Wrapped => Ty::String,
            _ => return None,
        };
        Some(Node { types: self.types, ty })
    }
}

/// A field, with a reference to its arena.
#[derive(Clone, Copy, Debug)]
pub struct Field<'t> {
    types: &'t Types,
    def: &'t FieldDef,
}

impl<'t> Field<'t> {
    /// Name in JSON.
    pub fn json(self) -> &'t str {
        self.types.str(self.def.json)
    }

    /// The protobuf field number, or 0 if it has none.
    pub fn tag(self) -> u16 {
        self.def.tag
    }

    /// Type of the value.
    pub fn node(self) -> Node<'t> {
        Node { types: self.types, ty: self.def.ty }
    }

    /// Default as JSON text, where the schema declares one.
    pub fn default(self) -> Option<&'t str> {
        Some(self.types.str(self.def.default)).filter(|text| !text.is_empty())
    }

    /// Whether upstream publishes the field as optional.
    pub fn is_optional(self) -> bool {
        let omitted = self.has(flag::OMITEMPTY) || self.has(flag::OMITZERO);
        !self.has(flag::REQUIRED) && (self.has(flag::OPTIONAL) || omitted)
    }

    /// Whether the field must be present.
    pub fn is_required(self) -> bool {
        !self.is_optional()
    }

    /// Whether upstream declares the field immutable.
    pub fn is_immutable(self) -> bool {
        self.has(flag::IMMUTABLE)
    }

    /// Whether absent and zero differ.
    pub fn is_pointer(self) -> bool {
        self.has(flag::POINTER)
    }

    /// The list type of a list field. Defaults to atomic.
    pub fn list_type(self) -> ListType {
        self.def.list_type
    }

    /// Whether upstream declares a list type at all.
    pub fn declares_list_type(self) -> bool {
        self.has(flag::HAS_LIST_TYPE)
    }

    /// Key fields of a list whose type is [`ListType::Map`].
    pub fn list_keys(self) -> impl Iterator<Item = &'t str> {
        self.types.str(self.def.list_keys).split(',').filter(|key| !key.is_empty())
    }

    /// Whether a map or struct field is atomic for merging. What the field declares overrides its type.
    pub fn is_atomic(self) -> bool {
        self.has(flag::ATOMIC) || (self.node().is_atomic_struct() && !self.has(flag::GRANULAR))
    }

    /// The `x-kubernetes-map-type` that the field itself declares.
    pub(crate) fn map_type(self) -> Option<&'static str> {
        self.has(flag::ATOMIC).then_some("atomic").or(self.has(flag::GRANULAR).then_some("granular"))
    }

    /// Whether Go leaves out the field's zero value.
    pub(crate) fn omits_empty(self) -> bool {
        self.has(flag::OMITEMPTY)
    }

    /// Key field for strategic merge of a list.
    pub fn patch_merge_key(self) -> Option<&'t str> {
        Some(self.types.str(self.def.merge_key)).filter(|text| !text.is_empty())
    }

    /// Whether strategic merge merges the items of the list.
    pub fn patch_merges(self) -> bool {
        self.has(flag::PATCH_MERGE)
    }

    /// Whether strategic merge drops the keys that the patch does not name.
    pub fn patch_retains_keys(self) -> bool {
        self.has(flag::PATCH_RETAIN_KEYS)
    }

    /// Whether strategic merge replaces the value as a whole.
    pub fn patch_replaces(self) -> bool {
        self.has(flag::PATCH_REPLACE)
    }

    /// Allowed values, where upstream enumerates them.
    pub fn enum_values(self) -> Option<impl Iterator<Item = &'t str>> {
        let number = usize::from(self.def.enumeration).checked_sub(1)?;
        Some(self.types.str(self.types.enums[number]).split('|'))
    }

    fn has(self, flag: u16) -> bool {
        self.def.flags & flag != 0
    }
}
