//! Terms of Kubernetes' documentation that several subjects use.

use isopod_api::Value;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{Pod, PodTemplateSpec, ReplicationController};
use isopod_api::view::{IntOrString, View};
use isopod_rules::labels;
use isopod_rules::pod::{is_available, is_terminal};
use jiff::{SignedDuration, Timestamp};

use crate::world::kind_of;

/// The label of a StatefulSet's or DaemonSet's pod with its revision.
const REVISION: &str = "controller-revision-hash";

/// Neither finished nor being deleted.
pub(super) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.meta().is_deleting()
}

/// Active, and ready for long enough at that time.
pub(super) fn serves(pod: &Pod, min_ready_seconds: i64, at: Timestamp) -> bool {
    is_active(pod) && is_available(pod, min_ready_seconds, at)
}

pub(super) fn revision_of(pod: &Pod) -> &str {
    pod.meta().labels().get(REVISION).unwrap_or_default()
}

/// Whether a workload's selector matches an object.
pub(super) fn selects(owner: &Value, object: &Value) -> bool {
    let own = object.metadata().labels();
    match kind_of(owner) {
        "ReplicationController" => labels::includes(own, ReplicationController::of(owner).spec().selector()),
        _ => labels::matches(owner["spec"]["selector"].view(), own),
    }
}

/// Whether a workload controls an object, and is not about to release it.
pub(super) fn owns(owner: &impl BuiltInKind, object: &impl BuiltInKind) -> bool {
    object.controller_uid() == Some(owner.uid()) && selects(owner.json(), object.json())
}

/// Whether a new pod has the annotations and programs of a template. Admission changes neither.
pub(super) fn is_instance(pod: &Pod, template: &PodTemplateSpec) -> bool {
    let (own, wanted) = (pod.spec().containers(), template.spec().containers());
    labels::includes(pod.meta().annotations(), template.metadata().annotations())
        && own.len() == wanted.len()
        && own
            .iter()
            .zip(wanted)
            .all(|(own, wanted)| own.image() == wanted.image() && own.args().iter().eq(wanted.args().iter()))
}

/// The StatefulSet's name and the ordinal in the name of a pod.
pub(super) fn split_ordinal(name: &str) -> Option<(&str, i64)> {
    let (set, ordinal) = name.rsplit_once('-')?;
    Some((set, ordinal.parse().ok()?))
}

/// The node that a pod is bound to, or empty.
pub(super) fn node_of(pod: &Pod) -> &str {
    pod.spec().node_name()
}

fn percentage(amount: &IntOrString) -> Option<i64> {
    amount.as_str()?.strip_suffix('%')?.parse().ok()
}

/// A number, or a percentage of `total` rounded up.
pub(super) fn rounded_up(amount: &IntOrString, total: i64) -> Option<i64> {
    amount.as_i64().or_else(|| Some((percentage(amount)? * total + 99) / 100))
}

/// A number, or a percentage of `total` rounded down.
pub(super) fn rounded_down(amount: &IntOrString, total: i64) -> Option<i64> {
    amount.as_i64().or_else(|| Some(percentage(amount)? * total / 100))
}

/// So many seconds later.
pub(super) fn after(start: Timestamp, seconds: i64) -> Timestamp {
    start.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Whether two objects have the same UID.
pub(super) fn is_same<K: ApiObject>(one: &K, other: &K) -> bool {
    one.uid() == other.uid()
}
