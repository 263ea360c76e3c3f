//! Range reads at a revision.
//!
//! A read is a resumable cursor. Versions at or before its revision do not change while history is retained, so a long
//! read need not block writers for its whole duration.

use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::range_request::{SortOrder, SortTarget};
use isopod_kv::{Error, KeyValue, RangeRequest, RangeResponse, ResponseHeader, keys};

use crate::history::Record;
use crate::state::State;

/// The two ends of a map range.
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The bounds of a map range; none if the range is empty. `range_end` must not be empty.
pub(crate) fn bounds<'a>(key: &'a [u8], range_end: &'a [u8]) -> Option<Bounds<'a>> {
    if range_end == keys::FROM_KEY {
        // An empty key in a stored request would be an unbounded start; validation keeps it out, `Included` is safe.
        return Some((Bound::Included(key), Bound::Unbounded));
    }
    (key < range_end).then_some((Bound::Included(key), Bound::Excluded(range_end)))
}

impl State {
    /// Reads a range.
    ///
    /// # Errors
    /// A revision that is compacted or not reached; a value that cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let revision = self.check_revision(request.revision)?;
        self.range_at(request, revision)
    }

    /// Reads a range at a revision that may be that of a transaction under way.
    pub(crate) fn range_at(&self, request: &RangeRequest, revision: i64) -> Result<RangeResponse, Error> {
        let mut cursor = RangeCursor::at(request, revision);
        cursor.scan(self, usize::MAX);
        cursor.header_revision = self.revision;
        cursor.finish()
    }

    /// The revision that a request means: its own, or the current one for 0 and below.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<i64, Error> {
        if revision <= 0 {
            return Ok(self.revision);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        if revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(revision)
    }
}

/// An incremental range read.
#[derive(Debug)]
pub struct RangeCursor<'a> {
    request: &'a RangeRequest,
    revision: i64,
    /// The read resumes after this key.
    after: Option<Bytes>,
    found: Vec<Arc<Record>>,
    /// Set once `found` is sorted and cut to the limit: whether there were more.
    more: Option<bool>,
    /// The first of `found`, with their values.
    kvs: Vec<KeyValue>,
    count: i64,
    done: bool,
    header_revision: i64,
}

impl<'a> RangeCursor<'a> {
    /// Begins a read.
    ///
    /// # Errors
    /// A revision that is compacted or not reached.
    pub fn new(state: &State, request: &'a RangeRequest) -> Result<RangeCursor<'a>, Error> {
        let mut cursor = RangeCursor::at(request, state.check_revision(request.revision)?);
        cursor.header_revision = state.revision;
        Ok(cursor)
    }

    fn at(request: &'a RangeRequest, revision: i64) -> RangeCursor<'a> {
        RangeCursor {
            request,
            revision,
            after: None,
            found: Vec::new(),
            more: None,
            kvs: Vec::new(),
            count: 0,
            done: false,
            header_revision: 0,
        }
    }

    /// Visits at most `budget` keys. True once the range is exhausted.
    ///
    /// # Errors
    /// [`Error::Compacted`] if a compaction has overtaken the read since it began.
    pub fn advance(&mut self, state: &State, budget: usize) -> Result<bool, Error> {
        if self.revision < state.compacted {
            return Err(Error::Compacted);
        }
        self.scan(state, budget);
        Ok(self.done)
    }

    /// Reads at most `budget` values once the range is exhausted. True when all are read. It does not need the state,
    /// so the disk keeps no writer waiting.
    ///
    /// # Errors
    /// A value that cannot be read.
    pub fn read_values(&mut self, budget: usize) -> Result<bool, Error> {
        debug_assert!(self.done, "the range is exhausted");
        let request = self.request;
        if self.more.is_none() {
            sort(request, &mut self.found)?;
            let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
            self.more = Some(limit.is_some_and(|limit| self.found.len() > limit));
            self.found.truncate(limit.unwrap_or(usize::MAX));
            self.kvs.reserve_exact(self.found.len());
        }
        for record in self.found[self.kvs.len()..].iter().take(budget) {
            self.kvs.push(if request.keys_only { record.without_value() } else { record.key_value()? });
        }
        Ok(self.kvs.len() == self.found.len())
    }

    /// Reads the remaining values, and returns the response.
    ///
    /// # Errors
    /// A value that cannot be read.
    pub fn finish(mut self) -> Result<RangeResponse, Error> {
        self.read_values(usize::MAX)?;
        let header = Some(ResponseHeader { revision: self.header_revision, ..Default::default() });
        Ok(RangeResponse { header, kvs: self.kvs, more: self.more == Some(true), count: self.count })
    }

    fn scan(&mut self, state: &State, budget: usize) {
        let request = self.request;
        if request.range_end.is_empty() {
            if let Some(record) = state.keys.get(&request.key).and_then(|history| history.at(self.revision)) {
                self.visit(record);
            }
            self.done = true;
            return;
        }
        let Some((mut start, end)) = bounds(&request.key, &request.range_end) else {
            self.done = true;
            return;
        };
        let after = self.after.take();
        if let Some(after) = &after {
            start = Bound::Excluded(&after[..]);
        }
        let mut left = budget;
        for (key, history) in state.keys.range::<[u8], _>((start, end)) {
            if left == 0 {
                return;
            }
            left -= 1;
            if left == 0 {
                self.after = Some(key.clone());
            }
            if let Some(record) = history.at(self.revision) {
                self.visit(record);
            }
        }
        self.done = true;
    }

    fn visit(&mut self, record: &Arc<Record>) {
        self.count += 1;
        let request = self.request;
        if request.count_only || !selects(request, record) {
            return;
        }
        // In key order, one key beyond the limit is enough to set `more`; the rest are only counted.
        if request.limit > 0 && self.found.len() as i64 > request.limit && in_key_order(request) {
            return;
        }
        self.found.push(record.clone());
    }
}

fn selects(request: &RangeRequest, record: &Record) -> bool {
    let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(record.create_revision, request.min_create_revision, request.max_create_revision)
}

/// The order that the request asks for: a target without an order means ascending, as in etcd.
fn order(request: &RangeRequest) -> (SortOrder, SortTarget) {
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    match SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None) {
        SortOrder::None if target != SortTarget::Key => (SortOrder::Ascend, target),
        order => (order, target),
    }
}

fn in_key_order(request: &RangeRequest) -> bool {
    matches!(order(request), (SortOrder::None | SortOrder::Ascend, SortTarget::Key))
}

/// Sorts by the target; ties stay in key order.
fn sort(request: &RangeRequest, found: &mut [Arc<Record>]) -> Result<(), Error> {
    let (order, target) = order(request);
    if order == SortOrder::None || in_key_order(request) {
        return Ok(());
    }
    let number = |record: &Record| match target {
        SortTarget::Version => record.version,
        SortTarget::Create => record.create_revision,
        _ => record.mod_revision,
    };
    match (target, order) {
        (SortTarget::Key, _) => found.reverse(),
        (SortTarget::Value, _) => sort_by_value(found, order)?,
        (_, SortOrder::Descend) => found.sort_by_key(|record| Reverse(number(record))),
        _ => found.sort_by_key(|record| number(record)),
    }
    Ok(())
}

fn sort_by_value(found: &mut [Arc<Record>], order: SortOrder) -> Result<(), Error> {
    let read = found.iter().map(|record| Ok((record.value()?, record.clone())));
    let mut read = read.collect::<Result<Vec<_>, Error>>()?;
    read.sort_by(|(a, _), (b, _)| if order == SortOrder::Descend { b.cmp(a) } else { a.cmp(b) });
    found.iter_mut().zip(read).for_each(|(place, (_, record))| *place = record);
    Ok(())
}
