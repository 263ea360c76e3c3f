//! A small cache of forwarded answers.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of cached responses, 1 to 2 MB in total.
const ENTRIES_MAX: usize = 4096;

/// Cap on the TTL of cached responses, so that pods do not see stale records for long.
const KEEP_MAX: Duration = Duration::from_secs(30);

/// Lower-case name, record type, and whether DNSSEC records were requested.
pub(crate) type CacheKey = (String, RecordType, bool);

struct Entry {
    message: Message,
    stored: Instant,
    until: Instant,
}

/// The cache.
#[derive(Default)]
pub(crate) struct Cache(Mutex<HashMap<CacheKey, Entry>>);

impl Cache {
    /// An unexpired response, with its TTLs reduced by the time spent in the cache.
    pub(crate) fn get(&self, question: &CacheKey) -> Option<Message> {
        let now = Instant::now();
        let (mut message, age) = {
            let entries = self.0.lock();
            let entry = entries.get(question).filter(|entry| entry.until > now)?;
            (entry.message.clone(), now - entry.stored)
        };
        let seconds = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        for record in records_mut(&mut message) {
            record.decrement_ttl(seconds);
        }
        Some(message)
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Caches a response for its TTL.
    pub(crate) fn put(&self, question: CacheKey, message: &Message) {
        let Some(keep) = lifetime(message) else { return };
        let now = Instant::now();
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| entry.until > now);
        }
        if entries.len() >= ENTRIES_MAX {
            // Nothing has expired, so a client is querying ever new names. Clearing costs one query per entry.
            entries.clear();
        }
        entries.insert(question, Entry { message: message.clone(), stored: now, until: now + keep });
    }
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
        _ => return None,
    };
    (seconds > 0).then(|| Duration::from_secs(seconds.into()).min(KEEP_MAX))
}
