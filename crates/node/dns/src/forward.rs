//! Forwards queries for names outside the cluster to upstream nameservers.
//!
//! Each attempt uses its own connected socket, so the source port is random and only that server can respond. A
//! response must match the query's random ID and its question. Identical queries [share](crate::coalesce) their attempts.

use crate::cache::{Cache, CacheKey, Dnssec, cap_ttls};
use crate::coalesce::Coalescer;
use crate::config::Config;
use crate::health::Health;
use crate::metrics;
use crate::resolv_conf::ResolvConf;
use crate::resolved;
use crate::wire::AddressQuery;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use isopod_connections::limits::Shares;
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

/// Maximum number of queries in flight, so that an unresponsive upstream cannot exhaust memory and sockets. One client
/// gets half, which is CoreDNS's usual limit.
const CONCURRENT_MAX: usize = 2000;

/// Timeouts per attempt and for all attempts. Clients give up after 5 s.
const TRY_TIMEOUT: Duration = Duration::from_millis(2000);
const TOTAL_TIMEOUT: Duration = Duration::from_millis(4500);

/// The EDNS payload size advertised upstream, which avoids fragmentation nearly everywhere (DNS flag day 2020).
pub(crate) const UDP_PAYLOAD_BYTES: u16 = 1232;

/// Timeout for all attempts while every server is down.
const DOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a query could not be answered.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error("no upstream nameserver: resolv.conf lists none, or only this server")]
    NoServer,
    #[error("too many concurrent upstream queries")]
    Busy,
    #[error("no upstream server answered")]
    Unanswered,
}

/// The forwarder.
pub(crate) struct Forwarder {
    resolv_conf: Mutex<ResolvConf>,
    /// The nameservers behind systemd-resolved. Only read while its stub is the first of `resolv_conf`.
    uplinks: Mutex<ResolvConf>,
    health: Arc<Mutex<Health>>,
    /// By client address, since this server does not know the namespaces of pods.
    slots: Shares,
    /// By question, and by whether the client uses TCP.
    in_progress: Coalescer<(CacheKey, bool), Result<Message, ForwardError>>,
    cache: Cache,
}

impl Forwarder {
    /// Forwards to the servers of the configured file, never to `own`.
    pub(crate) fn new(config: &Config, own: &[SocketAddr]) -> Self {
        // On the fallback port, the same address may be that of the host's own resolver.
        let own = own.iter().filter(|address| Some(address.port()) != config.fallback_port);
        let own = own.map(SocketAddr::ip).chain(config.service_ip).collect();
        Self::with(ResolvConf::new(config.resolv_conf.clone(), own))
    }

    pub(crate) fn with(resolv_conf: ResolvConf) -> Self {
        Self {
            uplinks: Mutex::new(resolv_conf.sibling(resolved::UPLINKS_FILE.into())),
            resolv_conf: Mutex::new(resolv_conf),
            health: Arc::default(),
            slots: Shares::new(CONCURRENT_MAX),
            in_progress: Coalescer::new(),
            cache: Cache::default(),
        }
    }

    /// Forgets all answers and failures, because other servers are responsible from now on.
    pub(crate) fn reset(&self) {
        self.cache.clear();
        self.in_progress.clear();
        *self.health.lock() = Health::default();
    }

    fn uses_resolved(&self) -> bool {
        self.resolv_conf.lock().servers().first() == Some(&resolved::STUB)
    }

    /// Every forwarded query starts at the cache, so that is where `resolv.conf` is refreshed.
    fn current_cache(&self) -> &Cache {
        let has_changed = self.resolv_conf.lock().refresh();
        let has_new_uplinks = self.uses_resolved() && self.uplinks.lock().refresh();
        if has_changed || has_new_uplinks {
            self.reset();
        }
        &self.cache
    }

    /// An answer from the cache.
    pub(crate) fn cached(&self, name: &Name, wanted: RecordType, dnssec: Dnssec) -> Option<Message> {
        let found = self.current_cache().get(&question(name, wanted, dnssec));
        match &found {
            Some(response) => metrics::cache_hit(!response.answers.is_empty()),
            None => metrics::cache_miss(),
        }
        found
    }

    /// Writes a response from the cache, and returns its code. A miss is counted by the general path, which follows.
    pub(crate) fn write_cached(
        &self,
        query: &AddressQuery<'_>,
        turn: usize,
        out: &mut Vec<u8>,
    ) -> Option<ResponseCode> {
        let (code, has_answers) = self.current_cache().write(query, turn, out)?;
        metrics::cache_hit(has_answers);
        Some(code)
    }

    /// Queries the `stub` servers, or else those of `resolv.conf`. `stream`: the client uses TCP and accepts responses of
    /// any length.
    pub(crate) async fn query_upstream(
        &self,
        client: IpAddr,
        stub: Option<&[SocketAddr]>,
        name: &Name,
        wanted: RecordType,
        dnssec: Dnssec,
        stream: bool,
    ) -> Result<Message, ForwardError> {
        let _slot = self.slots.take(&client.to_string()).ok_or(ForwardError::Busy)?;
        let forward = Box::pin(self.query_and_cache(stub, name, wanted, dnssec, stream));
        self.in_progress.run((question(name, wanted, dnssec), stream), forward).await
    }

    async fn query_and_cache(
        &self,
        stub: Option<&[SocketAddr]>,
        name: &Name,
        wanted: RecordType,
        dnssec: Dnssec,
        stream: bool,
    ) -> Result<Message, ForwardError> {
        let default = self.resolv_conf.lock().servers();
        let uplinks = (stub.is_none() && self.uses_resolved()).then(|| self.uplinks.lock().servers());
        let uplinks = uplinks.filter(|servers| !servers.is_empty());
        let direct = uplinks.as_deref().filter(|_| resolved::is_single_label(name));
        let servers = stub.or(direct).unwrap_or(&default);
        let mut answer = self.query_servers(servers, name, wanted, dnssec, stream).await?;
        if let Some(uplinks) = &uplinks
            && direct.is_none()
            && resolved::is_for_host_only(name, &answer)
        {
            answer = self.query_servers(uplinks, name, wanted, dnssec, stream).await?;
        }
        Ok(self.remember(name, wanted, dnssec, answer))
    }

    /// Caps the TTLs of a response, and caches it.
    pub(crate) fn remember(
        &self,
        name: &Name,
        wanted: RecordType,
        dnssec: Dnssec,
        mut answer: Message,
    ) -> Message {
        cap_ttls(&mut answer);
        self.cache.put(question(name, wanted, dnssec), &answer);
        answer
    }

    /// Asks the responsive servers first, and probes the silent ones.
    async fn query_servers(
        &self,
        servers: &[SocketAddr],
        name: &Name,
        wanted: RecordType,
        dnssec: Dnssec,
        stream: bool,
    ) -> Result<Message, ForwardError> {
        let plan = self.health.lock().plan(servers, Instant::now());
        if plan.order.is_empty() {
            return Err(ForwardError::NoServer);
        }
        for server in plan.probes {
            let (health, query) = (self.health.clone(), query(name, wanted, dnssec));
            tokio::spawn(async move {
                attempt(&health, server, &query).await;
            });
        }
        let limit = if plan.all_down { DOWN_TIMEOUT } else { TOTAL_TIMEOUT };
        let answer = timeout(limit, self.try_servers(&plan.order, name, wanted, dnssec, stream));
        answer.await.ok().flatten().ok_or(ForwardError::Unanswered)
    }

    /// Tries each server in turn, in two rounds. An error response is returned only if all fail.
    async fn try_servers(
        &self,
        servers: &[SocketAddr],
        name: &Name,
        wanted: RecordType,
        dnssec: Dnssec,
        stream: bool,
    ) -> Option<Message> {
        let mut failure = None;
        for server in servers.iter().chain(servers) {
            let query = query(name, wanted, dnssec);
            let mut answer = attempt(&self.health, *server, &query).await;
            if stream && answer.as_ref().is_some_and(|a| a.metadata.truncation) {
                let whole = timeout(TRY_TIMEOUT, over_tcp(*server, &query)).await;
                answer = whole.ok().and_then(Result::ok).or(answer);
            }
            match answer {
                Some(a)
                    if matches!(a.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused) =>
                {
                    failure = Some(a);
                }
                Some(answer) => return Some(answer),
                None => {}
            }
        }
        failure
    }
}

/// Sends one query over UDP, and records whether the server responded.
async fn attempt(health: &Mutex<Health>, server: SocketAddr, query: &Message) -> Option<Message> {
    metrics::FORWARDED.inc();
    let answer = timeout(TRY_TIMEOUT, over_udp(server, query)).await.ok().and_then(Result::ok);
    if answer.is_none() {
        if health.lock().missed(server, Instant::now()) {
            tracing::warn!(%server, "upstream DNS server does not answer");
        }
    } else if health.lock().answered(server) {
        tracing::info!(%server, "upstream DNS server answers again");
    }
    answer
}

fn question(name: &Name, wanted: RecordType, dnssec: Dnssec) -> CacheKey {
    (name.to_ascii().to_ascii_lowercase(), wanted, dnssec)
}

pub(crate) fn query(name: &Name, wanted: RecordType, dnssec: Dnssec) -> Message {
    let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.metadata.checking_disabled = dnssec.checking_disabled;
    query.add_query(Query::query(name.clone(), wanted));
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_PAYLOAD_BYTES).set_version(0).set_dnssec_ok(dnssec.wants_records);
    query.set_edns(edns);
    query
}

/// The message in `bytes`, if it is a response to `query`.
pub(crate) fn response_to(query: &Message, bytes: &[u8]) -> Option<Message> {
    Message::from_vec(bytes).ok().filter(|answer| matches(query, answer))
}

fn matches(query: &Message, answer: &Message) -> bool {
    answer.metadata.id == query.metadata.id
        && answer.metadata.message_type == MessageType::Response
        // The records of an update may be empty, which clients reject in an answer.
        && answer.metadata.op_code == query.metadata.op_code
        && match (&query.queries[..], &answer.queries[..]) {
            ([question], [answered]) => {
                question.query_type == answered.query_type
                    && question.query_class == answered.query_class
                    && question.name == answered.name
            }
            // Some servers leave the question out of an error.
            (_, []) => answer.metadata.response_code != ResponseCode::NoError,
            _ => false,
        }
}

fn invalid(error: impl ToString) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, error.to_string())
}

async fn over_udp(server: SocketAddr, query: &Message) -> std::io::Result<Message> {
    let socket = UdpSocket::from_std(isopod_connections::udp::connect(server)?)?;
    socket.send(&query.to_vec().map_err(invalid)?).await?;
    let mut buffer = vec![0; usize::from(UDP_PAYLOAD_BYTES).max(4096)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // After a stray or forged datagram, go on waiting for the real one.
        if let Some(answer) = response_to(query, &buffer[..length]) {
            return Ok(answer);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Message) -> std::io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let bytes = query.to_vec().map_err(invalid)?;
    let length = u16::try_from(bytes.len()).map_err(invalid)?;
    stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(length)];
    stream.read_exact(&mut buffer).await?;
    response_to(query, &buffer).ok_or_else(|| invalid("response is malformed or does not match the query"))
}

#[cfg(test)]
mod tests;
