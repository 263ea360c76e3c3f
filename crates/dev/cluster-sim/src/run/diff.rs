//! The fields that a write has changed, on one line.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::Value;

use crate::script::flow::flow;

/// Longer values are cut. `--dump` prints whole objects.
const VALUE_CHARS_MAX: usize = 200;

/// What the line has already, or every write changes.
const OMITTED: [&str; 6] = [
    "apiVersion",
    "kind",
    "metadata.name",
    "metadata.namespace",
    "metadata.creationTimestamp",
    "metadata.resourceVersion",
];

/// These accompany other changes, and are shown only if there are none.
const TIMES: [&str; 4] = [".lastHeartbeatTime", ".lastProbeTime", ".lastTransitionTime", ".lastUpdateTime"];

/// The changes as `path=new`, `path=old->new` and `-path`. A new object has `Null` as `old`.
pub(super) fn diff(old: &Value, new: &Value) -> String {
    let mut changes = Vec::new();
    compare("", old, new, &mut changes);
    let is_time = |change: &String| {
        let path = change.split('=').next().unwrap_or_default();
        TIMES.iter().any(|name| path.ends_with(name))
    };
    if !changes.iter().all(is_time) {
        changes.retain(|change| !is_time(change));
    }
    changes.join(" ")
}

fn compare(path: &str, old: &Value, new: &Value, changes: &mut Vec<String>) {
    if old == new || OMITTED.contains(&path) {
        return;
    }
    if new.is_object() && (old.is_object() || !path.contains('.')) {
        let objects = [old, new].into_iter().filter_map(Value::as_object);
        let names: BTreeSet<&str> = objects.flat_map(|fields| fields.keys()).map(|name| &**name).collect();
        let dot = if path.is_empty() { "" } else { "." };
        for name in names {
            compare(&format!("{path}{dot}{name}"), &old[name], &new[name], changes);
        }
    } else if let Some((old, new)) = named_items(old).zip(named_items(new)) {
        if old == new {
            changes.push(format!("{path}=reordered"));
        }
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let [old, new] = [&old, &new].map(|items| items.get(name).copied().unwrap_or_default());
            compare(&format!("{path}[{name}]"), old, new, changes);
        }
    } else {
        changes.push(match (old, new) {
            (_, Value::Null) => format!("-{path}"),
            (Value::Null, _) => format!("{path}={}", short(new)),
            _ => format!("{path}={}->{}", short(old), short(new)),
        });
    }
}

/// The items of a list such as `conditions` or `containers`, if each has its own name.
fn named_items(list: &Value) -> Option<BTreeMap<&str, &Value>> {
    let items = list.as_array()?;
    let named = items.iter().map(|item| Some((item["name"].as_str().or(item["type"].as_str())?, item)));
    named.collect::<Option<BTreeMap<_, _>>>().filter(|named| named.len() == items.len())
}

fn short(value: &Value) -> String {
    let text = flow(value);
    if text.len() > VALUE_CHARS_MAX { format!("{text:.VALUE_CHARS_MAX$}...") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff_of(old: &str, new: &str) -> String {
        let [old, new] = [old, new].map(|text| isopod_api::yaml::read(text.as_bytes()).unwrap().value);
        diff(&old, &new)
    }

    #[test]
    fn only_changed_fields_are_shown() {
        let old = "{kind: Pod, spec: {a: 1, b: 1}, status: {c: [{type: Ready, is: bad, lastProbeTime: 1}]}}";
        let new =
            "{kind: Pod, spec: {b: 1, d: [2]}, status: {c: [{type: Ready, is: good, lastProbeTime: 2}]}}";
        assert_eq!(diff_of(old, new), "-spec.a spec.d=[2] status.c[Ready].is=bad->good");
        assert_eq!(diff_of(old, &old.replace("Time: 1", "Time: 2")), "status.c[Ready].lastProbeTime=1->2");
        assert_eq!(diff_of("null", "{kind: Pod, spec: {a: {b: 1}}}"), "spec.a={b: 1}");
    }
}
