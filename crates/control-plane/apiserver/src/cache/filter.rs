//! Filters lists and watches by scope, label selector and field selector.

use std::borrow::Cow;

use isopod_api::selector::{FieldSelector, LabelSelector};

use super::entry::{Entry, Event};
use crate::registry::Form;

/// The narrowest index bucket for a watch, so that a change wakes only watchers that it may match.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Scope {
    /// Every object.
    All,
    /// The objects of a namespace.
    Namespace(String),
    /// One object, by key.
    Object(String),
    /// Objects with one value of the resource's indexed field (`spec.nodeName` of pods).
    Index(String),
}

/// The field by which a kind's watches are indexed, like upstream's index triggers.
pub fn indexed_field(group: &str, kind: &str) -> Option<&'static str> {
    (group.is_empty() && kind == "Pod").then_some("spec.nodeName")
}

/// A parsed selection.
#[derive(Debug, Clone)]
pub struct Filter {
    /// Namespace, empty for all.
    pub namespace: String,
    /// Label selector.
    pub labels: LabelSelector,
    /// Field selector.
    pub fields: FieldSelector,
}

/// The type of an event under a watcher's filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The object started to match.
    Added,
    /// The object changed and still matches.
    Modified,
    /// The object was deleted or stopped matching.
    Deleted,
}

impl Change {
    /// The `type` of the watch event.
    pub fn name(self) -> &'static str {
        match self {
            Change::Added => "ADDED",
            Change::Modified => "MODIFIED",
            Change::Deleted => "DELETED",
        }
    }
}

impl Filter {
    /// All objects of a namespace, or of all namespaces if it is empty.
    pub fn namespace(namespace: &str) -> Filter {
        Filter {
            namespace: namespace.to_owned(),
            labels: LabelSelector::everything(),
            fields: FieldSelector::default(),
        }
    }

    /// Whether only the namespace restricts the selection.
    pub fn is_plain(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// The prefix of the keys that can match.
    pub fn key_prefix(&self) -> String {
        if self.namespace.is_empty() { String::new() } else { format!("{}/", self.namespace) }
    }

    /// The one key that can match, if the selection names an object.
    pub fn exact_key(&self, namespaced: bool) -> Option<String> {
        let name = self.fields.exact("metadata.name")?;
        match (namespaced, self.namespace.is_empty()) {
            (false, _) => Some(name.to_owned()),
            (true, false) => Some(format!("{}/{name}", self.namespace)),
            (true, true) => self.fields.exact("metadata.namespace").map(|ns| format!("{ns}/{name}")),
        }
    }

    /// The index bucket for a watch with this filter.
    pub fn scope(&self, namespaced: bool, index: Option<&str>) -> Scope {
        if let Some(key) = self.exact_key(namespaced) {
            return Scope::Object(key);
        }
        if let Some(value) = index.and_then(|f| self.fields.exact(f)) {
            return Scope::Index(value.to_owned());
        }
        if self.namespace.is_empty() { Scope::All } else { Scope::Namespace(self.namespace.clone()) }
    }

    /// Whether an object matches.
    pub fn matches(&self, entry: &Entry, form: &Form) -> bool {
        (self.namespace.is_empty() || entry.name().0 == self.namespace)
            && (self.labels.is_everything() || self.labels.matches(&entry.labels))
            && (self.fields.is_everything() || self.fields.matches(|f| Cow::Borrowed(entry.field(form, f))))
    }

    /// The type of an event under this filter; `None` if the object matches neither before nor after.
    pub fn change(&self, event: &Event, form: &Form) -> Option<Change> {
        let seen = |e: &Option<std::sync::Arc<Entry>>| e.as_ref().is_some_and(|e| self.matches(e, form));
        match (seen(&event.before), seen(&event.now)) {
            (false, true) => Some(Change::Added),
            (true, true) => Some(Change::Modified),
            (true, false) => Some(Change::Deleted),
            (false, false) => None,
        }
    }
}
