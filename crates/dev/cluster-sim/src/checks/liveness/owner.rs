//! What the rules for all owners share: their pods, adoption, templates and revisions.

use isopod_api::Value;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::apps::ControllerRevision;
use isopod_api::view::core::{Container, Pod, PodTemplateSpec};
use isopod_api::view::{IntOrString, View};
use isopod_rules::pod;

use super::report::{Report, Urgency, after};
use crate::world::World;

/// The label of a pod with the name or the hash of its ControllerRevision.
pub(super) const REVISION_LABEL: &str = "controller-revision-hash";

/// The top of an object's chain of controllers. A user can make the chain a cycle.
pub(super) fn root<'w>(object: &'w Value, world: &'w World) -> &'w Value {
    std::iter::successors(Some(object), |object| world.objects.controller_of(object))
        .take(4)
        .last()
        .unwrap_or(object)
}

/// The objects of a kind that an owner controls.
pub(super) fn dependents<'w, K: BuiltInKind>(owner: &'w impl ApiObject, world: &'w World) -> Vec<&'w K> {
    world
        .objects
        .controlled_by::<K>(owner.uid())
        .filter(|object| object.namespace() == owner.namespace())
        .collect()
}

pub(super) fn is_active(pod: &Pod) -> bool {
    !pod::is_terminal(pod) && !pod.metadata().is_deleting()
}

pub(super) fn is_terminating(pod: &Pod) -> bool {
    !pod::is_terminal(pod) && pod.metadata().is_deleting()
}

/// How many items pass a test.
pub(super) fn count<T>(items: &[&T], test: impl Fn(&T) -> bool) -> i64 {
    items.iter().map(|item| i64::from(test(item))).sum()
}

/// How a percentage becomes a number of pods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    Up,
    Down,
}

/// A number, or a percentage of a total.
pub(super) fn scaled(amount: &IntOrString, total: i64, round: Round) -> Option<i64> {
    let Some(text) = amount.as_str() else { return amount.as_i64() };
    let percent: i64 = text.strip_suffix('%')?.parse().ok()?;
    Some((percent.saturating_mul(total) + if round == Round::Up { 99 } else { 0 }) / 100)
}

/// An owner adopts the orphans that it selects, and releases what it no longer selects.
pub(super) fn judge_claims<K: BuiltInKind>(
    owner: &impl ApiObject,
    world: &World,
    report: &mut Report<'_>,
    selects: impl Fn(&K) -> bool,
) {
    let is_over = |object: &K| {
        object.meta().is_deleting() || K::KIND_NAME == "Pod" && pod::is_terminal(object.json().view())
    };
    for object in
        world.objects.all::<K>().filter(|object| object.namespace() == owner.namespace() && !is_over(object))
    {
        let (kind, name) = (K::KIND_NAME, object.name());
        match object.controller_uid() {
            None => report.require(!selects(object), "adopts", format_args!("does not adopt {kind} {name}")),
            Some(uid) if uid == owner.uid() => {
                report.require(selects(object), "releases", format_args!("does not release {kind} {name}"))
            }
            Some(_) => {}
        }
    }
}

/// Keeps the run going until the ready pods are available, which the owner must then notice by itself.
pub(super) fn await_availability(
    pods: &[&Pod],
    min_ready_seconds: i64,
    world: &World,
    report: &mut Report<'_>,
) {
    let times =
        pods.iter().filter_map(|pod| pod::ready_since(pod)).map(|since| after(since, min_ready_seconds));
    if let Some(at) = times.max().filter(|at| *at > world.now) {
        report.add(Urgency::Timer(at), "min-ready", "has a pod that is not available yet");
    }
}

/// Whether two templates are equal apart from empty fields and from what controllers add to their copies.
pub(super) fn same_template(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    fn same(a: &Value, b: &Value) -> bool {
        let is_empty =
            |value: &Value| value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty);
        match (a, b) {
            (Value::Object(left), Value::Object(right)) => {
                let mut names = left.keys().chain(right.keys()).map(AsRef::<str>::as_ref);
                names.all(|name| matches!(name, "pod-template-hash" | "$patch") || same(&a[name], &b[name]))
            }
            (Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
            }
            _ => a == b || is_empty(a) && is_empty(b),
        }
    }
    same(a.json(), b.json())
}

/// The template that a revision stores.
pub(super) fn template_of(revision: &ControllerRevision) -> &PodTemplateSpec {
    revision.data()["spec"]["template"].view()
}

/// A pod with the label of a template's revision must have that template. Only what no user can edit is compared.
pub(super) fn judge_template(pod: &Pod, template: &PodTemplateSpec, report: &mut Report<'_>) {
    let program = |container: &Container| (container.name().to_owned(), container.args().to_strings());
    let is_same =
        pod.spec().containers().iter().map(program).eq(template.spec().containers().iter().map(program));
    report.require(
        is_same,
        "pod-template",
        format_args!("{} has the newest revision's label, but another template", pod.name()),
    );
}

/// At most `limit` revisions are kept besides those in use.
pub(super) fn judge_history(
    revisions: &[&ControllerRevision],
    limit: Option<i64>,
    report: &mut Report<'_>,
    is_used: impl Fn(&ControllerRevision) -> bool,
) {
    let idle = count(revisions, |revision| !is_used(revision) && !revision.metadata().is_deleting());
    let limit = limit.unwrap_or(10);
    report.require(
        limit < 0 || idle <= limit,
        "history-limit",
        format_args!("keeps {idle} unused revisions, not {limit}"),
    );
}
