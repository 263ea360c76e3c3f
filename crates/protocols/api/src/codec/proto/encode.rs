//! Encodes values as protobuf messages.

use super::wire;
use crate::codec::json::schema_props;
use crate::codec::scalar;
use crate::schema::{FieldDef, Node, Ty, TypeId, Types, flag};
use crate::{Map, Value};

/// Writes the fields of a value of a struct type.
pub(super) fn message(node: Node<'_>, value: &Value, out: &mut Vec<u8>) {
    if let (Ty::Struct(id), Some(map)) = (node.ty, value.as_object()) {
        fields(node.types, id, map, out);
    }
}

/// A field count that nearly all messages stay within.
const FIELDS_FEW: usize = 16;

fn fields(types: &Types, id: TypeId, map: &Map, out: &mut Vec<u8>) {
    let own = types.own_fields(id);
    let (mut few, mut many) = ([None; FIELDS_FEW], Vec::new());
    let values = few.get_mut(..own.len()).unwrap_or_else(|| {
        many.resize(own.len(), None);
        &mut many
    });
    for (number, value) in types.present(id, map.iter()) {
        // The others belong to an inlined struct, and are encoded with it.
        if let Some(place) = types.own_position(id, number) {
            values[place] = Some(value);
        }
    }
    for (def, value) in own.iter().zip(values).filter(|(def, _)| def.tag != 0) {
        match (def.flags & flag::INLINE != 0, def.ty) {
            (true, Ty::Struct(inner)) => wire::message(out, def.tag, |out| fields(types, inner, map, out)),
            _ => field(types, def, *value, out),
        }
    }
}

static NOTHING: Value = Value::Null;

fn field(types: &Types, def: &FieldDef, value: Option<&Value>, out: &mut Vec<u8>) {
    let value = value.unwrap_or(&NOTHING);
    match def.ty {
        Ty::List(element) => {
            for item in value.as_array().into_iter().flatten() {
                single(types, types.element(element), def.tag, item, out);
            }
        }
        Ty::Map(element) => {
            let element = types.element(element);
            for (key, value) in value.as_object().into_iter().flatten() {
                wire::message(out, def.tag, |out| {
                    wire::string(out, 1, key);
                    single(types, element, 2, value, out);
                });
            }
        }
        // Bytes and wrapped lists are references in Go: absent is not empty.
        Ty::Bytes | Ty::Wrapped if value.is_null() => {}
        _ if value.is_null() && def.flags & flag::POINTER != 0 => {}
        ty => single(types, ty, def.tag, value, out),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Encodes one value, or the zero value if it does not match its type.
fn single(types: &Types, ty: Ty, tag: u16, value: &Value, out: &mut Vec<u8>) {
    match ty {
        Ty::Bool => wire::number(out, tag, value.as_bool().unwrap_or_default().into()),
        Ty::Int32 | Ty::Int64 => wire::number(out, tag, value.as_i64().unwrap_or_default()),
        Ty::Double => wire::double(out, tag, value.as_f64().unwrap_or_default()),
        Ty::String => wire::string(out, tag, text(value)),
        Ty::Bytes => wire::bytes(out, tag, &scalar::from_base64(text(value))),
        Ty::Quantity => {
            let text = if value.is_null() { "0" } else { text(value) };
            wire::message(out, tag, |out| wire::string(out, 1, text));
        }
        Ty::IntOrString => wire::message(out, tag, |out| {
            wire::number(out, 1, value.is_string().into());
            wire::number(out, 2, value.as_i64().unwrap_or_default());
            wire::string(out, 3, text(value));
        }),
        Ty::Time | Ty::MicroTime => wire::message(out, tag, |out| {
            if let Some((seconds, nanos)) = scalar::time_parts(text(value)) {
                wire::number(out, 1, seconds);
                wire::number(out, 2, nanos.into());
            }
        }),
        Ty::Raw if !value.is_null() => {
            wire::message(out, tag, |out| wire::message(out, 1, |out| out.extend(value.to_go_json())));
        }
        Ty::FieldsV1 | Ty::Raw | Ty::Json => wire::message(out, tag, |out| {
            if !value.is_null() {
                wire::message(out, 1, |out| value.write(out));
            }
        }),
        Ty::Struct(id) => wire::message(out, tag, |out| match value.as_object() {
            Some(map) => fields(types, id, map, out),
            None => fields(types, id, &Map::new(), out),
        }),
        Ty::Wrapped => wire::message(out, tag, |out| {
            for item in value.as_array().into_iter().flatten() {
                wire::string(out, 1, text(item));
            }
        }),
        Ty::SchemaOrArray => wire::message(out, tag, |out| schema_or_list(types, value, true, out)),
        Ty::SchemaOrStrings => wire::message(out, tag, |out| schema_or_list(types, value, false, out)),
        Ty::SchemaOrBool => wire::message(out, tag, |out| {
            // A schema implies `allows: true`.
            wire::number(out, 1, (value.is_object() || *value == Value::Bool(true)).into());
            if value.is_object() {
                single(types, schema_props(types), 2, value, out);
            }
        }),
        Ty::Any | Ty::List(_) | Ty::Map(_) => {}
    }
}

fn schema_or_list(types: &Types, value: &Value, of_schemas: bool, out: &mut Vec<u8>) {
    if value.is_object() {
        single(types, schema_props(types), 1, value, out);
    }
    for item in value.as_array().into_iter().flatten() {
        single(types, if of_schemas { schema_props(types) } else { Ty::String }, 2, item, out);
    }
}
