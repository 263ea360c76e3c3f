//! The recorded history of client operations: the only input of the checkers.
//!
//! It does not depend on how it was produced, so the same code checks simulated runs and runs of real processes. Times
//! are nanoseconds on the recorder's clock.

use std::fmt;

use bytes::Bytes;
use isopod_kv::{
    DeleteRangeRequest, DeleteRangeResponse, Event, LeaseGrantRequest, PutRequest, PutResponse, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse,
};

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Read a range.
    Range(RangeRequest),
    /// Write one key.
    Put(PutRequest),
    /// Delete a range.
    Delete(DeleteRangeRequest),
    /// Compare and write.
    Txn(TxnRequest),
    /// Grant a lease.
    Grant(LeaseGrantRequest),
    /// Renew a lease.
    KeepAlive(i64),
    /// Revoke a lease.
    Revoke(i64),
}

/// The response to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallResponse {
    /// To [`Call::Range`].
    Range(RangeResponse),
    /// To [`Call::Put`].
    Put(PutResponse),
    /// To [`Call::Delete`].
    Delete(DeleteRangeResponse),
    /// To [`Call::Txn`].
    Txn(TxnResponse),
    /// To [`Call::Grant`].
    Grant {
        /// Revision of the header.
        revision: i64,
        /// The lease.
        id: i64,
        /// Its time, in seconds.
        ttl_s: i64,
    },
    /// To [`Call::KeepAlive`].
    KeepAlive {
        /// Time from now on, in seconds.
        ttl_s: i64,
    },
    /// To [`Call::Revoke`].
    Revoke {
        /// Revision of the header.
        revision: i64,
    },
}

impl CallResponse {
    /// The revision of the header; none where it says nothing about order.
    pub fn revision(&self) -> Option<i64> {
        let header = match self {
            CallResponse::Range(response) => &response.header,
            CallResponse::Put(response) => &response.header,
            CallResponse::Delete(response) => &response.header,
            CallResponse::Txn(response) => &response.header,
            CallResponse::Grant { revision, .. } | CallResponse::Revoke { revision } => {
                return Some(*revision);
            }
            CallResponse::KeepAlive { .. } => return None,
        };
        Some(header.as_ref().map_or(0, |header| header.revision))
    }
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With a response.
    Answered(CallResponse),
    /// With an error that guarantees that it never takes effect.
    Refused(String),
    /// Indeterminate: it may have taken effect, may do so later, or never.
    Unknown,
}

/// A request from beginning to end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client, which has one request at a time.
    pub client: u32,
    /// Equal for requests of one client to one run of one member: between two of them the member has not restarted.
    pub session: u64,
    /// When the request was sent.
    pub invoked_ns: u64,
    /// When the outcome was known; for [`Outcome::Unknown`], when the client stopped waiting.
    pub returned_ns: u64,
    /// The request.
    pub call: Call,
    /// Its outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// The answer, if there was one.
    pub fn answer(&self) -> Option<&CallResponse> {
        match &self.outcome {
            Outcome::Answered(answer) => Some(answer),
            _ => None,
        }
    }

    /// Whether this is a serializable read, which may be stale.
    pub fn is_serializable(&self) -> bool {
        matches!(&self.call, Call::Range(request) if request.serializable)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} at {} us: ", self.client, self.invoked_ns / 1000)?;
        match &self.call {
            Call::Range(request) => {
                let kind = if request.serializable { "serializable range" } else { "range" };
                write!(f, "{kind} {}", Key(&request.key))?;
                if request.revision > 0 {
                    write!(f, " at {}", request.revision)?;
                }
            }
            Call::Put(request) => write!(f, "put {} = {}", Key(&request.key), Key(&request.value))?,
            Call::Delete(request) => write!(f, "delete {}..{}", Key(&request.key), Key(&request.range_end))?,
            Call::Txn(request) => {
                let first = request.compare.first().map_or(&[][..], |compare| &compare.key);
                write!(f, "txn on {} ({} compares)", Key(first), request.compare.len())?;
            }
            Call::Grant(request) => write!(f, "grant {:x} {} s", request.id, request.ttl)?,
            Call::KeepAlive(id) => write!(f, "keep {id:x} alive")?,
            Call::Revoke(id) => write!(f, "revoke {id:x}")?,
        }
        match &self.outcome {
            Outcome::Answered(answer) => {
                write!(
                    f,
                    " -> revision {} at {} us",
                    answer.revision().unwrap_or_default(),
                    self.returned_ns / 1000
                )
            }
            Outcome::Refused(error) => write!(f, " -> {error}"),
            Outcome::Unknown => write!(f, " -> unknown"),
        }
    }
}

/// How much of a key or value is shown.
const KEY_SHOWN_BYTES: usize = 24;

/// A key in messages.
pub(crate) struct Key<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(KEY_SHOWN_BYTES)];
        write!(f, "{}", shown.escape_ascii())?;
        f.write_str(if shown.len() < self.0.len() { "…" } else { "" })
    }
}

/// Everything that a watcher received. After a reconnect it resumes after the last revision that it knows to be
/// complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watch {
    /// The client.
    pub client: u32,
    /// The key, or the first key.
    pub key: Bytes,
    /// Empty for one key, else the end of the range.
    pub range_end: Bytes,
    /// The first revision that the watcher is to see.
    pub start_revision: i64,
    /// Whether previous versions were asked for.
    pub prev_kv: bool,
    /// The responses, in order.
    pub deliveries: Vec<Delivery>,
}

/// One response of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// When it came.
    pub at_ns: u64,
    /// Revision of the header.
    pub revision: i64,
    /// The events. Empty for a progress notification, which confirms all events up to the revision.
    pub events: Vec<Event>,
}

/// The record of a run, which the checkers examine.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All requests, in any order.
    pub operations: Vec<Operation>,
    /// All watches.
    pub watches: Vec<Watch>,
    /// Every change from the first revision on, as the healed cluster reports it at the end.
    pub events: Vec<Event>,
    /// The highest revision that may have been compacted. Earlier events may be unavailable.
    pub compacted: i64,
    /// How much slower or quicker than the recorder's a member's clock may run, in thousandths.
    pub skew_permille: u64,
}
