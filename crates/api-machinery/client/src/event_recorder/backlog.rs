//! The events that wait to be written. Each namespace has a share of the queue, and namespaces take turns.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use super::queued::Queued;

/// About 12 MB of events, which take at least four minutes to write; later ones would be too late to be of use.
const QUEUE_MAX: usize = 50_000;
/// A namespace may hold this many times the free room: 15/16 of the queue if it is alone.
const NAMESPACE_WEIGHT: usize = 15;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Only the namespaces with an event.
    by_namespace: BTreeMap<String, VecDeque<Queued>>,
    /// The namespace that had the last turn.
    last: String,
    count: usize,
}

impl Backlog {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// False if the event was dropped, because its namespace has its share.
    pub(super) fn push(&mut self, namespace: String, event: Queued) -> bool {
        let held = self.by_namespace.get(&namespace).map_or(0, VecDeque::len);
        if held >= NAMESPACE_WEIGHT * (QUEUE_MAX - self.count) {
            return false;
        }
        self.by_namespace.entry(namespace).or_default().push_back(event);
        self.count += 1;
        true
    }

    /// The oldest event of the next namespace that `may_write`.
    pub(super) fn pop(&mut self, may_write: impl Fn(&str) -> bool) -> Option<Queued> {
        let after =
            self.by_namespace.range::<str, _>((Bound::Excluded(self.last.as_str()), Bound::Unbounded));
        let (next, _) =
            after.chain(&self.by_namespace).find(|(namespace, _)| may_write(namespace.as_str()))?;
        self.last.clone_from(next);
        let events = self.by_namespace.get_mut(&self.last)?;
        let event = events.pop_front()?;
        if events.is_empty() {
            self.by_namespace.remove(&self.last);
        }
        self.count -= 1;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_recorder::EventType;

    #[test]
    fn a_flood_in_one_namespace_neither_drops_nor_delays_the_events_of_another() {
        let mut backlog = Backlog::default();
        let mut push = |namespace: &str| {
            let (type_, at) = (EventType::Normal, jiff::Timestamp::UNIX_EPOCH);
            let event = Queued::Packed { text: namespace.into(), lengths: Default::default(), type_, at };
            backlog.push(namespace.to_owned(), event)
        };
        assert_eq!((0..QUEUE_MAX).filter(|_| push("busy")).count(), 46_875);
        assert!(push("quiet"));
        for want in ["busy", "quiet", "busy", "busy"] {
            assert!(matches!(backlog.pop(|_| true), Some(Queued::Packed { text, .. }) if &*text == want));
        }
    }
}
