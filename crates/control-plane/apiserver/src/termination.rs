//! What follows the shutdown delay with `--shutdown-send-retry-after` or `--shutdown-watch-termination-grace-period`.
//!
//! As in upstream, new requests are refused, running ones finish, and watches end gradually, so that their clients do
//! not all reach the other servers at once. Health checks and metrics are still served, and so are components in this
//! process. Without either flag nothing is tracked.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http::request::Parts;
use http::{Response, header};
use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;
use isopod_client::InProcessIdentity;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::body::Body;
use crate::request_info::RequestInfo;

/// Prefixes of the paths that are served until the listener closes.
const EXEMPT_PATHS: [&str; 4] = ["/readyz", "/livez", "/healthz", "/metrics"];
/// Watches end in this many groups, which needs no list of them.
const WATCH_GROUPS: u32 = 256;
/// The longest time per watch: at least 200 end each second, as in upstream.
const WATCH_INTERVAL_MAX: Duration = Duration::from_millis(5);
/// The `Retry-After` of `--shutdown-send-retry-after`.
const RETRY_AFTER_SECONDS: u32 = 5;

/// How a request is refused during shutdown.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// With 429, on any connection.
    RetryAfter,
    /// With 503, on a connection that outlives the listener.
    Unavailable,
}

impl Refusal {
    pub(crate) fn response(&self, request: &Parts) -> Response<Body> {
        let mut response = match self {
            Refusal::RetryAfter => {
                let text = "The apiserver is shutting down, please try again later.\n";
                let mut response = crate::respond::text(429, text);
                response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS.into());
                response
            }
            Refusal::Unavailable => {
                let status = Status::service_unavailable("apiserver is shutting down").retry_after(1);
                crate::respond::status(&request.headers, &status)
            }
        };
        // An HTTP/2 connection gets a GOAWAY instead.
        if request.version < http::Version::HTTP_2 {
            response.headers_mut().insert(header::CONNECTION, http::HeaderValue::from_static("close"));
        }
        response
    }
}

/// The requests that shutdown waits for.
pub(crate) struct Termination {
    sends_retry_after: bool,
    watch_grace: Duration,
    is_refusing: AtomicBool,
    /// Cancelled when the listener is to close before the server stops.
    pub(crate) close_listener: CancellationToken,
    requests: TaskTracker,
    watches: TaskTracker,
    /// What ends each group of the watches of other processes. There is one group without a grace period.
    groups: Mutex<Vec<CancellationToken>>,
    next_group: AtomicUsize,
    shutdown: CancellationToken,
}

impl Termination {
    /// `shutdown` ends all watches that are left.
    pub(crate) fn new(sends_retry_after: bool, watch_grace: Duration, shutdown: &CancellationToken) -> Self {
        let groups = if watch_grace.is_zero() { 1 } else { WATCH_GROUPS };
        Self {
            sends_retry_after,
            watch_grace,
            is_refusing: AtomicBool::new(false),
            close_listener: CancellationToken::new(),
            requests: TaskTracker::new(),
            watches: TaskTracker::new(),
            groups: Mutex::new((0..groups).map(|_| shutdown.child_token()).collect()),
            next_group: AtomicUsize::new(0),
            shutdown: shutdown.clone(),
        }
    }

    fn is_on(&self) -> bool {
        self.sends_retry_after || !self.watch_grace.is_zero()
    }

    /// Whether new requests are refused, and their connections closed.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::SeqCst)
    }

    /// Admits a request, which counts until the result is dropped.
    pub(crate) fn admit(
        &self,
        parts: &Parts,
        info: &RequestInfo,
    ) -> Result<Option<TaskTrackerToken>, Refusal> {
        if !self.is_on() || is_local(parts) || EXEMPT_PATHS.iter().any(|path| info.path.starts_with(path)) {
            return Ok(None);
        }
        // Counted first, so that a request is either refused or waited for.
        let token = if info.verb == Verb::Watch {
            Some(self.watches.token())
        } else {
            (!info.is_long_running()).then(|| self.requests.token())
        };
        match (self.is_refusing(), self.sends_retry_after) {
            (false, _) => Ok(token),
            (true, true) => Err(Refusal::RetryAfter),
            (true, false) => Err(Refusal::Unavailable),
        }
    }

    /// What ends a new watch.
    pub(crate) fn end_of_watch(&self, parts: &Parts) -> CancellationToken {
        if is_local(parts) {
            return self.shutdown.clone();
        }
        let groups = self.groups.lock();
        groups[self.next_group.fetch_add(1, Ordering::Relaxed) % groups.len()].clone()
    }

    /// Ends the present watches of other processes.
    pub(crate) fn end_watches(&self) {
        for group in self.groups.lock().iter_mut() {
            std::mem::replace(group, self.shutdown.child_token()).cancel();
        }
    }

    /// Refuses new requests, ends the watches, and waits for the requests that are running.
    pub(crate) async fn run(&self) {
        if !self.is_on() {
            return;
        }
        self.is_refusing.store(true, Ordering::SeqCst);
        if !self.sends_retry_after {
            self.close_listener.cancel();
        }
        let watches = u32::try_from(self.watches.len()).unwrap_or(u32::MAX);
        tracing::info!(requests = self.requests.len(), watches, "draining requests before shutdown");
        let (start, span) = (Instant::now(), self.watch_grace.min(WATCH_INTERVAL_MAX * watches));
        let groups = if self.watch_grace.is_zero() { Vec::new() } else { self.groups.lock().clone() };
        for (position, group) in (0..WATCH_GROUPS).zip(groups) {
            sleep_until(start + span / WATCH_GROUPS * position).await;
            group.cancel();
        }
        self.requests.close();
        self.requests.wait().await;
    }
}

fn is_local(parts: &Parts) -> bool {
    parts.extensions.get::<InProcessIdentity>().is_some()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;

    const WATCH: &str = "/api/v1/pods?watch=1";

    fn parts(uri: &str) -> Parts {
        http::Request::get(uri).body(()).unwrap().into_parts().0
    }

    fn admit(termination: &Termination, uri: &str) -> Result<Option<TaskTrackerToken>, Refusal> {
        let parts = parts(uri);
        termination.admit(&parts, &RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query()))
    }

    #[tokio::test(start_paused = true)]
    async fn new_requests_are_refused_until_the_running_ones_finish() {
        let termination = Termination::new(true, Duration::ZERO, &CancellationToken::new());
        let running = admit(&termination, "/api/v1/pods").unwrap();
        let _streams =
            [WATCH, "/api/v1/namespaces/a/pods/b/log"].map(|uri| admit(&termination, uri).unwrap());
        let mut run = pin!(termination.run());
        assert!(timeout(Duration::from_secs(30), &mut run).await.is_err());
        for uri in ["/api/v1/pods", WATCH, "/version"] {
            assert_eq!(admit(&termination, uri).unwrap_err(), Refusal::RetryAfter);
        }
        assert!(admit(&termination, "/readyz/etcd").is_ok() && !termination.close_listener.is_cancelled());
        assert_eq!(Refusal::RetryAfter.response(&parts("/api")).headers()[header::CONNECTION], "close");
        drop(running);
        assert!(timeout(Duration::from_secs(30), run).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn watches_end_evenly_within_the_grace_period_and_at_least_200_a_second() {
        // Watches, and the milliseconds in which all of them end.
        for (count, millis) in [(512, 2560), (5120, 10_000)] {
            let termination = Termination::new(false, Duration::from_secs(10), &CancellationToken::new());
            let watch = |_| (admit(&termination, WATCH).unwrap(), termination.end_of_watch(&parts(WATCH)));
            let watches: Vec<_> = (0..count).map(watch).collect();
            let ended = || watches.iter().filter(|(_, end)| end.is_cancelled()).count();
            let (mut run, half) = (pin!(termination.run()), Duration::from_millis(millis / 2 - 2));
            assert!(timeout(half, &mut run).await.is_err());
            assert_eq!(ended(), count / 2);
            assert_eq!(admit(&termination, WATCH).unwrap_err(), Refusal::Unavailable);
            assert!(termination.close_listener.is_cancelled());
            assert!(timeout(half, run).await.is_ok());
            assert_eq!(ended(), count);
        }
    }

    #[test]
    fn only_the_present_watches_are_ended_on_request() {
        let termination = Termination::new(false, Duration::ZERO, &CancellationToken::new());
        let present = termination.end_of_watch(&parts(WATCH));
        termination.end_watches();
        assert!(present.is_cancelled() && !termination.end_of_watch(&parts(WATCH)).is_cancelled());
        assert!(!termination.shutdown.is_cancelled());
    }
}
