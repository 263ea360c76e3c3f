//! Limits the response data that the server has produced and its clients have not taken.
//!
//! A chunk counts from when it is handed to the HTTP library until that drops it. Near the limit, the connections with
//! the oldest chunks are closed, which is the only way to take a chunk back; clients then resume their watches. At the
//! limit, streamed bodies wait. Buffered bodies, such as the response to a Lease renewal, never do.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

use crate::body::{Body, BoxError};

/// Unsent bytes at which streamed bodies wait: two watch chunks for each of 5,000 nodes, and some lists.
pub(super) const UNSENT_BYTES_MAX: usize = 192 << 20;
/// How long a chunk must have waited before its connection may be closed. A client that reads takes it much sooner.
const STALL_MIN: Duration = Duration::from_secs(2);
/// The time between two searches for stalled connections, which visit all of them, and between two attempts of a body.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The unsent data of a server.
pub(crate) struct Unsent {
    bytes: AtomicUsize,
    bytes_max: usize,
    connections: Mutex<HashMap<u64, Weak<Account>>>,
    next_id: AtomicU64,
    /// The earliest time of the next search for stalled connections.
    next_search: Mutex<Instant>,
}

impl Unsent {
    pub(super) fn new(bytes_max: usize) -> Arc<Unsent> {
        let (bytes, connections, next_id) = Default::default();
        Arc::new(Unsent { bytes, bytes_max, connections, next_id, next_search: Mutex::new(Instant::now()) })
    }

    /// The account of a new connection.
    pub(crate) fn open(self: &Arc<Self>) -> Arc<Account> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (bytes, chunks, evicted) = Default::default();
        let account = Arc::new(Account { server: Arc::clone(self), id, bytes, chunks, evicted });
        self.connections.lock().insert(id, Arc::downgrade(&account));
        account
    }

    /// Whether more may be produced. Eviction starts below the limit, so that clients that read rarely wait.
    fn make_room(&self) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes > self.bytes_max / 4 * 3 {
            self.evict(bytes - self.bytes_max / 2);
        }
        bytes < self.bytes_max
    }

    /// Closes the connections that have stalled longest, until they add up to `excess` bytes.
    fn evict(&self, mut excess: usize) {
        let now = Instant::now();
        match self.next_search.try_lock() {
            Some(mut next) if *next <= now => *next = now + RETRY_INTERVAL,
            _ => return,
        }
        // Dropping an account takes the lock, so none is dropped under it.
        let accounts: Vec<_> = self.connections.lock().values().filter_map(Weak::upgrade).collect();
        let mut stalled: Vec<_> = accounts
            .iter()
            .filter_map(|account| Some((*account.chunks.lock().front()?, account)))
            .filter(|(since, _)| *since + STALL_MIN <= now)
            .collect();
        stalled.sort_unstable_by_key(|(since, _)| *since);
        let mut connections = 0;
        for (_, account) in stalled {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(account.bytes.load(Ordering::Relaxed));
            account.evicted.notify_one();
            connections += 1;
        }
        if connections > 0 {
            tracing::warn!(
                connections,
                "too much unsent response data, closing connections that do not read"
            );
        }
    }
}

/// The unsent data of a connection.
pub(crate) struct Account {
    server: Arc<Unsent>,
    id: u64,
    bytes: AtomicUsize,
    /// When each unsent chunk was produced, oldest first.
    chunks: Mutex<VecDeque<Instant>>,
    evicted: Notify,
}

impl Account {
    /// Completes when the connection must be closed.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// A body whose chunks count against the limit.
    pub(crate) fn meter(self: Arc<Self>, body: Body) -> MeteredBody {
        MeteredBody { body, account: self, pause: None }
    }

    fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.server.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        let mut chunks = self.chunks.lock();
        let since = Instant::now();
        chunks.push_back(since);
        Bytes::from_owner(CountedChunk { bytes, since, account: Arc::clone(self) })
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.server.connections.lock().remove(&self.id);
    }
}

struct CountedChunk {
    bytes: Bytes,
    since: Instant,
    account: Arc<Account>,
}

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedChunk {
    fn drop(&mut self) {
        self.account.bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        self.account.server.bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        let mut chunks = self.account.chunks.lock();
        if let Ok(at) = chunks.binary_search(&self.since) {
            chunks.remove(at);
        }
    }
}

/// A response body on a connection.
pub(crate) struct MeteredBody {
    body: Body,
    account: Arc<Account>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        while !this.account.server.make_room() && !matches!(this.body, Body::Full(_)) {
            let pause = this.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(RETRY_INTERVAL)));
            ready!(pause.as_mut().poll(context));
            this.pause = None;
        }
        this.pause = None;
        let frame = Pin::new(&mut this.body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|bytes| this.account.count(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;

    fn endless(account: &Arc<Account>, bytes: usize) -> MeteredBody {
        Arc::clone(account).meter(Body::Chunks(Box::new(std::iter::repeat(Bytes::from(vec![0; bytes])))))
    }

    #[tokio::test(start_paused = true)]
    async fn streams_wait_at_the_limit_until_the_longest_stalled_connection_is_closed() {
        let unsent = Unsent::new(1000);
        let [oldest, slow, healthy] = [(); 3].map(|()| unsent.open());
        let first = endless(&oldest, 600).frame().await;
        tokio::time::advance(RETRY_INTERVAL / 100).await;
        let second = endless(&slow, 400).frame().await;

        let mut watch = endless(&healthy, 10);
        assert!(watch.frame().now_or_never().is_none());
        assert!(Arc::clone(&healthy).meter(Body::full("lease")).frame().now_or_never().is_some());
        assert!(oldest.evicted().now_or_never().is_none(), "it may still be reading");

        tokio::select! {
            _ = watch.frame() => panic!("there is no room"),
            () = oldest.evicted() => drop(first),
        }
        assert!(watch.frame().await.is_some());
        assert!([&slow, &healthy].iter().all(|account| account.evicted().now_or_never().is_none()));

        drop((second, watch, oldest, slow, healthy));
        assert_eq!((unsent.bytes.load(Ordering::Relaxed), unsent.connections.lock().len()), (0, 0));
    }
}
