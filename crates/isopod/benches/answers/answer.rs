//! Normalizes API server responses by removing server-specific values, and diffs two responses.

use isopod_api::Value;
use isopod_api::object::child_mut;
use std::collections::{BTreeMap, BTreeSet};

/// Metadata that each server generates.
const OWN: [&str; 4] = ["uid", "creationTimestamp", "resourceVersion", "generation"];
/// Prefixes of allocated cluster IPs and NodePorts.
const SERVICES: &str = "10.43.";
const NODE_PORTS: std::ops::Range<i64> = 30_000..32_768;

/// A response, normalized for comparison.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiResponse {
    pub(crate) code: u16,
    pub(crate) body: Value,
}

impl ApiResponse {
    /// `sent` distinguishes requested values from those that the server allocated.
    pub(crate) fn new(code: u16, body: &[u8], sent: &Value) -> Self {
        let mut body: Value =
            serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into());
        let uid = body["metadata"]["uid"].as_str().unwrap_or("no uid").to_owned();
        scrub(&mut body, &sent.to_string(), &uid);
        if body["metadata"].is_object() {
            let metadata = child_mut(&mut body, "metadata");
            OWN.iter().for_each(|key| _ = metadata.remove(key));
            if let Some(managed) = metadata.remove("managedFields") {
                metadata.insert("managedFields".to_owned(), by_manager(&managed));
            }
        }
        Self { code, body }
    }

    /// The response in one line.
    pub(crate) fn summary(&self) -> String {
        if self.code < 300 {
            return self.code.to_string();
        }
        let text =
            |key: &str| self.body[key].as_str().unwrap_or_default().chars().take(400).collect::<String>();
        format!("{} {}: {}", self.code, text("reason"), text("message"))
    }

    /// The differences between two responses, in a few words each.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        if self == other {
            return Vec::new();
        }
        let text = |answer: &Self, key: &str| answer.body[key].as_str().unwrap_or_default().to_owned();
        if self.code != other.code || text(self, "reason") != text(other, "reason") {
            return vec![format!("{} / {}", self.summary(), other.summary())];
        }
        if self.code < 300 {
            let mut out = Vec::new();
            differing(&self.body, &other.body, "", &mut out);
            return out;
        }
        let causes = |answer: &Self| -> BTreeSet<String> {
            let causes = answer.body["details"]["causes"].as_array().into_iter().flatten();
            let text = |cause: &Value, key: &str| plain(cause[key].as_str().unwrap_or_default());
            causes.map(|cause| format!("{}: {}", text(cause, "field"), text(cause, "message"))).collect()
        };
        let (ours, theirs) = (causes(self), causes(other));
        if ours.is_empty() && theirs.is_empty() {
            let [ours, theirs] = [self, other].map(|answer| plain(&text(answer, "message")));
            return if ours == theirs { Vec::new() } else { vec![format!("{ours} / {theirs}")] };
        }
        let only = |name: &str, these: &BTreeSet<String>, those: &BTreeSet<String>| -> Vec<String> {
            these.difference(those).map(|cause| format!("only {name}: {cause}")).collect()
        };
        [only("isopod", &ours, &theirs), only("upstream", &theirs, &ours)].concat()
    }
}

/// A message without Go-specific parts: type names and dumps of structs.
fn plain(text: &str) -> String {
    let text = text.split_once(" of type ").map_or(text, |(text, _)| text);
    let text = text.split_once("\n@@").map_or(text, |(text, _)| text);
    match (text.find(['{', '[']), text.rfind(['}', ']'])) {
        (Some(begin), Some(end)) if begin < end && text[..begin].ends_with("value: ") => {
            format!("{}…{}", &text[..begin], &text[end + 1..])
        }
        _ => text.to_owned(),
    }
}

/// The `managedFields` entries by manager.
fn by_manager(managed: &Value) -> Value {
    let mut out = BTreeMap::new();
    for record in managed.as_array().into_iter().flatten() {
        let text = |key: &str| record[key].as_str().unwrap_or_default();
        let name = [text("manager"), text("operation"), text("apiVersion"), text("subresource")].join(" ");
        out.insert(name, record["fieldsV1"].clone());
    }
    isopod_api::json!(out)
}

/// Masks values that the server allocated.
fn scrub(value: &mut Value, sent: &str, uid: &str) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let port =
                    value.as_i64().filter(|port| key.ends_with("odePort") && NODE_PORTS.contains(port));
                if port.is_some_and(|port| !sent.contains(&port.to_string())) {
                    *value = "a port".into();
                }
                scrub(value, sent, uid);
            }
        }
        Value::Array(list) => list.iter_mut().for_each(|value| scrub(value, sent, uid)),
        Value::String(text) if text.starts_with(SERVICES) && !sent.contains(text.as_str()) => {
            *text = "an address".into();
        }
        Value::String(text) if text.parse::<jiff::Timestamp>().is_ok() && !sent.contains(text.as_str()) => {
            *text = "a time".into();
        }
        Value::String(text) => *text = text.replace(uid, "its uid"),
        _ => {}
    }
}

fn differing(ours: &Value, theirs: &Value, at: &str, out: &mut Vec<String>) {
    match (ours, theirs) {
        _ if ours == theirs => {}
        (Value::Object(one), Value::Object(other)) => {
            for key in one.keys().chain(other.keys().filter(|key| !one.contains_key(key))) {
                differing(&ours[key.as_str()], &theirs[key.as_str()], &format!("{at}/{key}"), out);
            }
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            for (index, (ours, theirs)) in one.iter().zip(other).enumerate() {
                differing(ours, theirs, &format!("{at}/{index}"), out);
            }
        }
        _ => out.push(format!("{at}: {ours} / {theirs}")),
    }
}
