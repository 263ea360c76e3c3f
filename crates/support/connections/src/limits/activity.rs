//! Decides when an HTTP connection ends.
//!
//! As upstream's API server does, a server sends GOAWAY on an HTTP/2 connection that has had no open request for 90 s,
//! and after a request that is anonymous or fails authentication (`UnauthenticatedHTTP2DOSMitigation`, CVE-2023-44487).
//! An idle HTTP/1 connection is ended by hyper's timeout for the next request's headers.
//!
//! After a GOAWAY, hyper serves new streams until the client answers a ping. So the connection of a client that has never
//! authenticated is dropped soon after. The others are left to finish, since a slow reader may not have all its data yet.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use hyper::Version;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::limits::Permit;

/// How long a connection may have no open request (upstream's `IdleTimeout`).
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long an unauthenticated client may take to read its responses once its connection is closing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The requests of one connection. Clones share them, and keep the connection's permit.
#[derive(Debug, Clone)]
pub struct Activity(Arc<State>);

#[derive(Debug)]
struct State {
    permit: Option<Permit>,
    closing: CancellationToken,
    is_authenticated: AtomicBool,
    opened: Instant,
    open_requests: AtomicUsize,
    /// When the latest request ended, counted from `opened`.
    ended_ms: AtomicU64,
}

/// Keeps a connection from being idle. It belongs in the [response body](crate::limits::GuardedBody).
#[derive(Debug)]
pub struct ActiveRequest(Option<Activity>);

impl Activity {
    /// For a new connection, whose server begins a graceful shutdown when `closing` is cancelled.
    #[must_use]
    pub fn new(permit: Option<Permit>, closing: CancellationToken) -> Self {
        let (is_authenticated, open_requests, ended_ms) = Default::default();
        let opened = Instant::now();
        Self(Arc::new(State { permit, closing, is_authenticated, opened, open_requests, ended_ms }))
    }

    /// A request has arrived.
    #[must_use]
    pub fn begin(&self, version: Version) -> ActiveRequest {
        if version < Version::HTTP_2 {
            // Never idle from now on.
            self.0.open_requests.store(1, Ordering::Relaxed);
            return ActiveRequest(None);
        }
        self.0.open_requests.fetch_add(1, Ordering::Relaxed);
        ActiveRequest(Some(self.clone()))
    }

    /// A request had valid credentials, which protects the connection from eviction.
    pub fn authenticated(&self) {
        self.0.is_authenticated.store(true, Ordering::Relaxed);
        if let Some(permit) = &self.0.permit {
            permit.protect();
        }
    }

    /// A request had no credentials, or invalid ones.
    pub fn unauthenticated(&self, version: Version) {
        if version == Version::HTTP_2 {
            self.0.closing.cancel();
        }
    }

    /// Must be polled beside the connection. Begins its shutdown when it is idle, and completes when it must be dropped.
    pub async fn supervise(&self) {
        let evicted = async {
            match &self.0.permit {
                Some(permit) => permit.evicted().await,
                None => pending().await,
            }
        };
        let overdue = async {
            self.0.closing.run_until_cancelled(self.idle()).await;
            self.0.closing.cancel();
            sleep(CLOSE_TIMEOUT).await;
            if self.0.is_authenticated.load(Ordering::Relaxed) {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = evicted => {}
            () = overdue => {}
        }
    }

    /// Requests do not touch the timer: it is checked against them when it expires.
    async fn idle(&self) {
        loop {
            let now = Instant::now();
            let since = match self.0.open_requests.load(Ordering::Acquire) {
                0 => self.0.opened + Duration::from_millis(self.0.ended_ms.load(Ordering::Relaxed)),
                _ => now,
            };
            if since + IDLE_TIMEOUT <= now {
                return;
            }
            sleep_until(since + IDLE_TIMEOUT).await;
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let Some(Activity(state)) = &self.0 else { return };
        let ended_ms = u64::try_from(state.opened.elapsed().as_millis()).unwrap_or(0);
        state.ended_ms.store(ended_ms, Ordering::Relaxed);
        state.open_requests.fetch_sub(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DAY: Duration = Duration::from_secs(86_400);

    fn supervised() -> (Activity, CancellationToken, tokio::task::JoinHandle<()>) {
        let closing = CancellationToken::new();
        let activity = Activity::new(None, closing.clone());
        let supervised = activity.clone();
        (activity, closing, tokio::spawn(async move { supervised.supervise().await }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_closes_90_seconds_after_its_last_request_ends() {
        let (activity, closing, dropped) = supervised();
        activity.authenticated();
        let watch = activity.begin(Version::HTTP_2);
        drop(activity.begin(Version::HTTP_2));
        sleep(DAY + 7 * SECOND).await;
        drop(watch);
        assert!(timeout(89 * SECOND, closing.cancelled()).await.is_err());
        assert!(timeout(2 * SECOND, closing.cancelled()).await.is_ok());
        assert!(timeout(DAY, dropped).await.is_err(), "its client may still be reading");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unauthenticated_client_that_ignores_goaway_is_dropped() {
        let (activity, closing, dropped) = supervised();
        let _unread = activity.begin(Version::HTTP_2);
        activity.unauthenticated(Version::HTTP_2);
        assert!(closing.is_cancelled());
        assert!(timeout(CLOSE_TIMEOUT + SECOND, dropped).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_any_request_is_dropped() {
        let (_activity, _closing, dropped) = supervised();
        assert!(timeout(IDLE_TIMEOUT + CLOSE_TIMEOUT + SECOND, dropped).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_http1_connection_is_left_to_its_header_timeout() {
        let (activity, closing, _dropped) = supervised();
        drop(activity.begin(Version::HTTP_11));
        activity.unauthenticated(Version::HTTP_11);
        assert!(timeout(DAY, closing.cancelled()).await.is_err());
    }
}
