//! Resolves a DNS query message into a response.

pub(crate) mod fast;

use crate::cache::Dnssec;
use crate::forward::{Forwarder, UDP_PAYLOAD_BYTES};
use crate::metrics::FORWARD_FAILURES;
use crate::rules::Rules;
use crate::zone::{Lookup, Zone, rotate};
use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use parking_lot::RwLock;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of CNAMEs followed; a longer chain is treated as a loop.
const ALIASES_MAX: usize = 8;

/// The UDP payload size that every client accepts.
pub(crate) const PAYLOAD_BYTES_MIN: u16 = 512;

/// Answers requests.
pub(crate) struct Resolver {
    zone: Arc<Zone>,
    forwarder: Forwarder,
    rules: RwLock<Arc<Rules>>,
    /// Counts lookups, for [`turn`].
    lookups: AtomicU64,
}

/// The next step in resolving a request.
pub(crate) enum Step {
    /// The answer.
    Done(Message),
    /// The query must be forwarded upstream.
    Forward(PendingQuery),
    /// The message is not a query and gets no response.
    Ignore,
}

/// A partly resolved request: the answer so far, and the name to look up next.
pub(crate) struct PendingQuery {
    answer: Message,
    next: Name,
    wanted: RecordType,
    dnssec: Dnssec,
    aliases: usize,
    /// A query is rewritten at most once, since the target of a wildcard may match that wildcard.
    rewritten: bool,
    /// How far the addresses of `next` are rotated.
    turn: usize,
}

impl PendingQuery {
    /// The answer, given the upstream response.
    pub(crate) fn complete(self, mut upstream: Message) -> Message {
        rotate_addresses(&mut upstream.answers, self.turn);
        merge(self.answer, upstream)
    }
}

impl Resolver {
    pub(crate) fn new(zone: Arc<Zone>, forwarder: Forwarder) -> Self {
        Self { zone, forwarder, rules: RwLock::default(), lookups: AtomicU64::new(0) }
    }

    /// Replaces the administrator's rules.
    pub(crate) fn set_rules(&self, rules: Rules) {
        if **self.rules.read() != rules {
            *self.rules.write() = Arc::new(rules);
            self.forwarder.reset();
        }
    }

    /// Resolves from the zone and the cache; takes microseconds and never blocks. Also returns the size limit of a UDP
    /// response.
    pub(crate) fn begin(&self, request: &[u8]) -> (Step, usize) {
        let parsed = Message::from_vec(request);
        let edns = parsed.as_ref().ok().and_then(|message| message.edns.as_ref());
        let payload = edns
            .map_or(PAYLOAD_BYTES_MIN, |edns| edns.max_payload().clamp(PAYLOAD_BYTES_MIN, UDP_PAYLOAD_BYTES));
        (self.begin_parsed(parsed, request), usize::from(payload))
    }

    fn begin_parsed(&self, parsed: Result<Message, impl Sized>, request: &[u8]) -> Step {
        let request = match parsed {
            Ok(request) => request,
            // A malformed query gets an error response only if it has a header.
            Err(_) => match request.get(..4) {
                Some([hi, lo, flags, _]) if flags & 0x80 == 0 => {
                    let id = u16::from_be_bytes([*hi, *lo]);
                    return Step::Done(Message::error_msg(id, OpCode::Query, ResponseCode::FormErr));
                }
                _ => return Step::Ignore,
            },
        };
        if request.metadata.message_type != MessageType::Query {
            return Step::Ignore;
        }
        let answer = blank_answer(&request);
        let refuse = |mut answer: Message, code| {
            answer.metadata.response_code = code;
            Step::Done(answer)
        };
        if request.metadata.op_code != OpCode::Query {
            return refuse(answer, ResponseCode::NotImp);
        }
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return refuse(answer, ResponseCode::BADVERS);
        }
        let [query] = &request.queries[..] else {
            return refuse(answer, ResponseCode::FormErr);
        };
        if query.query_class != DNSClass::IN || is_transfer(query) {
            return refuse(answer, ResponseCode::Refused);
        }
        let pending = PendingQuery {
            answer,
            next: query.name.clone(),
            wanted: query.query_type,
            dnssec: Dnssec {
                wants_records: request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
                checking_disabled: request.metadata.checking_disabled,
            },
            aliases: 0,
            rewritten: false,
            turn: 0,
        };
        self.advance(pending)
    }

    /// Looks up the next name in the hosts, the rewrites and the zone, in this order.
    fn lookup(&self, pending: &mut PendingQuery) -> Lookup {
        pending.turn = turn(self.lookups.fetch_add(1, Ordering::Relaxed));
        let (rules, name, wanted) = (self.rules.read(), &pending.next, pending.wanted);
        if let Some(mut host) = rules.host(name, wanted) {
            if let Lookup::Records(answers, _) = &mut host {
                rotate_addresses(answers, pending.turn);
            }
            return host;
        }
        if !pending.rewritten
            && let Some(alias) = rules.rewrite(name)
        {
            pending.rewritten = true;
            return alias;
        }
        match self.zone.lookup(name, wanted, pending.turn) {
            // After the zone, so that a further name for a cluster IP does not replace its PTR record.
            Lookup::NotOurs => rules.reverse(name, wanted).unwrap_or(Lookup::NotOurs),
            ours => ours,
        }
    }

    /// Continues until the answer is complete or needs an upstream query.
    fn advance(&self, mut pending: PendingQuery) -> Step {
        loop {
            let lookup = self.lookup(&mut pending);
            let PendingQuery { answer, next, .. } = &mut pending;
            match lookup {
                Lookup::NotOurs => break,
                Lookup::NoName => {
                    answer.metadata.authoritative = true;
                    answer.metadata.response_code = ResponseCode::NXDomain;
                    answer.add_authority(self.zone.soa_above(next));
                    return Step::Done(pending.answer);
                }
                Lookup::NoData => {
                    answer.metadata.authoritative = true;
                    answer.add_authority(self.zone.soa_above(next));
                    return Step::Done(pending.answer);
                }
                Lookup::Records(answers, additionals) => {
                    answer.metadata.authoritative = true;
                    answer.add_answers(answers);
                    answer.add_additionals(additionals);
                    return Step::Done(pending.answer);
                }
                Lookup::Alias(record, target) => {
                    answer.metadata.authoritative = true;
                    answer.add_answer(record);
                    *next = target;
                    pending.aliases += 1;
                    if pending.wanted == RecordType::CNAME {
                        return Step::Done(pending.answer);
                    }
                    if pending.aliases > ALIASES_MAX {
                        pending.answer.metadata.response_code = ResponseCode::ServFail;
                        return Step::Done(pending.answer);
                    }
                }
            }
        }
        match self.forwarder.cached(&pending.next, pending.wanted, pending.dnssec) {
            Some(cached) => Step::Done(pending.complete(cached)),
            None => Step::Forward(pending),
        }
    }

    /// Completes a request by querying upstream. `stream`: the client uses TCP and accepts responses of any length.
    pub(crate) async fn finish(&self, pending: PendingQuery, client: IpAddr, stream: bool) -> Message {
        let rules = self.rules.read().clone();
        let stub = rules.stub_servers(&pending.next);
        match self
            .forwarder
            .query_upstream(client, stub, &pending.next, pending.wanted, pending.dnssec, stream)
            .await
        {
            Ok(upstream) => pending.complete(upstream),
            Err(error) => {
                tracing::debug!(name = %pending.next, error = %error, "failed to forward DNS query");
                FORWARD_FAILURES.inc();
                let mut answer = pending.answer;
                answer.metadata.response_code = ResponseCode::ServFail;
                answer
            }
        }
    }
}

/// How far the records of an answer are rotated after this many lookups: pseudorandomly (splitmix64), as CoreDNS shuffles
/// them. By the count itself, a client that sends A and AAAA together would always get the same of two addresses first.
fn turn(lookups: u64) -> usize {
    let mut bits = lookups.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits ^ (bits >> 31)) as usize
}

/// Rotates each set of A or AAAA records in its place, so that aliases stay before their targets.
fn rotate_addresses(answers: &mut [Record], turn: usize) {
    answers.chunk_by_mut(is_same_address_set).for_each(|set| rotate(set, turn));
}

/// Whether two records are addresses whose bytes can differ only in the TTL and the data.
pub(crate) fn is_same_address_set(one: &Record, other: &Record) -> bool {
    matches!((&one.data, &other.data), (RData::A(_), RData::A(_)) | (RData::AAAA(_), RData::AAAA(_)))
        && one.dns_class == other.dns_class
        && one.name.eq_case(&other.name)
}

fn is_transfer(query: &Query) -> bool {
    matches!(query.query_type, RecordType::AXFR | RecordType::IXFR)
}

/// An answer without records to `request`.
fn blank_answer(request: &Message) -> Message {
    let mut answer = Message::response(request.metadata.id, request.metadata.op_code);
    answer.metadata = Metadata::response_from_request(&request.metadata);
    answer.metadata.recursion_available = true;
    // Several questions are an error. Repeating them could make the response many times as large as the request.
    if let [query] = &request.queries[..] {
        answer.add_query(query.clone());
    }
    if let Some(theirs) = &request.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_PAYLOAD_BYTES).set_version(0).set_dnssec_ok(theirs.flags().dnssec_ok);
        answer.set_edns(edns);
    }
    answer
}

/// Merges the upstream response into the answer.
pub(crate) fn merge(mut answer: Message, upstream: Message) -> Message {
    let code = upstream.metadata.response_code;
    // An extended code is about the upstream exchange. Without EDNS, BADVERS would read as NOERROR.
    answer.metadata.response_code = if code.high() == 0 { code } else { ResponseCode::ServFail };
    answer.metadata.truncation = upstream.metadata.truncation;
    answer.metadata.authentic_data = upstream.metadata.authentic_data;
    // Only the CNAME records added here are authoritative.
    answer.metadata.authoritative = false;
    answer.add_answers(upstream.answers);
    answer.add_authorities(upstream.authorities);
    answer.add_additionals(upstream.additionals);
    answer
}
