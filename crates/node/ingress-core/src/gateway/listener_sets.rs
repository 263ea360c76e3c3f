//! ListenerSets, which add listeners to a Gateway that allows them.

use super::conditions::{Condition, changed, merged};
use super::gateways::Gateway;
use super::references::{GROUP, selects};
use crate::item::{Item, Kind, non_empty};
use crate::objects::{ClusterObjects, Lookup, Status};
use isopod_api::view::View as _;
use isopod_api::view::gateway::{ListenerSet, ListenerSetStatus, ListenerStatus, ObjectReference};
use jiff::Timestamp;

/// Whether a parentRef in `namespace` names an object of the Gateway API.
pub(super) fn names(parent: &ObjectReference, namespace: &str, kind: Kind, item: &Item<'_>) -> bool {
    parent.name() == item.name()
        && non_empty(parent.namespace()).unwrap_or(namespace) == item.namespace()
        && non_empty(parent.kind()).unwrap_or("Gateway") == kind.name()
        && non_empty(parent.group()).is_none_or(|group| group == GROUP)
}

fn rejected_conditions(reason: &'static str, text: &str) -> [Condition; 2] {
    ["Accepted", "Programmed"].map(|kind| Condition::no(kind, reason, text))
}

/// Adds the listeners of a set to its Gateway, if that is ours. Returns the status of a set that is not allowed.
pub(super) fn attach<'a>(
    set: Item<'a>,
    gateways: &mut [Gateway<'a>],
    world: &'a ClusterObjects<'a>,
    lookup: &'a dyn Lookup,
    now: Timestamp,
) -> Option<Status> {
    let parent = set.view::<ListenerSet>().spec().parent_ref();
    let gateway = gateways.iter_mut().find(|one| names(parent, set.namespace(), Kind::Gateway, &one.item))?;
    let allowed = gateway.item.gateway_spec().allowed_listeners().namespaces();
    if selects(allowed, "None", gateway.item.namespace(), set.namespace(), lookup) {
        gateway.sets.push(set);
        gateway.add_listeners(Some(gateway.sets.len() - 1), world, lookup);
        return None;
    }
    let conditions =
        rejected_conditions("NotAllowed", "the Gateway's allowedListeners excludes this ListenerSet");
    status(&set, &conditions, Vec::new(), now)
}

fn status(
    set: &Item<'_>,
    conditions: &[Condition],
    listeners: Vec<ListenerStatus>,
    now: Timestamp,
) -> Option<Status> {
    let mut status = set.view::<ListenerSet>().status().clone();
    let conditions = merged(status.conditions(), conditions, &[], set.generation(), now);
    status.set(ListenerSetStatus::CONDITIONS, conditions).set(ListenerSetStatus::LISTENERS, listeners);
    changed(Kind::ListenerSet, set, status.into_json())
}

fn conditions(gateway: &Gateway<'_>, set: usize) -> [Condition; 2] {
    let listeners = || gateway.listeners_of(Some(set));
    if gateway.refused.is_some() {
        return rejected_conditions("ParentNotAccepted", "the Gateway is not accepted");
    }
    if !listeners().any(|listener| listener.served) {
        return rejected_conditions("ListenersNotValid", "no listener can be served");
    }
    let accepted = if listeners().all(|listener| listener.served) {
        Condition::yes("Accepted", "Accepted", "the ListenerSet is attached")
    } else {
        Condition::yes("Accepted", "ListenersNotValid", "some listeners cannot be served")
    };
    let programmed = match listeners().find_map(|listener| gateway.pending(listener)) {
        _ if gateway.missing_address().is_some() => Condition::no(
            "Programmed",
            "ParentNotProgrammed",
            "the Gateway lacks an address that it requests",
        ),
        Some(why) => Condition::no("Programmed", "Pending", &why),
        None => Condition::yes("Programmed", "Programmed", "the ListenerSet is served"),
    };
    [accepted, programmed]
}

/// The statuses of the sets that a Gateway allows.
pub(super) fn statuses(gateway: &Gateway<'_>, now: Timestamp) -> Vec<Status> {
    let of = |(at, set)| status(set, &conditions(gateway, at), gateway.listener_statuses(Some(at), now), now);
    gateway.sets.iter().enumerate().filter_map(of).collect()
}
