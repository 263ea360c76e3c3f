//! A small cache of forwarded answers.

use crate::resolve::merge;
use crate::wire::{AddressQuery, EncodedRecords};
use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of cached responses; usual ones take 1 to 2 MB in total.
const ENTRIES_MAX: usize = 4096;

/// Maximum size of all cached responses. One that came over TCP can take a megabyte once it is decoded.
const BYTES_MAX: usize = 8 << 20;

/// Cap on the TTL of cached responses, so that pods do not see stale records for long.
const KEEP_MAX: Duration = Duration::from_secs(30);

/// How long a SERVFAIL is cached, as by CoreDNS, so that retries do not flood a failing server (RFC 9520).
const KEEP_FAILURE: Duration = Duration::from_secs(5);

/// The DNSSEC bits of a query. Each changes the response, so each is forwarded and is part of the [`CacheKey`].
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Dnssec {
    /// DO: the client wants the DNSSEC records.
    pub(crate) wants_records: bool,
    /// CD: the client accepts data that failed validation, which no other client may get.
    pub(crate) checking_disabled: bool,
}

/// Lower-case name, record type and DNSSEC bits.
pub(crate) type CacheKey = (String, RecordType, Dnssec);

struct Entry {
    message: Message,
    /// The same for the fast path, if that can use it.
    encoded: Option<EncodedRecords>,
    bytes: usize,
    stored: Instant,
    until: Instant,
}

impl Entry {
    /// In seconds.
    fn age(&self, now: Instant) -> u32 {
        u32::try_from((now - self.stored).as_secs()).unwrap_or(u32::MAX)
    }
}

#[derive(Default)]
struct Entries {
    by_question: HashMap<CacheKey, Entry>,
    bytes: usize,
}

impl Entries {
    fn unexpired(&self, question: &CacheKey, now: Instant) -> Option<&Entry> {
        self.by_question.get(question).filter(|entry| entry.until > now)
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.by_question.len() < ENTRIES_MAX && self.bytes + bytes <= BYTES_MAX
    }
}

/// The cache.
#[derive(Default)]
pub(crate) struct Cache(Mutex<Entries>);

impl Cache {
    /// An unexpired response, with its TTLs reduced by the time spent in the cache.
    pub(crate) fn get(&self, question: &CacheKey) -> Option<Message> {
        let now = Instant::now();
        let (mut message, age) = {
            let entries = self.0.lock();
            let entry = entries.unexpired(question, now)?;
            (entry.message.clone(), entry.age(now))
        };
        for record in records_mut(&mut message) {
            record.decrement_ttl(age);
        }
        Some(message)
    }

    /// Writes what [`Cache::get`] would return as a response, rotated by `turn`. Returns its code, and whether it has
    /// answers.
    pub(crate) fn write(
        &self,
        query: &AddressQuery<'_>,
        turn: usize,
        out: &mut Vec<u8>,
    ) -> Option<(ResponseCode, bool)> {
        let (now, entries) = (Instant::now(), self.0.lock());
        let entry = entries.unexpired(query.key, now)?;
        query.write_cached(entry.encoded.as_ref()?, entry.age(now), turn, out)?;
        Some((entry.message.metadata.response_code, !entry.message.answers.is_empty()))
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Entries::default();
    }

    /// Caches a response for its TTL.
    pub(crate) fn put(&self, question: CacheKey, message: &Message) {
        let Some(keep) = lifetime(message) else { return };
        let Some(bytes) = size(message) else { return };
        let encoded = encode_records(&question, message);
        let bytes = bytes + encoded.as_ref().map_or(0, EncodedRecords::size);
        let now = Instant::now();
        let mut entries = self.0.lock();
        if !entries.has_room(bytes) {
            entries.by_question.retain(|_, entry| entry.until > now);
            entries.bytes = entries.by_question.values().map(|entry| entry.bytes).sum();
        }
        if !entries.has_room(bytes) {
            // Nothing has expired, so a client is querying ever new names. Clearing costs one query per entry.
            *entries = Entries::default();
        }
        let entry = Entry { message: message.clone(), encoded, bytes, stored: now, until: now + keep };
        let replaced = entries.by_question.insert(question, entry).map_or(0, |entry| entry.bytes);
        entries.bytes = entries.bytes + bytes - replaced;
    }
}

/// Names are compressed against the question, so it is encoded as the fast path receives it: in lower case.
fn encode_records((name, wanted, _): &CacheKey, message: &Message) -> Option<EncodedRecords> {
    if !matches!(wanted, RecordType::A | RecordType::AAAA) {
        return None;
    }
    let mut response = Message::response(0, OpCode::Query);
    response.add_query(Query::query(Name::from_ascii(name).ok()?, *wanted));
    EncodedRecords::new(&merge(response, message.clone()))
}

/// Roughly the memory that a response takes. `None` if it cannot be encoded.
fn size(message: &Message) -> Option<usize> {
    let records = message.answers.len() + message.authorities.len() + message.additionals.len();
    Some(records * size_of::<Record>() + message.to_vec().ok()?.len())
}

/// Lowers the TTLs of a response to [`KEEP_MAX`], as CoreDNS's `cache 30` does, so that clients cache no longer.
pub(crate) fn cap_ttls(message: &mut Message) {
    let max = u32::try_from(KEEP_MAX.as_secs()).unwrap_or(u32::MAX);
    records_mut(message).for_each(|record| record.ttl = record.ttl.min(max));
}

fn records_mut(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
}

/// How long a response may be cached: its smallest TTL, or the SOA's for a negative response (RFC 2308). `None` if it
/// is not cacheable.
fn lifetime(message: &Message) -> Option<Duration> {
    let seconds = match message.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain if !message.metadata.truncation => {
            if message.answers.is_empty() {
                message.authorities.iter().find_map(|record| match &record.data {
                    RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
                    _ => None,
                })?
            } else {
                message.answers.iter().map(|record| record.ttl).min()?
            }
        }
        ResponseCode::ServFail if !message.metadata.truncation => return Some(KEEP_FAILURE),
        _ => return None,
    };
    (seconds > 0).then(|| Duration::from_secs(seconds.into()).min(KEEP_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test(start_paused = true)]
    async fn large_responses_do_not_grow_the_cache_beyond_its_size() {
        let record = Record::from_rdata(Name::root(), 30, RData::A(Ipv4Addr::new(192, 0, 2, 1).into()));
        let mut large = Message::response(1, OpCode::Query);
        large.add_answers(vec![record; 2000]);
        let (cache, question) =
            (Cache::default(), |n: usize| (format!("{n}.example."), RecordType::A, Dnssec::default()));
        (0..50).for_each(|n| cache.put(question(n), &large));
        let records: usize =
            (0..50).filter_map(|n| cache.get(&question(n))).map(|kept| kept.answers.len()).sum();
        assert!((1..=8 << 20).contains(&(records * size_of::<Record>())), "{records} records");
    }

    #[tokio::test(start_paused = true)]
    async fn servfail_is_cached_for_five_seconds_and_refused_not_at_all() {
        let (cache, question) =
            (Cache::default(), ("a.example.".to_owned(), RecordType::A, Dnssec::default()));
        cache.put(question.clone(), &Message::error_msg(1, OpCode::Query, ResponseCode::Refused));
        assert!(cache.get(&question).is_none());
        cache.put(question.clone(), &Message::error_msg(1, OpCode::Query, ResponseCode::ServFail));
        tokio::time::advance(Duration::from_secs(4)).await;
        assert!(cache.get(&question).is_some());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(cache.get(&question).is_none());
    }
}
