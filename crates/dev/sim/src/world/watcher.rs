//! Simulated watchers, and the server side of their watches.

use isopod_etcd_core::{Filters, KeyRange, State};
use isopod_kv::Event;

use crate::history::Delivery;
use crate::random::Random;

/// Events per response: few, so that faults often interrupt a watch.
const EVENTS_PER_STEP: usize = 4;
/// Changes scanned per step.
const CHANGES_PER_STEP: usize = 50;
/// Idle steps per 1,000 that send a progress notification.
const PROGRESS_PERMILLE: u64 = 30;

/// A watcher.
pub(crate) struct Watcher {
    pub(crate) range: KeyRange,
    pub(crate) prev_kv: bool,
    /// Index of its record in the history.
    pub(crate) record: usize,
    /// The first revision not known to be complete; 0 for a watch that begins now.
    pub(crate) next: i64,
    /// Counts connections.
    pub(crate) generation: u64,
    pub(crate) connection: Option<Connection>,
}

/// The server side of a watch.
pub(crate) struct Connection {
    pub(crate) member: u64,
    /// Everything before has been sent.
    pub(crate) cursor: i64,
    /// When the last response arrives: a stream keeps its order.
    pub(crate) last_ns: u64,
}

/// What a member sends.
pub(crate) enum WatchMessage {
    /// A response.
    Delivery(Delivery),
    /// The watch was cancelled by a compaction at this revision.
    Compacted(i64),
}

impl Connection {
    /// The next response, if any.
    pub(crate) fn next(
        &mut self,
        state: &State,
        range: &KeyRange,
        prev_kv: bool,
        random: &mut Random,
        skips: bool,
    ) -> Option<WatchMessage> {
        let filters = Filters { prev_kv, ..Filters::default() };
        loop {
            if self.cursor > state.revision() {
                let progress = random.permille(PROGRESS_PERMILLE);
                return progress.then(|| {
                    WatchMessage::Delivery(Delivery {
                        at_ns: 0,
                        revision: state.revision(),
                        events: Vec::new(),
                    })
                });
            }
            let batch = match state.events(range, filters, self.cursor, EVENTS_PER_STEP, CHANGES_PER_STEP) {
                Ok(unread) => unread.read().expect("the disk of a running member is not damaged"),
                Err(compacted) => return Some(WatchMessage::Compacted(compacted)),
            };
            self.cursor = batch.next_revision;
            let mut events = batch.events;
            if skips {
                events.retain(|_| !random.permille(20));
            }
            if let Some(last) = events.last() {
                let revision = last_revision(last);
                return Some(WatchMessage::Delivery(Delivery { at_ns: 0, revision, events }));
            }
        }
    }
}

/// All events from a revision on; none if that is compacted.
pub(crate) fn events_from(state: &State, range: &KeyRange, from: i64) -> Vec<Event> {
    let mut events = Vec::new();
    let mut next = from;
    while next <= state.revision() {
        let Ok(unread) = state.events(range, Filters::default(), next, usize::MAX, usize::MAX) else { break };
        let batch = unread.read().expect("the disk of a running member is not damaged");
        events.extend(batch.events);
        next = batch.next_revision;
    }
    events
}

fn last_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
