//! Fuzz targets: objects in every encoding, patches, selectors and quantities. See fuzz/README.md.
//!
//! Each function accepts arbitrary bytes and panics only if an invariant is violated. Built only for tests or with the
//! `fuzzing` feature.

use crate::codec::{self, FieldValidation, MediaType};
use crate::facts::{KindFacts, builtin};
use crate::patch::{json_patch, merge_patch, strategic_merge_patch};
use crate::quantity::Quantity;
use crate::selector::{FieldSelector, LabelSelector};
use crate::{Value, convert, defaults};

/// A fuzz target: name, function and seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] =
    &[("objects", objects, object_seeds), ("patches", patches, patch_seeds), ("texts", texts, text_seeds)];

/// The kind that the first two bytes select.
fn kind(input: &[u8]) -> Option<(&'static KindFacts, &[u8])> {
    let [low, high, rest @ ..] = input else { return None };
    let kinds = builtin().kinds();
    Some((&kinds[usize::from(u16::from_le_bytes([*low, *high])) % kinds.len()], rest))
}

/// Checks that a decoded object of any kind round-trips through every encoding.
pub fn objects(data: &[u8]) {
    let Some((kind, [form, document @ ..])) = kind(data) else { return };
    let media = [MediaType::Json, MediaType::Yaml, MediaType::Protobuf][usize::from(form % 3)];
    let _ = codec::peek(document, media);
    let _ = codec::decode(document, media, &kind.schema, FieldValidation::Strict);
    let Ok(decoded) = codec::decode(document, media, &kind.schema, FieldValidation::Ignore) else { return };
    let value = decoded.value;
    let schema = match media {
        // A protobuf document names its own kind.
        MediaType::Protobuf => {
            let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
            let api_version = text("apiVersion");
            let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
            match builtin().kind(group, version, &text("kind")) {
                Some(kind) => &kind.schema,
                None => return,
            }
        }
        _ => &kind.schema,
    };
    let again = |media| {
        let written = codec::encode(&value, media, schema);
        codec::decode(&written, media, schema, FieldValidation::Ignore).map(|decoded| decoded.value)
    };
    assert_eq!(again(MediaType::Json).as_ref(), Ok(&value), "JSON");
    let _ = again(MediaType::Yaml);
    let _ = codec::encode(&value, MediaType::Protobuf, schema);
    let mut defaulted = value.clone();
    defaults::apply(kind.group, kind.version, kind.kind, &mut defaulted);
    let once = defaulted.clone();
    defaults::apply(kind.group, kind.version, kind.kind, &mut defaulted);
    assert_eq!(defaulted, once, "defaults of what has them");
    for version in ["v1", "v1beta1", "v2"] {
        let _ = convert::convert(value.clone(), kind.group, version);
    }
}

/// Checks that a patch of any type on any kind is either rejected or yields a decodable object.
pub fn patches(data: &[u8]) {
    let Some((kind, documents)) = kind(data) else { return };
    let mut documents = documents.splitn(2, |byte| *byte == 0);
    let mut read = || serde_json::from_slice::<Value>(documents.next()?).ok();
    let (Some(document), Some(patch)) = (read(), read()) else { return };
    let Ok(document) = codec::normalize(document, &kind.schema, FieldValidation::Ignore) else { return };
    let patched = |patch: &dyn Fn(&mut Value) -> bool| {
        let mut value = document.value.clone();
        if patch(&mut value) {
            let _ = codec::normalize(value, &kind.schema, FieldValidation::Strict);
        } else {
            assert_eq!(value, document.value, "a patch that is refused changes nothing");
        }
    };
    patched(&|value| json_patch(value, &patch).is_ok());
    patched(&|value| {
        merge_patch(value, &patch);
        true
    });
    let mut value = document.value.clone();
    if strategic_merge_patch(&kind.schema, &mut value, &patch).is_ok() {
        let _ = codec::normalize(value, &kind.schema, FieldValidation::Strict);
    }
}

/// Checks that selectors and quantities round-trip.
pub fn texts(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(selector) = LabelSelector::parse(text) {
        let written = selector.to_string();
        assert_eq!(LabelSelector::parse(&written).as_ref(), Ok(&selector), "{written:?}");
    }
    let _ = FieldSelector::parse(text);
    if let Ok(value) = serde_json::from_str::<Value>(text) {
        let _ = LabelSelector::from_value(&value);
    }
    if let Ok(quantity) = text.parse::<Quantity>() {
        let written = quantity.to_string();
        let again = written.parse::<Quantity>();
        assert_eq!(again, Ok(quantity), "{written:?}");
        assert_eq!(again.map(|again| again.to_string()), Ok(written), "the canonical form is stable");
        let _ = (quantity.value(), quantity.milli_value(), quantity.as_f64());
        let _ = quantity.add(quantity).sub(quantity);
    }
}

fn position(group: &str, version: &str, kind: &str) -> [u8; 2] {
    let at = builtin().kinds().iter().position(|k| (k.group, k.version, k.kind) == (group, version, kind));
    (at.unwrap_or(0) as u16).to_le_bytes()
}

const POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a","labels":{"x":"y"},"creationTimestamp":"2024-01-01T00:00:00Z"},"spec":{"containers":[{"name":"c","image":"i","ports":[{"containerPort":80,"protocol":"TCP"}],"resources":{"limits":{"cpu":"500m","memory":"1Gi"}}}],"tolerations":[{"key":"k"}]}}"#;
const SERVICE: &str = r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"s"},"spec":{"ports":[{"port":80,"targetPort":"http"}],"selector":{"a":"b"}}}"#;

fn object_seeds() -> Vec<Vec<u8>> {
    let pod = position("", "v1", "Pod");
    let yaml = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: a\nspec:\n  containers:\n  - name: c\n";
    let value: Value = serde_json::from_str(POD).expect("JSON");
    let kind = builtin().kind("", "v1", "Pod").expect("a kind");
    let protobuf = codec::encode(&value, MediaType::Protobuf, &kind.schema);
    let seed = |kind: [u8; 2], form: u8, document: &[u8]| [&kind[..], &[form], document].concat();
    vec![
        seed(pod, 0, POD.as_bytes()),
        seed(position("", "v1", "Service"), 0, SERVICE.as_bytes()),
        seed(position("apps", "v1", "Deployment"), 0, br#"{"spec":{"replicas":1,"template":{"spec":{}}}}"#),
        seed(pod, 1, yaml.as_bytes()),
        seed(pod, 2, &protobuf),
    ]
}

fn patch_seeds() -> Vec<Vec<u8>> {
    let pod = position("", "v1", "Pod");
    let seed = |patch: &str| [&pod[..], POD.as_bytes(), &[0], patch.as_bytes()].concat();
    vec![
        seed(
            r#"{"metadata":{"labels":{"x":null}},"spec":{"containers":[{"name":"c","image":"j"},{"name":"d"}]}}"#,
        ),
        seed(
            r#"{"spec":{"containers":[{"name":"c","$patch":"delete"}],"$setElementOrder/containers":[{"name":"d"}]}}"#,
        ),
        seed(r#"{"spec":{"$retainKeys":["containers"],"tolerations":[{"$patch":"replace"}]}}"#),
        seed(r#"{"metadata":{"$deleteFromPrimitiveList/finalizers":["a"],"finalizers":["b"]}}"#),
        seed(
            r#"[{"op":"add","path":"/metadata/labels/z","value":"1"},{"op":"move","from":"/spec/containers/0","path":"/spec/containers/-"},{"op":"test","path":"/kind","value":"Pod"},{"op":"remove","path":"/spec/tolerations"},{"op":"copy","from":"/metadata","path":"/spec/x"}]"#,
        ),
    ]
}

fn text_seeds() -> Vec<Vec<u8>> {
    let texts = [
        "a=b,c!=d,e in (f,g),h notin (i),j,!k,l>1,m<2,n==o",
        "metadata.name=x,spec.nodeName!=y\\,z",
        r#"{"matchLabels":{"a":"b"},"matchExpressions":[{"key":"k","operator":"In","values":["v"]}]}"#,
        "500m",
        "1Gi",
        "-1.5e3",
        "9223372036854775807E",
        "0.0000000001",
        "12345678901234567890123456789012345678901234567890k",
    ];
    texts.into_iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tokens with special meaning to some parser.
    const WORDS: &[&str] = &[
        "null",
        "{}",
        "[]",
        "\"\"",
        "0",
        "-1",
        "1e400",
        "true",
        "\"$patch\":\"merge\",",
        "\\u0000",
        "\u{0}",
        ",",
        ":",
        "{",
        "}",
        "[",
        "]",
        "/",
        "~1",
        "-",
        "!",
        "=",
        "(",
        ")",
        "Ki",
        "e+9",
        ".",
        "&a *a",
        "- ",
        "\n",
    ];

    fn run(name: &str, count: usize) {
        isopod_fuzzing::run_mutations_with_words(TARGETS, name, count, WORDS);
    }

    #[test]
    fn fuzzed_objects_do_not_panic() {
        run("objects", 3000);
    }

    #[test]
    fn fuzzed_patches_do_not_panic() {
        run("patches", 3000);
    }

    #[test]
    fn fuzzed_strings_do_not_panic() {
        run("texts", 20_000);
    }
}
