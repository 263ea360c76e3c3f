//! The events before the ring, which a server that has just started keeps for the watches that resume.
//!
//! They may be many more than the ring holds, and every node's watch of its pods needs a few, so they are indexed.

use std::collections::HashMap;
use std::sync::Arc;

use super::Spec;
use crate::cache::backlog::{CountedEvent, LiveBytes};
use crate::cache::entry::Event;
use crate::cache::filter::Scope;

/// All events after `start`, up to the start of the ring.
pub(super) struct Preloaded {
    pub(super) start: i64,
    events: Vec<Arc<CountedEvent>>,
    /// By the value of the indexed field, before or after the change.
    indexed: HashMap<String, Vec<Arc<CountedEvent>>>,
}

impl Preloaded {
    pub(super) fn new(spec: &Spec, start: i64, events: Vec<Event>) -> Self {
        // They have a limit of their own, and evicting watchers would not free them.
        let uncounted = LiveBytes::default();
        let events: Vec<_> = events.into_iter().map(|event| uncounted.count(event)).collect();
        let mut indexed: HashMap<String, Vec<Arc<CountedEvent>>> = HashMap::new();
        for (field, event) in spec.index.into_iter().flat_map(|field| events.iter().map(move |e| (field, e)))
        {
            for entry in event.before.iter().chain(&event.now) {
                let filed = indexed.entry(entry.field(&spec.form, field).to_owned()).or_default();
                if filed.last().is_none_or(|last| !Arc::ptr_eq(last, event)) {
                    filed.push(Arc::clone(event));
                }
            }
        }
        Self { start, events, indexed }
    }

    /// The events after a revision that a watch of this scope may match, oldest first.
    pub(super) fn after(&self, revision: i64, scope: &Scope) -> &[Arc<CountedEvent>] {
        let events = match scope {
            Scope::Index(value) => self.indexed.get(value).map_or(&[][..], Vec::as_slice),
            Scope::All | Scope::Namespace(_) | Scope::Object(_) => &self.events,
        };
        &events[events.partition_point(|event| event.revision <= revision)..]
    }
}
