//! Converts a structural schema for field management: which lists and maps are granular, and which are atomic.

use isopod_api::schema::{self, Builder, NewField, Schema, Ty};

use crate::structural::{Additional, ListType, Structural, Type};

/// Builds the field management schema of an object.
pub(crate) fn schema(structural: &Structural) -> Schema {
    let mut builder = Builder::default();
    let mut fields = fields(structural, &mut builder);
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

fn field<'s>(name: &'s str, property: &Structural, builder: &mut Builder) -> NewField<'s> {
    NewField {
        default: property.default.as_ref().map(|default| default.to_string()).unwrap_or_default(),
        list_type: match property.list_type {
            ListType::Atomic => schema::ListType::Atomic,
            ListType::Set => schema::ListType::Set,
            ListType::Map => schema::ListType::Map,
        },
        list_keys: property.list_keys.join(","),
        atomic: property.atomic_map,
        ..plain(name, ty(property, builder))
    }
}

fn fields<'s>(structural: &'s Structural, builder: &mut Builder) -> Vec<NewField<'s>> {
    structural.properties.iter().map(|(name, property)| field(name, property, builder)).collect()
}

fn ty(structural: &Structural, builder: &mut Builder) -> Ty {
    match structural.ty {
        Some(Type::Array) => {
            let item = structural.items.as_deref().map_or(Ty::Any, |items| ty(items, builder));
            builder.list(item)
        }
        Some(Type::Object) => match &structural.additional {
            Some(Additional::Schema(value)) if structural.properties.is_empty() => {
                let value = field("", value, builder);
                builder.map_of(value)
            }
            _ if structural.properties.is_empty() && structural.preserve_unknown => builder.unknown(),
            _ => {
                let mut fields = fields(structural, builder);
                if structural.embedded {
                    has_meta(&mut fields, builder);
                }
                builder.object(
                    fields,
                    structural.embedded,
                    structural.preserve_unknown,
                    structural.atomic_map,
                )
            }
        },
        Some(_) => Ty::Any,
        None if structural.preserve_unknown => builder.unknown(),
        None => Ty::Any,
    }
}
