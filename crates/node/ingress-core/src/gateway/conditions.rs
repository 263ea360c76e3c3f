//! Conditions in the statuses of objects.

use crate::classes::GATEWAY_CONTROLLER;
use crate::item::{Item, Kind};
use crate::objects::Status;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{PolicyAncestorStatus, PolicyStatus, RouteParentStatus, RouteStatus};
use isopod_api::view::{List, meta};
use isopod_api::{Value, json};
use jiff::Timestamp;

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

/// Merges the desired conditions into `before`, removing the `optional` types that are not among them. Other controllers' conditions are
/// preserved, and so is the transition time of an unchanged condition.
pub(super) fn merged(
    before: &List<meta::Condition>,
    wanted: &[Condition],
    optional: &[&str],
    generation: i64,
    now: Timestamp,
) -> Vec<meta::Condition> {
    let mut all = before.to_vec();
    let is_gone = |kind: &&&str| !wanted.iter().any(|condition| condition.kind == **kind);
    all.retain(|known| !optional.iter().filter(is_gone).any(|kind| known.type_() == *kind));
    for condition in wanted {
        let status = if condition.holds { "True" } else { "False" };
        let at = all.iter().position(|known| known.type_() == condition.kind);
        let since = at.map(|at| &all[at]).filter(|known| known.status() == status);
        // The API keeps whole seconds.
        let now = || json!(Timestamp::from_second(now.as_second()).unwrap_or(now));
        let since = since.map_or_else(now, |known| known.last_transition_time().json().clone());
        let new = meta::Condition::from_json(json!({
            "type": condition.kind,
            "status": status,
            "reason": condition.reason,
            "message": condition.message,
            "observedGeneration": generation,
            "lastTransitionTime": since,
        }));
        match at {
            Some(at) => all[at] = new,
            None => all.push(new),
        }
    }
    all
}

/// A status if it differs from what the object has.
pub(super) fn changed(kind: Kind, item: &Item<'_>, status: Value) -> Option<Status> {
    let (namespace, name) = (item.namespace().to_owned(), item.name().to_owned());
    (item.data["status"] != status).then_some(Status { kind, namespace, name, status })
}

/// The status of a route or policy, with one entry for each parent and controller.
pub(super) struct Parents<'a> {
    item: Item<'a>,
    /// The field that has the entries, and the field of an entry that names the parent.
    fields: (&'static str, &'static str),
    /// Each entry, and whether it is kept. Those of a policy differ only in the name of the parent.
    entries: Vec<(RouteParentStatus, bool)>,
}

fn is_ours(entry: &RouteParentStatus) -> bool {
    entry.controller_name() == GATEWAY_CONTROLLER
}

impl<'a> Parents<'a> {
    fn new(item: &Item<'a>, fields: (&'static str, &'static str)) -> Self {
        let known = item.data["status"][fields.0].view::<List<RouteParentStatus>>().iter();
        Self { item: *item, fields, entries: known.map(|entry| (entry.clone(), !is_ours(entry))).collect() }
    }

    pub(super) fn of_route(route: &Item<'a>) -> Self {
        Self::new(route, (RouteStatus::PARENTS.name(), RouteParentStatus::PARENT_REF.name()))
    }

    pub(super) fn ancestors(policy: &Item<'a>) -> Self {
        Self::new(policy, (PolicyStatus::ANCESTORS.name(), PolicyAncestorStatus::ANCESTOR_REF.name()))
    }

    /// Sets the conditions for a parent. The entry keeps its position, so that controllers do not reorder the list.
    pub(super) fn set(&mut self, parent: &Value, wanted: &[Condition], optional: &[&str], now: Timestamp) {
        let field = self.fields.1;
        let at = self.entries.iter().position(|(entry, _)| is_ours(entry) && entry.json()[field] == *parent);
        let before = at.map(|at| self.entries[at].0.conditions()).unwrap_or_default();
        let conditions = merged(before, wanted, optional, self.item.generation(), now);
        let entry = json!({field: parent, "controllerName": GATEWAY_CONTROLLER, "conditions": conditions});
        let entry = RouteParentStatus::from_json(entry);
        match at {
            Some(at) => self.entries[at] = (entry, true),
            None => self.entries.push((entry, true)),
        }
    }

    /// The status without our entries for other parents, if it has changed.
    pub(super) fn finish(self, kind: Kind) -> Option<Status> {
        if !self.entries.iter().any(|(entry, _)| is_ours(entry)) {
            return None;
        }
        let mut status = self.item.data["status"].clone();
        status[self.fields.0] =
            self.entries.into_iter().filter_map(|(entry, keep)| keep.then_some(entry.into_json())).collect();
        changed(kind, &self.item, status)
    }
}
