//! Pod annotations that the API server validates: mirror pod, deletion cost and legacy AppArmor profiles.

use isopod_api::field::{Error, Path};

use crate::kinds::check::Cursor;

/// Marks the mirror pod of a static pod.
pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";
/// The deletion cost: a ReplicaSet deletes the pod with the lowest first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The prefix of the deprecated AppArmor annotations.
const APPARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

fn path(key: &str) -> Path {
    Path::new("metadata").child("annotations").key(key)
}

/// Validates the annotations of any pod.
pub(super) fn rules(pod: &Cursor<'_>) {
    let mirror = pod.field("metadata.annotations").entry(MIRROR);
    if mirror.is_set() && pod.field("spec.nodeName").is_empty() {
        mirror.invalid("must set spec.nodeName if mirror pod annotation is set");
    }
}

/// The deletion cost must be an integer.
pub(super) fn deletion_cost(pod: &Cursor<'_>) {
    let cost = pod.field("metadata.annotations").entry(DELETION_COST);
    if !is_cost(&cost) {
        cost.invalid("must be a 32bit integer");
    }
}

/// Whether the value is absent, or a 32-bit integer without a plus sign or leading zeros.
fn is_cost(cost: &Cursor<'_>) -> bool {
    let text = cost.str();
    let canonical = text == "0" || text.starts_with(|c: char| c == '-' || ('1'..='9').contains(&c));
    !cost.is_set() || (canonical && text.parse::<i32>().is_ok())
}

/// Validates annotation changes, for an update through any subresource.
pub(super) fn changes(new: &Cursor<'_>, old: &Cursor<'_>) {
    let (now, was) = (new.field("metadata.annotations"), old.field("metadata.annotations"));
    for (key, value) in was.entries() {
        if now.entry(key).value() == value.value() {
            continue;
        }
        if key.starts_with(APPARMOR_PREFIX) {
            new.report(Error::forbidden(&path(key), "may not remove or update AppArmor annotations"));
        }
        if key == MIRROR {
            new.report(Error::forbidden(&path(key), "may not remove or update mirror pod annotation"));
        }
    }
    for (key, _) in now.entries().filter(|(key, _)| !was.entry(key).is_set()) {
        if key.starts_with(APPARMOR_PREFIX) {
            new.report(Error::forbidden(&path(key), "may not add AppArmor annotations"));
        }
        if key == MIRROR {
            new.report(Error::forbidden(&path(key), "may not add mirror pod annotation"));
        }
    }
    // An invalid value that is already stored is accepted.
    if is_cost(&was.entry(DELETION_COST)) {
        deletion_cost(new);
    }
}
