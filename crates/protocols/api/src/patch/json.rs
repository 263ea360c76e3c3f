//! JSON patch (RFC 6902) as `gopkg.in/evanphx/json-patch.v4` applies it, which is the library that upstream uses.
//!
//! Clients and webhooks rely on where that library departs from the RFC:
//!
//! - The patch `null` has no operations.
//! - A negative index counts from the end of an array, and an index may have a sign or leading zeros.
//! - A missing `value` is `null`, and so is a missing object member that is replaced, copied or tested.
//! - Whatever precedes the first `/` of a path is ignored.
//! - Only `replace` and `test` take the empty path.
//!
//! One difference is deliberate: `test` compares strings by value, where the library compares their JSON escapes.

use super::PatchError;
use crate::{Map, Value};

/// Approximate limit on the bytes that the `copy` operations of one patch may add: the request size limit. Repeated
/// copies would otherwise grow exponentially.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// Maximum nesting depth that a patch may produce, the same as the parser's.
const NESTING_MAX: usize = 128;

/// The operations of a patch, without validating them.
///
/// # Errors
/// [`PatchError::Malformed`] unless the patch is `null` or an array of objects and nulls.
pub fn json_patch_operations(patch: &Value) -> Result<&[Value], PatchError> {
    match patch {
        Value::Null => Ok(&[]),
        Value::Array(all) if all.iter().all(|one| one.is_object() || one.is_null()) => Ok(all),
        _ => Err(PatchError::Malformed("json patch is not a list of operations".to_owned())),
    }
}

/// Applies the operations of `patch` in order; `document` is changed only when all of them succeed.
pub fn json_patch(document: &mut Value, patch: &Value) -> Result<(), PatchError> {
    let mut work = document.clone();
    let mut copied = 0;
    for operation in json_patch_operations(patch)? {
        apply(&mut work, operation, &mut copied)?;
    }
    *document = work;
    Ok(())
}

fn apply(document: &mut Value, operation: &Value, copied_bytes: &mut usize) -> Result<(), PatchError> {
    let op = operation["op"].as_str().unwrap_or("unknown");
    let pointer = |key: &str| {
        operation[key].as_str().ok_or_else(|| unprocessable(format!("{op} operation failed to decode {key}")))
    };
    let value = &operation["value"];
    match op {
        "add" => add(document, op, pointer("path")?, value.clone()),
        "remove" => remove(document, op, pointer("path")?).map(drop),
        "replace" => replace(document, pointer("path")?, value.clone()),
        "move" => {
            let moved = remove(document, op, pointer("from")?)?;
            add(document, op, pointer("path")?, moved)
        }
        "copy" => {
            let copy = get(document, op, pointer("from")?)?;
            *copied_bytes += measure(&copy).0;
            if *copied_bytes > COPIED_BYTES_MAX {
                return Err(unprocessable(format!(
                    "Unable to complete the copy, the accumulated size increase of copy is {copied_bytes}, exceeding \
                     the limit {COPIED_BYTES_MAX}"
                )));
            }
            add(document, op, pointer("path")?, copy)
        }
        "test" => {
            let path = pointer("path")?;
            let equal =
                if path.is_empty() { *document == *value } else { get(document, op, path)? == *value };
            if equal { Ok(()) } else { Err(PatchError::TestFailed(path.to_owned())) }
        }
        other => Err(unprocessable(format!("Unexpected kind: {other}"))),
    }
}

fn unprocessable(text: String) -> PatchError {
    PatchError::Unprocessable(format!(
        "the server rejected our request due to an error in our request: {text}"
    ))
}

fn missing(op: &str, path: &str) -> PatchError {
    unprocessable(format!("{op} operation does not apply: doc is missing path: {path}"))
}

/// What the last token of a path selects from.
enum Parent<'a> {
    Object(&'a mut Map),
    Array(&'a mut Vec<Value>),
}

/// The parent of what a path points at, and the path's last token.
fn locate<'a>(document: &'a mut Value, path: &str) -> Option<(Parent<'a>, String)> {
    let mut tokens = path.split('/').skip(1).map(|token| token.replace("~1", "/").replace("~0", "~"));
    let (mut parent, mut last) = (document, tokens.next()?);
    for next in tokens {
        parent = match parent {
            Value::Object(map) => map.get_mut(&last)?,
            Value::Array(list) => index(&last, list.len()).map(|at| &mut list[at])?,
            _ => return None,
        };
        last = next;
    }
    match parent {
        Value::Object(map) => Some((Parent::Object(map), last)),
        Value::Array(list) => Some((Parent::Array(list), last)),
        _ => None,
    }
}

/// The position that a token selects among `len`; -1 is the last.
fn index(token: &str, len: usize) -> Option<usize> {
    let index: isize = token.parse().ok()?;
    let at = if index < 0 { len.checked_add_signed(index)? } else { index.unsigned_abs() };
    (at < len).then_some(at)
}

/// Size in bytes, roughly, and depth of a value.
fn measure(value: &Value) -> (usize, usize) {
    let below = |(size, depth): (usize, usize), extra: usize, value: &Value| {
        let (more, deeper) = measure(value);
        (size + extra + more, depth.max(deeper + 1))
    };
    match value {
        Value::Object(map) => map.iter().fold((2, 1), |sum, (key, value)| below(sum, key.len() + 4, value)),
        Value::Array(items) => items.iter().fold((2, 1), |sum, item| below(sum, 1, item)),
        Value::String(text) => (text.len() + 2, 0),
        _ => (4, 0),
    }
}

fn bound_nesting(path: &str, value: &Value) -> Result<(), PatchError> {
    if path.matches('/').count() + measure(value).1 > NESTING_MAX {
        let why = format!("json patch makes a document nested deeper than {NESTING_MAX}");
        return Err(PatchError::Malformed(why));
    }
    Ok(())
}

fn get(document: &mut Value, op: &str, path: &str) -> Result<Value, PatchError> {
    let found = locate(document, path).and_then(|(parent, token)| match parent {
        Parent::Object(map) => Some(map.get(&token).cloned().unwrap_or_default()),
        Parent::Array(list) => index(&token, list.len()).map(|at| list[at].clone()),
    });
    found.ok_or_else(|| missing(op, path))
}

fn add(document: &mut Value, op: &str, path: &str, value: Value) -> Result<(), PatchError> {
    bound_nesting(path, &value)?;
    match locate(document, path).ok_or_else(|| missing(op, path))? {
        (Parent::Object(map), token) => drop(map.insert(token, value)),
        (Parent::Array(list), token) if token == "-" => list.push(value),
        (Parent::Array(list), token) => {
            let at = index(&token, list.len() + 1).ok_or_else(|| missing(op, path))?;
            list.insert(at, value);
        }
    }
    Ok(())
}

fn replace(document: &mut Value, path: &str, value: Value) -> Result<(), PatchError> {
    bound_nesting(path, &value)?;
    if path.is_empty() {
        if !value.is_object() && !value.is_array() {
            return Err(unprocessable("replace operation value must be object or array".to_owned()));
        }
        *document = value;
        return Ok(());
    }
    match locate(document, path).ok_or_else(|| missing("replace", path))? {
        (Parent::Object(map), token) => drop(map.insert(token, value)),
        (Parent::Array(list), token) => {
            let at = index(&token, list.len()).ok_or_else(|| missing("replace", path))?;
            list[at] = value;
        }
    }
    Ok(())
}

fn remove(document: &mut Value, op: &str, path: &str) -> Result<Value, PatchError> {
    let removed = locate(document, path).and_then(|(parent, token)| match parent {
        Parent::Object(map) => map.remove(&token),
        Parent::Array(list) => index(&token, list.len()).map(|at| list.remove(at)),
    });
    removed.ok_or_else(|| missing(op, path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn json_patch_operations_apply_or_leave_the_document_unchanged() {
        let table = [
            (
                json!({"a": 1}),
                json!([{"op": "add", "path": "/b", "value": 2}]),
                Some(json!({"a": 1, "b": 2})),
            ),
            (json!([1, 3]), json!([{"op": "add", "path": "/1", "value": 2}]), Some(json!([1, 2, 3]))),
            (json!([1]), json!([{"op": "add", "path": "/-", "value": 2}]), Some(json!([1, 2]))),
            (json!([1]), json!([{"op": "add", "path": "/3", "value": 2}]), None),
            (json!({"a/b": 1}), json!([{"op": "remove", "path": "/a~1b"}]), Some(json!({}))),
            (json!({}), json!([{"op": "remove", "path": "/x"}]), None),
            (
                json!({"a": 1}),
                json!([{"op": "replace", "path": "/a", "value": null}]),
                Some(json!({"a": null})),
            ),
            (
                json!({"a": {}}),
                json!([{"op": "replace", "path": "/a/b~1c", "value": 1}]),
                Some(json!({"a": {"b/c": 1}})),
            ),
            (json!({}), json!([{"op": "replace", "path": "/a/b", "value": 1}]), None),
            (json!({"a": []}), json!([{"op": "replace", "path": "/a/-", "value": 1}]), None),
            (json!({"a": 1}), json!([{"op": "move", "from": "/a", "path": "/b"}]), Some(json!({"b": 1}))),
            (json!({"a": {}}), json!([{"op": "move", "from": "/a", "path": "/a/b"}]), None),
            (
                json!({"a": 1}),
                json!([{"op": "copy", "from": "/a", "path": "/b"}]),
                Some(json!({"a": 1, "b": 1})),
            ),
            (json!({"a": 1}), json!([{"op": "test", "path": "/a", "value": 2}]), None),
            (json!({"a": 1}), json!([{"op": "test", "path": "/a", "value": 1}]), Some(json!({"a": 1}))),
            (json!({"a": 1}), json!({"op": "test"}), None),
        ];
        for (document, patch, want) in table {
            let mut changed = document.clone();
            let result = json_patch(&mut changed, &patch);
            assert_eq!(result.is_ok(), want.is_some(), "{patch}: {result:?}");
            assert_eq!(changed, want.unwrap_or(document), "{patch}");
        }
    }

    #[test]
    fn json_patch_keeps_its_deviations_from_rfc_6902() {
        let patched = |operation: &str| {
            let mut document = json!({"a": [1, {"b": 2}]});
            let patch = Value::from_json(format!("[{operation}]").as_bytes()).unwrap();
            match json_patch(&mut document, &patch) {
                Ok(()) => document.to_string(),
                Err(PatchError::Malformed(_)) => "malformed".to_owned(),
                Err(PatchError::Unprocessable(_)) => "unprocessable".to_owned(),
                Err(PatchError::TestFailed(_)) => "test failed".to_owned(),
            }
        };
        let unchanged = r#"{"a":[1,{"b":2}]}"#;
        for (operation, want) in [
            (r#"{"op":"remove","path":"/a/-1"}"#, r#"{"a":[1]}"#),
            (r#"{"op":"remove","path":"/a/-3"}"#, "unprocessable"),
            (r#"{"op":"remove","path":"/a/-"}"#, "unprocessable"),
            (r#"{"op":"remove","path":"/a/+01"}"#, r#"{"a":[1]}"#),
            (r#"{"op":"remove","path":"/a/-1/b"}"#, r#"{"a":[1,{}]}"#),
            (r#"{"op":"remove","path":"ignored/a"}"#, "{}"),
            (r#"{"op":"remove","path":"a"}"#, "unprocessable"),
            (r#"{"op":"add","path":"/a/-1","value":0}"#, r#"{"a":[1,{"b":2},0]}"#),
            (r#"{"op":"add","path":"/a/-3","value":0}"#, r#"{"a":[0,1,{"b":2}]}"#),
            (r#"{"op":"add","path":"/a/-4","value":0}"#, "unprocessable"),
            (r#"{"op":"add","path":"/a"}"#, r#"{"a":null}"#),
            (r#"{"op":"add","path":"","value":{}}"#, "unprocessable"),
            (r#"{"op":"replace","path":"/a/-1"}"#, r#"{"a":[1,null]}"#),
            (r#"{"op":"replace","path":"","value":{}}"#, "{}"),
            (r#"{"op":"replace","path":"","value":1}"#, "unprocessable"),
            (r#"{"op":"copy","from":"/x","path":"/a"}"#, r#"{"a":null}"#),
            (r#"{"op":"copy","from":"","path":"/a"}"#, "unprocessable"),
            (r#"{"op":"move","from":"/x","path":"/a"}"#, "unprocessable"),
            (r#"{"op":"move","from":"/a/0","path":"/a/0/b"}"#, r#"{"a":[{"b":1}]}"#),
            (r#"{"op":"test","path":"/x"}"#, unchanged),
            (r#"{"op":"test","path":"/a"}"#, "test failed"),
            (r#"{"op":"test","path":"/x/y"}"#, "unprocessable"),
            (r#"{"op":"test","path":"/a/2"}"#, "unprocessable"),
            (r#"{"op":"test","path":"","value":{"a":[1,{"b":2}]}}"#, unchanged),
            (r#"{"op":"add"}"#, "unprocessable"),
            ("null", "unprocessable"),
            ("1", "malformed"),
        ] {
            assert_eq!(patched(operation), want, "{operation}");
        }
        assert_eq!(json_patch(&mut json!({}), &Value::Null), Ok(()));
    }

    #[test]
    fn copy_operations_are_limited_in_depth_and_size() {
        let apply = |operation: Value, times: usize| {
            let mut document = json!({"a": {}});
            json_patch(&mut document, &Value::Array(vec![operation; times])).unwrap_err().to_string()
        };
        let deeper = apply(json!({"op": "copy", "from": "/a", "path": "/a/b"}), 200);
        assert_eq!(deeper, "json patch makes a document nested deeper than 128");
        let mut wide = vec![json!({"op": "add", "path": "/a", "value": ["x".repeat(100)]})];
        wide.extend(vec![json!({"op": "copy", "from": "/a", "path": "/a/-"}); 6]);
        let mut document = json!({});
        json_patch(&mut document, &Value::Array(wide.clone())).unwrap();
        wide.extend(vec![json!({"op": "copy", "from": "/a", "path": "/a/-"}); 30]);
        assert!(
            json_patch(&mut document, &Value::Array(wide))
                .unwrap_err()
                .to_string()
                .contains("accumulated size")
        );
    }
}
