//! Pods written through `ephemeralcontainers`, `resize` and `binding`.

use isopod_api::Value;
use isopod_api::field::ErrorList;

use super::annotations;
use super::qos::qos_class;
use crate::kinds::Context;
use crate::kinds::check::{Cursor, check_update};
use crate::kinds::shared::str_at;

/// Validates the pod that results from a subresource request.
pub(super) fn validate(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    check_update(new, old, |new, old| match context.subresource {
        "ephemeralcontainers" => {
            super::rules(&new);
            annotations::changes(&new, &old);
            if old.field("metadata.annotations").entry(annotations::MIRROR).is_set() {
                new.field("metadata").forbidden("static pods do not support ephemeral containers");
            }
        }
        "resize" => {
            super::rules(&new);
            annotations::changes(&new, &old);
            resize(&new, &old);
        }
        _ => {}
    })
}

const CPU_AND_MEMORY: [&str; 2] = ["cpu", "memory"];

fn resize(new: &Cursor<'_>, old: &Cursor<'_>) {
    let (spec, was) = (new.field("spec"), old.field("spec"));
    let class = qos_class(new.value());
    if old.field("status.qosClass").is_set() && str_at(old.value(), "status.qosClass") != class {
        spec.invalid_as(class, "Pod QOS Class may not change as a result of resizing");
    }
    if old.field("metadata.annotations").entry(annotations::MIRROR).is_set() {
        spec.forbidden("static pods cannot be resized");
    }
    if spec.field("os.name").str() == "windows" {
        spec.forbidden("windows pods cannot be resized");
    }
    kept(&spec, &was);
    if others_changed(&spec, &was) {
        spec.forbidden("only cpu and memory resources are mutable");
    }
    for (container, before) in spec.field("initContainers").items().zip(was.field("initContainers").items()) {
        if before.field("restartPolicy").str() == "Always" {
            kept(&container, &before);
            if others_changed(&container, &before) {
                spec.forbidden("only cpu and memory resources for sidecar containers are mutable");
            }
        } else if ["resources", "resizePolicy"].iter().any(|f| changed(&container.field(f), &before.field(f)))
        {
            spec.forbidden("resources for non-sidecar init containers are immutable");
        }
    }
    for (container, before) in spec.field("containers").items().zip(was.field("containers").items()) {
        kept(&container, &before);
        if others_changed(&container, &before) {
            spec.forbidden("only cpu and memory resources are mutable");
        }
    }
}

/// Requests and limits cannot be removed, from a container or from the pod.
fn kept(container: &Cursor<'_>, before: &Cursor<'_>) {
    for kind in ["requests", "limits"] {
        let (now, was) = (container.field("resources").field(kind), before.field("resources").field(kind));
        if was.entries().any(|(name, _)| !now.entry(name).is_set()) {
            now.forbidden(format!("resource {kind} cannot be removed"));
        }
    }
}

/// Whether anything other than CPU and memory differs.
fn others_changed(container: &Cursor<'_>, before: &Cursor<'_>) -> bool {
    let amounts = ["requests", "limits"].iter().any(|kind| {
        let (now, was) = (container.field("resources").field(kind), before.field("resources").field(kind));
        let names = now.entries().chain(was.entries()).map(|(name, _)| name);
        names
            .filter(|name| !CPU_AND_MEMORY.contains(name))
            .any(|name| now.entry(name).quantity() != was.entry(name).quantity())
    });
    amounts || changed(&container.field("resizePolicy"), &before.field("resizePolicy"))
}

/// An absent value equals an empty object or list.
fn changed(now: &Cursor<'_>, was: &Cursor<'_>) -> bool {
    !(now.value() == was.value() || now.is_empty() && was.is_empty())
}
