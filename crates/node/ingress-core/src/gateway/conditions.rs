//! Conditions in the statuses of objects.

use jiff::Timestamp;
use serde_json::{Value, json};

/// A condition to be set.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Condition {
    pub(super) kind: &'static str,
    pub(super) holds: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    pub(super) fn yes(kind: &'static str, reason: &'static str, message: &str) -> Self {
        Self { kind, holds: true, reason, message: message.to_owned() }
    }

    pub(super) fn no(kind: &'static str, reason: &'static str, message: &str) -> Self {
        Self { holds: false, ..Self::yes(kind, reason, message) }
    }
}

/// Merges the desired conditions into `before`, removing the types in `gone`. Other controllers' conditions are
/// preserved, and so is the transition time of an unchanged condition.
pub(super) fn merged(
    before: &Value,
    wanted: &[Condition],
    gone: &[&str],
    generation: i64,
    now: Timestamp,
) -> Value {
    let mut all: Vec<Value> = before.as_array().cloned().unwrap_or_default();
    all.retain(|known| !gone.iter().any(|kind| known["type"] == *kind));
    for condition in wanted {
        let status = if condition.holds { "True" } else { "False" };
        let at = all.iter().position(|known| known["type"] == condition.kind);
        let since = at.map(|at| &all[at]).filter(|known| known["status"] == status);
        // The API keeps whole seconds.
        let now = || json!(Timestamp::from_second(now.as_second()).unwrap_or(now));
        let since = since.map_or_else(now, |known| known["lastTransitionTime"].clone());
        let new = json!({
            "type": condition.kind,
            "status": status,
            "reason": condition.reason,
            "message": condition.message,
            "observedGeneration": generation,
            "lastTransitionTime": since,
        });
        match at {
            Some(at) => all[at] = new,
            None => all.push(new),
        }
    }
    all.into()
}
