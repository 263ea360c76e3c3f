//! Compares values with `serde_json`'s, and maps with the standard library's.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{Map, Value};
use crate::json;

fn any_json() -> impl Strategy<Value = serde_json::Value> {
    let special = prop::sample::select(vec!['"', '\\', ',', '\n', '\u{8}', '\u{c}', '\u{1f}', '\u{7f}', 'é']);
    let text = prop::collection::vec(prop_oneof![special, any::<char>(), prop::char::range('a', 'c')], 0..20);
    let text = text.prop_map(String::from_iter).boxed();
    let leaf = prop_oneof![
        Just(serde_json::Value::Null),
        any::<bool>().prop_map(Into::into),
        any::<i64>().prop_map(Into::into),
        any::<u64>().prop_map(Into::into),
        prop::num::f64::NORMAL.prop_map(Into::into),
        text.clone().prop_map(Into::into),
    ];
    leaf.prop_recursive(4, 64, 6, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Into::into),
            prop::collection::vec((text.clone(), inner), 0..6).prop_map(serde_json::Value::from_iter),
        ]
    })
}

#[derive(Clone, Debug)]
enum Change {
    Insert(u8, i64),
    Set(u8, i64),
    Remove(u8),
    RetainBelow(i64),
    Copy,
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        40 => (0..150u8, 0..100i64).prop_map(|(key, value)| Change::Insert(key, value)),
        10 => (0..150u8, 0..100i64).prop_map(|(key, value)| Change::Set(key, value)),
        10 => (0..150u8).prop_map(Change::Remove),
        1 => (50..100i64).prop_map(Change::RetainBelow),
        3 => Just(Change::Copy),
    ]
}

fn is_same(map: &Map, model: &BTreeMap<String, Value>) -> bool {
    let ours = map.iter().map(|(key, value)| (key.as_str(), value));
    ours.eq(model.iter().map(|(key, value)| (key.as_str(), value)))
        && map.len() == model.len()
        && model.iter().all(|(key, value)| map.get(key) == Some(value))
}

proptest! {
    #[test]
    fn json_is_read_and_written_as_by_serde_json(theirs in any_json()) {
        let text = theirs.to_string();
        let ours = Value::from_json(text.as_bytes()).unwrap();
        prop_assert_eq!(ours.to_string(), text);
        prop_assert_eq!(format!("{ours:#}"), format!("{theirs:#}"));
        prop_assert_eq!(&<Value as serde::Deserialize>::deserialize(&ours).unwrap(), &ours);
    }

    #[test]
    fn map_behaves_like_btree_map_and_clones_are_independent(changes in prop::collection::vec(any_change(), 0..400)) {
        let (mut map, mut model) = (Map::new(), BTreeMap::new());
        let mut copies = Vec::new();
        for change in changes {
            match change {
                Change::Insert(key, value) => {
                    let before = model.insert(key.to_string(), Value::from(value));
                    prop_assert_eq!(map.insert(key.to_string(), value.into()), before);
                }
                Change::Set(key, value) => {
                    model.insert(key.to_string(), value.into());
                    *map.get_or_insert_with(&key.to_string(), Value::default) = value.into();
                }
                Change::Remove(key) => prop_assert_eq!(map.remove(&key.to_string()), model.remove(&key.to_string())),
                Change::RetainBelow(limit) => {
                    model.retain(|_, value| value.as_i64() < Some(limit));
                    map.retain(|_, value| value.as_i64() < Some(limit));
                }
                Change::Copy => copies.push((map.clone(), model.clone())),
            }
        }
        prop_assert!(is_same(&map, &model));
        prop_assert_eq!(&map, &model.clone().into_iter().collect::<Map>());
        for (copy, then) in copies {
            prop_assert!(is_same(&copy, &then));
            prop_assert_eq!(copy == map, then == model);
        }
    }
}

#[test]
fn value_is_three_machine_words_in_size() {
    assert_eq!(size_of::<Value>(), 3 * size_of::<usize>());
}

#[test]
fn json_macro_accepts_literals_and_expressions() {
    let (name, absent, numbers) = ("n", None::<bool>, vec![1, 2]);
    let value = json!({
        "b": [null, true, -1, numbers.len() + 1, {"c": []}, [{}]],
        name: absent,
        "ip": std::net::Ipv4Addr::LOCALHOST,
        format!("{name}s"): numbers,
        "a": if name.is_empty() { "none" } else { name },
    });
    assert_eq!(
        value.to_string(),
        r#"{"a":"n","b":[null,true,-1,3,{"c":[]},[{}]],"ip":"127.0.0.1","n":null,"ns":[1,2]}"#
    );
}

#[test]
fn values_are_accessed_by_index_and_json_pointer() {
    let mut value = json!({"a/b": [1, {"~": 2}], "": 3});
    for (pointer, found) in [
        ("/a~1b/1/~0", Some(2)),
        ("/a~1b/0", Some(1)),
        ("/", Some(3)),
        ("/a~1b/00", None),
        ("/a~1b/+0", None),
        ("/a~1b/2", None),
        ("a~1b/0", None),
    ] {
        assert_eq!(value.pointer(pointer).and_then(Value::as_i64), found, "{pointer}");
        assert_eq!(value.pointer_mut(pointer).and_then(|value| value.as_i64()), found, "{pointer}");
    }
    let copy = value.clone();
    value["x"]["y"] = 4.into();
    value["a/b"][1]["~"] = 5.into();
    assert_eq!(value, json!({"a/b": [1, {"~": 5}], "": 3, "x": {"y": 4}}));
    assert!(copy["a/b"][1]["~"] == 2 && copy["x"]["y"].is_null() && copy[0].is_null());
}
