//! The correction of a mistyped name in a workload's pod template.

use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, StatefulSet};
use isopod_api::{Value, json};

use super::case::Case;
use super::scope::owner_of;
use crate::nearest::nearest;
use crate::{Fix, Resource, Step};

const SEPARATORS: [char; 3] = ['-', '_', '.'];

/// The existing name that a missing one was meant to be.
pub(super) fn meant<'f>(case: &Case<'_, 'f>, resource: &Resource, name: &str) -> Option<&'f str> {
    nearest(name, case.scope.facts.names(resource, Some(case.namespace())).ok()?)
}

/// Adds a patch of every field that has the wrong name, if the patch rolls out.
///
/// `is_field` gets a field's JSON pointer and the object that has the field.
pub(super) fn correcting(
    case: &Case,
    step: Step,
    wrong: &str,
    right: Option<&str>,
    is_field: impl Fn(&str, &Value) -> bool,
) -> Step {
    let Some(right) = right.filter(|right| !is_sibling(wrong, right)) else { return step };
    let Some(workload) = patchable(case) else { return step };
    let mut fields = Vec::new();
    find(
        workload.view::<Deployment>().spec().template().spec().json(),
        "/spec/template/spec",
        wrong,
        &mut fields,
    );
    let operations: Vec<String> = fields
        .into_iter()
        .filter(|(path, parent)| is_field(path, parent))
        .flat_map(|(path, _)| {
            [("test", wrong), ("replace", right)]
                .map(|(op, value)| json!({"op": op, "path": path.as_str(), "value": value}).to_string())
        })
        .collect();
    if operations.is_empty() {
        return step;
    }
    let (kind, patch) = (case.owner.kind.to_lowercase(), format!("[{}]", operations.join(",")));
    let patch =
        Fix::kubectl(case.namespace(), ["patch", &kind, &case.owner.name, "--type=json", "-p", &patch]);
    // A StatefulSet does not replace a pod that is not ready.
    let delete = Resource::STATEFUL_SETS
        .has(&case.owner)
        .then(|| Fix::kubectl(case.namespace(), ["delete", "pod", case.pod.metadata().name()]));
    step.with_fix([patch].into_iter().chain(delete))
}

/// Whether two names differ only in case and separators.
pub(super) fn is_respelled(one: &str, other: &str) -> bool {
    let letters = |name: &str| name.to_lowercase().replace(SEPARATORS, "");
    letters(one) == letters(other)
}

/// Whether two similar names may be those of two instances, as `data-1` and `data-2`, or `db-eu` and `db-us`.
fn is_sibling(one: &str, other: &str) -> bool {
    let digits = |name: &str| name.chars().filter(char::is_ascii_digit).collect::<String>();
    let [ones, others] = [one, other].map(|name| name.split(SEPARATORS).collect::<Vec<_>>());
    let short = if ones.len() == 1 { 2 } else { 3 };
    let is_label = |(a, b): (&&str, &&str)| a != b && a.len().min(b.len()) <= short;
    let has_other_suffix =
        one.len() == other.len() && one.chars().rev().skip(1).eq(other.chars().rev().skip(1));
    !is_respelled(one, other)
        && (digits(one) != digits(other)
            || ones.len() != others.len()
            || has_other_suffix
            || ones.iter().zip(&others).any(is_label))
}

fn patchable<'f>(case: &Case<'_, 'f>) -> Option<&'f Value> {
    let resource = [Resource::DEPLOYMENTS, Resource::STATEFUL_SETS, Resource::DAEMON_SETS]
        .into_iter()
        .find(|one| one.has(&case.owner))?;
    let workload =
        case.scope.facts.get::<Deployment>(&resource, case.namespace(), &case.owner.name).ok()??;
    let strategy = workload.json().view::<StatefulSet>().spec().update_strategy();
    let is_held = workload.spec().paused()
        || strategy.type_().text() == "OnDelete"
        || strategy.rolling_update().partition() > Some(0);
    (!is_held && owner_of(workload.json()).is_none()).then(|| workload.json())
}

/// Collects the fields that have a text, each with its object.
fn find<'v>(value: &'v Value, path: &str, text: &str, found: &mut Vec<(String, &'v Value)>) {
    if let Some(fields) = value.as_object() {
        for (name, field) in fields.iter() {
            let path = format!("{path}/{}", token(name));
            find(field, &path, text, found);
            if field.as_str() == Some(text) {
                found.push((path, value));
            }
        }
    } else if let Some(items) = value.as_array() {
        for (index, item) in items.iter().enumerate() {
            find(item, &format!("{path}/{index}"), text, found);
        }
    }
}

/// A field's name in a JSON pointer.
pub(super) fn token(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

#[cfg(test)]
mod tests {
    use super::is_sibling;

    #[test]
    fn short_segment_names_another_instance() {
        for (one, other) in [
            ("data-a", "data-b"),
            ("db-dev", "db-de"),
            ("settings", "settings-b"),
            ("dataa", "datab"),
            ("dbb", "db"),
        ] {
            assert!(is_sibling(one, other), "{one}");
        }
        for (one, other) in [("dtaa", "data"), ("node2", "node-2"), ("app-setings", "app-settings")] {
            assert!(!is_sibling(one, other), "{one}");
        }
    }
}
