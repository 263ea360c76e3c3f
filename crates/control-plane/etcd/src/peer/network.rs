//! Outgoing peer connections, one per peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::StatusCode;
use isopod_backoff::Backoff;
use isopod_etcd_core::WantedValue;
use isopod_kv::Member;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::client::{self, Failure, Tls};
use super::outbox::Outbox;
use super::snapshot;
use crate::engine::{Engine, RuntimeState, Transport};
use crate::member::{Input, OutgoingSnapshot, PeerMessage, Shared};
use crate::metrics;
use crate::stream::Stream;

/// The initial and maximum reconnect backoff.
const BACK_OFF_MIN: Duration = Duration::from_millis(50);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);
/// The interval between liveness and latency probes, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The connection is closed if a probe is not answered within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many refused reconnects are reported as the exit of the peer's process. The first report may overtake the peer's
/// last messages, which would restore it as the leader.
const EXIT_REPORTS_MAX: u32 = 3;
/// Limit on peers that are not in the local member list yet.
const UNKNOWN_PEERS_MAX: usize = 8;
/// The delay before a failed snapshot is retried.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);
/// Limit on fetching one value.
const VALUE_TIMEOUT: Duration = Duration::from_secs(20);

/// The outgoing connections to all peers.
pub(super) struct Network {
    shared: Arc<Shared>,
    live: Arc<RuntimeState>,
    tls: Tls,
    shutdown: CancellationToken,
    runtime: tokio::runtime::Handle,
    peers: Mutex<BTreeMap<u64, Peer>>,
}

struct Peer {
    outbox: Arc<Outbox>,
    /// The URLs to dial, in order.
    urls: watch::Sender<Vec<String>>,
    listed: Vec<String>,
    announced: Option<String>,
    task: AbortHandle,
    /// Whether the peer is missing from the local member list.
    unheard_of: bool,
}

impl Peer {
    /// Reconnects if the URLs to dial have changed.
    fn update_urls(&self) {
        let unlisted = self.announced.iter().filter(|url| !self.listed.contains(url));
        let wanted: Vec<String> = unlisted.chain(&self.listed).cloned().collect();
        self.urls.send_if_modified(|urls| std::mem::replace(urls, wanted.clone()) != wanted);
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Network {
    /// To be called within a runtime.
    pub(super) fn new(engine: &Engine, tls: Tls, shutdown: CancellationToken) -> Network {
        let runtime = tokio::runtime::Handle::current();
        let (shared, live) = (engine.shared().clone(), engine.live().clone());
        let network = Network { shared, live, tls, shutdown, runtime, peers: Mutex::default() };
        let members = network.shared.membership.read().list();
        network.set_members(members);
        network
    }

    fn start(&self, id: u64, listed: Vec<String>, unheard_of: bool) -> Peer {
        let (urls, urls_seen) = watch::channel(listed.clone());
        let metrics = metrics::Peer::new(self.shared.member_id, id);
        let outbox = Arc::new(Outbox::new(metrics.clone()));
        let link = Link {
            id,
            metrics,
            shared: self.shared.clone(),
            live: self.live.clone(),
            tls: self.tls.clone(),
            urls: urls_seen,
            outbox: outbox.clone(),
        };
        let shutdown = self.shutdown.clone();
        let task = self.runtime.spawn(async move {
            let outbox = link.outbox.clone();
            tokio::select! {
                () = link.run() => {}
                () = shutdown.cancelled() => {}
            }
            outbox.disconnect();
        });
        Peer { outbox, urls, listed, announced: None, task: task.abort_handle(), unheard_of }
    }
}

impl Transport for Network {
    fn send(&self, to: u64, message: PeerMessage) -> bool {
        let outbox = self.peers.lock().get(&to).map(|peer| peer.outbox.clone());
        outbox.is_some_and(|outbox| outbox.send(&message))
    }

    fn send_snapshot(&self, snapshot: OutgoingSnapshot) {
        let to = snapshot.to();
        let urls = self.peers.lock().get(&to).map(|peer| peer.urls.borrow().clone()).unwrap_or_default();
        let (shared, live) = (self.shared.clone(), self.live.clone());
        let (tls, shutdown) = (self.tls.clone(), self.shutdown.clone());
        let metrics = metrics::Peer::new(self.shared.member_id, to);
        self.runtime.spawn(async move {
            let delivered = tokio::select! {
                sent = snapshot::send(&shared, &metrics, tls, urls, snapshot) => sent,
                () = shutdown.cancelled() => return,
            };
            metrics.snapshot_sent(delivered.is_ok());
            if let Err(error) = &delivered {
                metrics.not_sent();
                tracing::warn!(peer = format!("{to:x}"), %error, "failed to send snapshot to peer");
                // Raft retries as soon as the failure is reported, however large the snapshot is.
                tokio::time::sleep(SNAPSHOT_RETRY).await;
            }
            live.queue.push_input(Input::SnapshotSent { to, delivered: delivered.is_ok() }, 0);
            // Compacted history was pinned during the transfer, and can be freed now.
            live.queue.nudge();
        });
    }

    fn fetch_value(&self, from: u64, wanted: WantedValue) -> BoxFuture<'static, Option<Bytes>> {
        let urls = self.peers.lock().get(&from).map(|peer| peer.urls.borrow().clone()).unwrap_or_default();
        let (ids, tls) = ((self.shared.cluster_id, self.shared.member_id, from), self.tls.clone());
        Box::pin(async move {
            for url in &urls {
                if let Ok(Ok(value)) =
                    tokio::time::timeout(VALUE_TIMEOUT, client::fetch_value(url, tls.as_ref(), ids, &wanted))
                        .await
                {
                    return Some(value);
                }
            }
            None
        })
    }

    fn set_members(&self, members: Vec<Member>) {
        let mut peers = self.peers.lock();
        let others = || members.iter().filter(|member| member.id != self.shared.member_id);
        let removed = |id: &u64| self.shared.membership.read().is_removed(*id);
        peers.retain(|id, peer| others().any(|member| member.id == *id) || (peer.unheard_of && !removed(id)));
        for Member { id, peer_urls, .. } in others() {
            match peers.get_mut(id) {
                Some(peer) => {
                    peer.unheard_of = false;
                    peer.listed.clone_from(peer_urls);
                    peer.update_urls();
                }
                None => {
                    peers.insert(*id, self.start(*id, peer_urls.clone(), false));
                }
            }
        }
    }

    fn meet(&self, id: u64, urls: Vec<String>) {
        let mut peers = self.peers.lock();
        let unheard_of = peers.values().filter(|peer| peer.unheard_of).count();
        if unheard_of < UNKNOWN_PEERS_MAX && !peers.contains_key(&id) {
            tracing::info!(
                peer = format!("{id:x}"),
                ?urls,
                "received a connection from a member that is not in the local member list yet"
            );
            peers.insert(id, self.start(id, urls, true));
        }
    }

    fn set_announced_url(&self, id: u64, url: &str) {
        if let Some(peer) = self.peers.lock().get_mut(&id) {
            peer.announced = Some(url.to_owned());
            peer.update_urls();
        }
    }
}

/// Maintains the connection to one peer.
struct Link {
    id: u64,
    metrics: metrics::Peer,
    shared: Arc<Shared>,
    live: Arc<RuntimeState>,
    tls: Tls,
    urls: watch::Receiver<Vec<String>>,
    outbox: Arc<Outbox>,
}

impl Link {
    async fn run(mut self) {
        let mut backoff = Backoff::new(BACK_OFF_MIN, BACK_OFF_MAX);
        let mut attempt = 0;
        let mut urls: Vec<String> = Vec::new();
        let mut silent = false;
        // How many more times to report that the peer's process has exited.
        let mut ended_left = 0;
        loop {
            let current = self.urls.borrow_and_update().clone();
            if current != urls {
                (urls, attempt) = (current, 0);
            }
            let (cluster, own) = (self.shared.cluster_id, self.shared.member_id);
            let opened = match urls.get(attempt % urls.len().max(1)) {
                Some(url) => {
                    let (config, own_urls) = (&self.shared.config, self.own_urls());
                    let announced = config.peer_urls.first().filter(|_| config.announce_peer_url);
                    let from = (own, own_urls.as_slice(), announced);
                    tokio::select! {
                        opened = client::open(url, self.tls.as_ref(), cluster, from, self.id) => opened,
                        // Dialling an address that the peer has left takes seconds to fail.
                        Ok(()) = self.urls.changed() => continue,
                    }
                }
                None => Err(Failure::Unreachable(std::io::Error::other("member has no peer URL"))),
            };
            let delay = match opened {
                Ok(stream) => {
                    tracing::debug!(peer = format!("{:x}", self.id), "connected to peer");
                    let since = Instant::now();
                    self.send_until_closed(stream).await;
                    self.outbox.disconnect();
                    silent = false;
                    ended_left = EXIT_REPORTS_MAX;
                    backoff.reset();
                    // Reconnect immediately to the same address: a refusal means that the peer's process has exited.
                    // Back off if the peer keeps closing connections.
                    if since.elapsed() > BACK_OFF_MAX { Duration::ZERO } else { backoff.next_delay() }
                }
                Err(failure) => {
                    if ended_left > 0 && failure.is_connection_refused() {
                        ended_left -= 1;
                        self.live.queue.push_input(Input::Ended { peer: self.id }, 0);
                    }
                    self.failed(&failure, std::mem::replace(&mut silent, true));
                    attempt += 1;
                    backoff.next_delay()
                }
            };
            self.live.queue.push_input(Input::Unreachable { peer: self.id }, 0);
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                // The peer's URLs have changed.
                changed = self.urls.changed() => if changed.is_err() { return },
            }
        }
    }

    fn own_urls(&self) -> Vec<String> {
        let membership = self.shared.membership.read();
        membership.get(self.shared.member_id).map(|member| member.peer_urls.clone()).unwrap_or_default()
    }

    /// Logs a failed connection, unless it is a repeated failure.
    fn failed(&self, failure: &Failure, silent: bool) {
        let peer = format!("{:x}", self.id);
        match failure {
            Failure::Refused(StatusCode::GONE) => {
                tracing::warn!(peer, "peer reports that this member has been removed from the cluster");
                self.live.removed.cancel();
            }
            _ if silent => {}
            Failure::Refused(status) => tracing::warn!(peer, %status, "peer rejected the connection"),
            Failure::Unreachable(error) => tracing::warn!(peer, %error, "failed to connect to peer"),
        }
    }

    /// Sends messages until the connection closes or the peer's URLs change.
    async fn send_until_closed(&mut self, stream: Box<dyn Stream>) {
        let (mut reader, writer) = tokio::io::split(stream);
        self.outbox.connect(Box::pin(writer));
        self.live.queue.push_input(Input::Connected { peer: self.id }, 0);
        let _active = self.metrics.connected();
        // When the pending probe was sent, and when the next probe or its timeout is due.
        let mut probe_sent_at = None;
        let mut due = Instant::now();
        // Nothing comes back but answers to probes.
        let mut answers = [0; 64];
        loop {
            tokio::select! {
                () = std::future::poll_fn(|cx| self.outbox.poll_failed(cx)) => return,
                read = reader.read(&mut answers) => match read {
                    Ok(0) | Err(_) => return,
                    Ok(_) => {
                        if let Some(probe_sent_at) = probe_sent_at.take() {
                            let took: Duration = Instant::now() - probe_sent_at;
                            self.metrics.answered(took);
                            due = probe_sent_at + PROBE_INTERVAL;
                        }
                    }
                },
                () = tokio::time::sleep_until(due) => {
                    if probe_sent_at.is_some() {
                        tracing::warn!(peer = format!("{:x}", self.id), "peer stopped responding");
                        return;
                    }
                    let now = Instant::now();
                    (probe_sent_at, due) = (Some(now), now + PROBE_TIMEOUT);
                    self.outbox.probe();
                }
                _ = self.urls.changed() => return,
            }
        }
    }
}
