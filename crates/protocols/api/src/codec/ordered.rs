//! Writes JSON as Go's `encoding/json` writes upstream's types, for clients that compare or search the text.
//!
//! The fields of a struct are in the order of their declaration, after `kind` and `apiVersion`. The keys of maps and of
//! custom resources are sorted. HTML's special characters are escaped.

use crate::object::split_api_version;
use crate::schema::{FIELDS_MAX, Ty, TypeId, Types, flag};
use crate::value::{close, escape_html, write_text};
use crate::{Map, Value, facts};

/// An object of any kind as compact JSON.
pub fn to_json(object: &Value) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    write_object(&mut out, object);
    escape_html(out)
}

/// The same for an item of a list, which does not name its kind.
pub fn item_to_json(item: &Value, schema: &crate::schema::Schema) -> Vec<u8> {
    let (mut out, root) = (Vec::with_capacity(512), schema.root());
    write(&mut out, root.types, root.ty, item);
    escape_html(out)
}

fn write_object(out: &mut Vec<u8>, object: &Value) {
    let (group, version) = split_api_version(object["apiVersion"].as_str().unwrap_or_default());
    match facts::builtin().kind(group, version, object["kind"].as_str().unwrap_or_default()) {
        Some(kind) => write(out, kind.schema.root().types, kind.schema.root().ty, object),
        None => object.write(out),
    }
}

fn write(out: &mut Vec<u8>, types: &Types, ty: Ty, value: &Value) {
    match (ty, value) {
        (Ty::Struct(id), Value::Object(map)) if !types.structural => write_struct(out, types, id, map),
        (Ty::List(element), Value::Array(items)) => {
            out.push(b'[');
            for item in items {
                write(out, types, types.element(element), item);
                out.push(b',');
            }
            close(out, b']');
        }
        (Ty::Map(element), Value::Object(map)) => {
            out.push(b'{');
            for (key, entry) in map {
                write_member(out, key, |out| write(out, types, types.element(element), entry));
            }
            close(out, b'}');
        }
        _ => value.write(out),
    }
}

fn write_member(out: &mut Vec<u8>, key: &str, value: impl FnOnce(&mut Vec<u8>)) {
    write_text(out, key);
    out.push(b':');
    value(out);
    out.push(b',');
}

fn write_struct(out: &mut Vec<u8>, types: &Types, id: TypeId, map: &Map) {
    let type_meta: &[&str] = if types.def(id).is_kind { &["kind", "apiVersion"] } else { &[] };
    let mut written = 0;
    out.push(b'{');
    for (key, value) in type_meta.iter().filter_map(|key| Some((key, map.get(key)?))) {
        write_member(out, key, |out| value.write(out));
        written += 1;
    }
    written += write_fields(out, types, id, map);
    if written < map.len() {
        for (key, value) in map {
            if types.position(id, key).is_none() && !type_meta.contains(&key.as_str()) {
                write_member(out, key, |out| value.write(out));
            }
        }
    }
    close(out, b'}');
}

/// Appends the declared fields that `map` has, and returns their number.
fn write_fields(out: &mut Vec<u8>, types: &Types, id: TypeId, map: &Map) -> usize {
    // The table lists fields as they are declared, so the offsets of their names give the order.
    let fields = types.own_fields(id);
    let mut positions: [u8; FIELDS_MAX] = std::array::from_fn(|at| at as u8);
    let positions = &mut positions[..fields.len()];
    positions.sort_unstable_by_key(|at| fields[usize::from(*at)].json.start());
    let mut written = 0;
    for field in positions.iter().map(|at| &fields[usize::from(*at)]) {
        let name = types.str(field.json);
        match (field.ty, map.get(name)) {
            (Ty::Struct(inner), _) if field.flags & flag::INLINE != 0 => {
                written += write_fields(out, types, inner, map);
                continue;
            }
            (_, None) => continue,
            // The server makes the object of a row. Other embedded objects are the client's, and stay sorted.
            (Ty::Raw, Some(value)) if types.str(types.def(id).name) == "TableRow" => {
                write_member(out, name, |out| write_object(out, value));
            }
            (ty, Some(value)) => write_member(out, name, |out| write(out, types, ty, value)),
        }
        written += 1;
    }
    written
}

/// Indents compact JSON by two spaces for each level, beginning at level `depth`.
pub fn indent(json: &[u8], mut depth: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let break_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    let (mut in_text, mut is_escaped) = (false, false);
    let mut bytes = json.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        if !in_text && matches!(byte, b'}' | b']') {
            depth = depth.saturating_sub(1);
            break_line(&mut out, depth);
        }
        out.push(byte);
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_text = !in_text,
            _ if in_text => {}
            b'{' | b'[' => match bytes.next_if(|next| matches!(next, b'}' | b']')) {
                Some(end) => out.push(end),
                None => {
                    depth += 1;
                    break_line(&mut out, depth);
                }
            },
            b',' => break_line(&mut out, depth),
            b':' => out.push(b' '),
            _ => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;
    use crate::status::Status;

    fn text(object: &Value) -> String {
        String::from_utf8(to_json(object)).unwrap()
    }

    #[test]
    fn fields_are_written_in_the_order_of_their_declaration() {
        assert_eq!(
            text(&Status::not_found("apps", "deployments", "<x>").to_value()),
            r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","#.to_owned()
                + r#""message":"deployments.apps \"\u003cx\u003e\" not found","reason":"NotFound","#
                + r#""details":{"name":"\u003cx\u003e","group":"apps","kind":"deployments"},"code":404}"#
        );
        // The protobuf tags of these fields have another order.
        let resource = json!({"kind": "Pod", "name": "pods", "namespaced": true, "singularName": "pod"});
        assert_eq!(
            text(&json!({"kind": "APIResourceList", "resources": [resource]})),
            r#"{"kind":"APIResourceList","resources":[{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod"}]}"#
        );
    }

    #[test]
    fn inlined_and_unknown_fields_are_kept() {
        let volumes = json!([{"a": 1, "emptyDir": {}, "name": "v"}]);
        assert_eq!(
            text(&json!({"apiVersion": "v1", "kind": "Pod", "spec": {"volumes": volumes}})),
            r#"{"kind":"Pod","apiVersion":"v1","spec":{"volumes":[{"name":"v","emptyDir":{},"a":1}]}}"#
        );
    }

    #[test]
    fn custom_resources_are_sorted() {
        let widget = json!({"kind": "Widget", "apiVersion": "example.com/v1", "data": {}});
        assert_eq!(text(&widget), widget.to_string());
    }

    #[test]
    fn indentation_leaves_strings_and_empty_values_alone() {
        let value = json!({"a": [1, {"b": "{\",:[\\"}, []], "c": {}, "d": null});
        assert_eq!(indent(&value.to_json(), 0), serde_json::to_vec_pretty(&value).unwrap());
    }
}
