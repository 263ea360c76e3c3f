//! Converts a structural schema for field management: which lists and maps are granular, and which are atomic.

use isopod_api::schema::{self, Builder, NewField, Schema, Ty};

use crate::structural::{Additional, ListType, Structural, Type};

/// Builds the field management schema of an object.
pub(crate) fn schema(structural: &Structural) -> Schema {
    let mut builder = Builder::default();
    let mut fields = fields(structural, structural.preserve_unknown, &mut builder);
    has_meta(&mut fields, &mut builder);
    let root = builder.object(fields, true, structural.preserve_unknown, false);
    builder.finish(root)
}

/// Adds the standard metadata fields, regardless of the schema.
fn has_meta(fields: &mut Vec<NewField<'_>>, builder: &mut Builder) {
    fields.retain(|field| !matches!(field.name, "apiVersion" | "kind" | "metadata"));
    fields.push(plain("metadata", builder.object_meta()));
}

fn plain(name: &str, ty: Ty) -> NewField<'_> {
    let list_type = schema::ListType::Atomic;
    NewField { name, ty, default: String::new(), list_type, list_keys: String::new(), atomic: false }
}

fn field<'s>(name: &'s str, property: &Structural, open: bool, builder: &mut Builder) -> NewField<'s> {
    NewField {
        default: property.default.as_ref().map(|default| default.to_string()).unwrap_or_default(),
        list_type: match property.list_type {
            ListType::Atomic => schema::ListType::Atomic,
            ListType::Set => schema::ListType::Set,
            ListType::Map => schema::ListType::Map,
        },
        list_keys: property.list_keys.join(","),
        atomic: property.atomic_map,
        ..plain(name, ty(property, open, builder))
    }
}

fn fields<'s>(structural: &'s Structural, open: bool, builder: &mut Builder) -> Vec<NewField<'s>> {
    structural.properties.iter().map(|(name, property)| field(name, property, open, builder)).collect()
}

/// `open` is whether an enclosing schema preserves unknown fields. As in upstream, an apply may then have undeclared
/// fields at any depth, which pruning deals with.
fn ty(structural: &Structural, open: bool, builder: &mut Builder) -> Ty {
    let open = open || structural.preserve_unknown;
    match structural.ty {
        Some(Type::Array) => {
            let item = structural.items.as_deref().map_or(Ty::Any, |items| ty(items, open, builder));
            builder.list(item)
        }
        Some(Type::Object) => {
            let is_empty = structural.properties.is_empty();
            let takes_any = match &structural.additional {
                Some(Additional::Schema(value)) if is_empty => {
                    let value = field("", value, open, builder);
                    return builder.map_of(value);
                }
                Some(Additional::Allowed(true)) => true,
                Some(_) => structural.preserve_unknown,
                None => open || is_empty,
            };
            if is_empty && takes_any && (structural.preserve_unknown || !structural.embedded) {
                return builder.unknown();
            }
            let mut fields = fields(structural, open, builder);
            if structural.embedded {
                has_meta(&mut fields, builder);
            }
            builder.object(fields, structural.embedded, takes_any, structural.atomic_map)
        }
        Some(_) => Ty::Any,
        None if structural.preserve_unknown => builder.unknown(),
        None => Ty::Any,
    }
}
