//! Applies changes to the locked state of a cache: its objects, its ring of events and its watchers.

use std::sync::Arc;

use isopod_api::Value;

use super::watchers::Watchers;
use super::{Decoded, Phase, Spec, State};
use crate::cache::backlog::{Dispatched, ring_overflows};
use crate::cache::entry::Event;
use crate::cache::ordered::Keyed as _;
use crate::cache::undecodable::Undecodable;

impl State {
    pub(in crate::cache) fn reset(&mut self) {
        if !matches!(self.phase, Phase::Closed) {
            *self = State { era: self.era + 1, ..State::default() };
        }
    }

    /// The revision up to which the map is complete, given the feed's `progress`.
    pub(in crate::cache) fn reached(&self, progress: i64) -> i64 {
        self.unconverted.first().map_or(progress, |first| progress.min(first.revision - 1))
    }

    /// `shared` is the object for the watchers in this process, if it is at hand.
    pub(in crate::cache) fn apply(
        &mut self,
        spec: &Spec,
        key: &str,
        revision: i64,
        decoded: Decoded,
        shared: Option<&Value>,
    ) {
        // The map has this change already, and may have later ones of the same object.
        if revision <= self.filled_at {
            return;
        }
        debug_assert!(revision >= self.revision, "changes are applied in the order of their revisions");
        let now = match decoded {
            Ok(entry) => entry.map(Arc::new),
            Err(object) => return self.set_undecodable(spec, object, revision),
        };
        if !self.undecodable.is_empty() {
            self.undecodable.remove(key);
        }
        let before = match &now {
            Some(entry) => self.objects.insert(Arc::clone(entry)),
            None => self.objects.remove(key),
        };
        self.revision = self.revision.max(revision);
        if now.is_none() && before.is_none() {
            return;
        }
        debug_assert!(
            now.iter().all(|entry| entry.key() == key && entry.revision == revision),
            "an entry has the key and the revision of its change"
        );
        debug_assert!(
            before.iter().all(|entry| entry.revision < revision),
            "an object never goes back in time"
        );
        self.index.update(&spec.form, before.as_ref(), now.as_ref());
        self.publish(spec, Event::new(revision, now, before), shared);
    }

    /// No event can describe this change, and DELETED would be wrong: all watches end, and cannot resume from before it.
    fn set_undecodable(&mut self, spec: &Spec, object: Arc<Undecodable>, revision: i64) {
        let before = self.objects.remove(object.key());
        self.index.update(&spec.form, before.as_ref(), None);
        self.undecodable.insert(object);
        self.revision = self.revision.max(revision);
        self.watchers = Watchers::default();
        self.ring.clear();
        self.ring_bytes = 0;
        self.start_ring_at(self.revision);
        self.forgotten = self.forgotten.max(revision - 1);
    }

    /// Sends an event to the watchers and appends it to the ring.
    pub(super) fn publish(&mut self, spec: &Spec, event: Event, shared: Option<&Value>) {
        debug_assert!(
            self.ring.back().map_or(self.ring_start, |last| last.revision) <= event.revision,
            "the ring is ordered, since a watch searches it for its revision"
        );
        let event = self.live.count(event);
        self.watchers.dispatch(&spec.form, spec.index, Dispatched { event: &event, shared });
        self.ring_bytes += event.bytes;
        self.ring.push_back(event);
        while ring_overflows(self.ring.len(), self.ring_bytes, self.objects.len()) {
            self.drop_oldest();
        }
        self.watchers.evict_laggards(&self.live, self.ring_start);
    }

    pub(super) fn drop_oldest(&mut self) {
        if let Some(old) = self.ring.pop_front() {
            self.ring_bytes -= old.bytes;
            debug_assert!(!self.ring.is_empty() || self.ring_bytes == 0, "an empty ring has no weight");
            self.start_ring_at(old.revision);
        }
    }

    pub(super) fn start_ring_at(&mut self, revision: i64) {
        (self.ring_start, self.preloaded) = (revision, None);
    }
}
