//! Builds a schema arena at run time, from the schema of a CRD, for field management.
//!
//! Objects are not decoded with such a schema: values that do not match it are left to validation.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use super::{ElementId, FieldDef, ListType, PackageDef, Schema, Span, Ty, TypeDef, TypeId, Types, flag};
use crate::facts;

/// A field of an object type.
#[derive(Clone, Debug)]
pub struct NewField<'a> {
    /// Name in JSON.
    pub name: &'a str,
    /// Type of its value.
    pub ty: Ty,
    /// Default as JSON text, or empty.
    pub default: String,
    /// How items of a list merge.
    pub list_type: ListType,
    /// Key fields of a list whose type is [`ListType::Map`], separated by commas.
    pub list_keys: String,
    /// Whether the value is atomic for merging.
    pub atomic: bool,
}

/// An arena being built.
#[derive(Debug)]
pub struct Builder {
    types: Types,
    text: String,
    spans: HashMap<String, Span>,
    elements: HashMap<Ty, ElementId>,
    copied: HashMap<TypeId, TypeId>,
}

impl Default for Builder {
    fn default() -> Builder {
        let mut builder = Builder {
            types: Types { structural: true, ..Types::default() },
            text: String::new(),
            spans: HashMap::new(),
            elements: HashMap::new(),
            copied: HashMap::new(),
        };
        let nothing = Span::default();
        builder.types.packages.push(PackageDef {
            key: nothing,
            model_prefix: nothing,
            group: nothing,
            version: nothing,
        });
        // The first element type is a map of itself: see `unknown`.
        builder.types.elements.push(Ty::Map(ElementId(0)));
        builder
    }
}

impl Builder {
    fn span(&mut self, text: &str) -> Span {
        if text.is_empty() {
            return Span::default();
        }
        if let Some(span) = self.spans.get(text) {
            return *span;
        }
        let span = Span { start: self.text.len() as u32, len: text.len() as u32 };
        self.text.push_str(text);
        self.spans.insert(text.to_owned(), span);
        span
    }

    fn element(&mut self, ty: Ty) -> ElementId {
        let next = ElementId(self.types.elements.len() as u32);
        let id = *self.elements.entry(ty).or_insert(next);
        if id == next {
            self.types.elements.push(ty);
        }
        id
    }

    /// The type of schemaless values: objects are merged field by field at any depth, and everything else is atomic.
    pub fn unknown(&self) -> Ty {
        self.types.elements[0]
    }

    /// The type of a list.
    pub fn list(&mut self, item: Ty) -> Ty {
        Ty::List(self.element(item))
    }

    /// The type of an object with any keys.
    pub fn map(&mut self, value: Ty) -> Ty {
        Ty::Map(self.element(value))
    }

    /// The type of an object with any keys, whose values merge as `value` says.
    pub fn map_of(&mut self, value: NewField<'_>) -> Ty {
        if value.list_type == ListType::Atomic && !value.atomic {
            return self.map(value.ty);
        }
        let (id, ty) = (ElementId(self.types.elements.len() as u32), value.ty);
        let field = self.field(value);
        self.types.fields.push(field);
        self.types.elements.push(ty);
        self.types.held.resize(id.0 as usize, 0);
        self.types.held.push(self.types.fields.len() as u32);
        Ty::Map(id)
    }

    /// The type of an object with named fields. `is_kind` if it has `apiVersion` and `kind` too.
    pub fn object(
        &mut self,
        fields: Vec<NewField<'_>>,
        is_kind: bool,
        preserve_unknown: bool,
        atomic: bool,
    ) -> Ty {
        let defs = fields.into_iter().map(|field| self.field(field)).collect();
        Ty::Struct(self.add(defs, TypeDef { is_kind, preserve_unknown, atomic, ..TypeDef::default() }))
    }

    fn field(&mut self, field: NewField<'_>) -> FieldDef {
        let flags = if field.atomic { flag::ATOMIC } else { 0 };
        FieldDef {
            json: self.span(field.name),
            default: self.span(&field.default),
            list_keys: self.span(&field.list_keys),
            merge_key: Span::default(),
            ty: field.ty,
            flags: flags | flag::OMITEMPTY | flag::POINTER,
            tag: 0,
            enumeration: 0,
            list_type: field.list_type,
        }
    }

    fn add(&mut self, fields: Vec<FieldDef>, def: TypeDef) -> TypeId {
        let start = self.types.fields.len() as u32;
        let mut numbers: Vec<u32> = (start..start + fields.len() as u32).collect();
        self.types.fields.extend(fields);
        numbers.sort_by_key(|number| self.types.fields[*number as usize].json.of(&self.text));
        let shown = self.types.by_name.len() as u32;
        self.types.by_name.extend(numbers);
        self.types.types.push(TypeDef {
            fields: (start, self.types.fields.len() as u32),
            by_name: (shown, self.types.by_name.len() as u32),
            ..def
        });
        TypeId(self.types.types.len() as u32 - 1)
    }

    /// The type of every object's metadata.
    pub fn object_meta(&mut self) -> Ty {
        let known = facts::builtin().types();
        let id = known.find("meta/v1", "ObjectMeta").expect("the table has the type of metadata");
        self.copy(known, Ty::Struct(id))
    }

    fn copy(&mut self, from: &Types, ty: Ty) -> Ty {
        match ty {
            Ty::List(element) => {
                let item = self.copy(from, from.element(element));
                self.list(item)
            }
            Ty::Map(element) => {
                let value = self.copy(from, from.element(element));
                self.map(value)
            }
            Ty::Struct(id) => {
                if let Some(copied) = self.copied.get(&id) {
                    return Ty::Struct(*copied);
                }
                let mut fields = Vec::new();
                for def in from.own_fields(id) {
                    let ty = self.copy(from, def.ty);
                    let [json, default, list_keys, merge_key] =
                        [def.json, def.default, def.list_keys, def.merge_key]
                            .map(|span| self.span(from.str(span)));
                    fields.push(FieldDef { json, default, list_keys, merge_key, ty, enumeration: 0, ..*def });
                }
                let def = TypeDef { name: Span::default(), package: 0, ..*from.def(id) };
                let copied = self.add(fields, def);
                self.copied.insert(id, copied);
                Ty::Struct(copied)
            }
            plain => plain,
        }
    }

    /// The schema whose root is a type of this arena.
    pub fn finish(mut self, root: Ty) -> Schema {
        self.types.text = Cow::Owned(self.text.into_boxed_str().into_string());
        self.types.types.shrink_to_fit();
        self.types.fields.shrink_to_fit();
        self.types.by_name.shrink_to_fit();
        Schema::new(Arc::new(self.types), root)
    }
}
