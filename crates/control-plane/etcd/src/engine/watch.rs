//! A watch as a stream, for callers in this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use isopod_kv::{Error, WatchControl, WatchCreateRequest, WatchResponse, WatchStream};
use tokio::time::Instant;

use super::{Engine, RuntimeState};
use crate::member::{Shared, Signal, Step, Watcher};

impl Engine {
    /// Watches a range.
    pub fn watch(&self, request: &WatchCreateRequest) -> WatchStream {
        let (watcher, revision) = Watcher::new(&self.shared, request);
        let wanted = Arc::new(AtomicBool::new(false));
        let control = Control { wanted: wanted.clone(), signal: watcher.signal().clone() };
        let interval = request.progress_notify.then_some(self.shared.config.progress_interval);
        let (shared, live) = (self.shared.clone(), self.live.clone());
        let follow = WatchState { shared, live, watcher, wanted, quiet_since: Instant::now(), interval };
        let responses = futures::stream::unfold(Some(follow), |follow| async {
            let mut follow = follow?;
            let response = follow.next().await;
            let ended = !matches!(&response, Ok(response) if !response.canceled);
            Some((response, (!ended).then_some(follow)))
        });
        WatchStream::new(revision, responses, Box::new(control))
    }
}

struct Control {
    wanted: Arc<AtomicBool>,
    signal: Arc<Signal>,
}

impl WatchControl for Control {
    fn request_progress(&self) {
        self.wanted.store(true, Ordering::SeqCst);
        self.signal.wake();
    }
}

/// The stream's state.
struct WatchState {
    shared: Arc<Shared>,
    live: Arc<RuntimeState>,
    watcher: Watcher,
    /// Whether a progress notification was requested.
    wanted: Arc<AtomicBool>,
    quiet_since: Instant,
    interval: Option<std::time::Duration>,
}

impl WatchState {
    async fn next(&mut self) -> Result<WatchResponse, Error> {
        loop {
            if self.live.stopped.is_cancelled() {
                return Err(Error::Stopped);
            }
            // Taken before reading the state, so that the notification is at least as recent as the request.
            let wanted = self.wanted.swap(false, Ordering::SeqCst);
            match self.watcher.step() {
                Step::Events { events, revision } => {
                    self.quiet_since = Instant::now();
                    if wanted {
                        self.wanted.store(true, Ordering::SeqCst);
                    }
                    return Ok(WatchResponse {
                        header: self.shared.header_at(revision),
                        events,
                        ..Default::default()
                    });
                }
                Step::Compacted(compact_revision) => return Ok(compacted(&self.shared, compact_revision)),
                Step::Failed(error) => return Err(error),
                Step::Idle { revision } if wanted => return Ok(self.progress(revision)),
                Step::Idle { revision } => {
                    if self.wait().await {
                        return Ok(self.progress(revision));
                    }
                }
            }
        }
    }

    /// Waits for changes. Returns true if a periodic progress notification is due.
    async fn wait(&self) -> bool {
        let Some(interval) = self.interval else {
            self.live.wait_for_events(&self.watcher).await;
            return false;
        };
        tokio::select! {
            biased;
            () = self.live.wait_for_events(&self.watcher) => false,
            () = tokio::time::sleep_until(self.quiet_since + interval) => true,
        }
    }

    fn progress(&mut self, revision: i64) -> WatchResponse {
        self.quiet_since = Instant::now();
        WatchResponse { header: self.shared.header_at(revision), ..Default::default() }
    }
}

/// The final response of a watch whose revision was compacted.
pub(crate) fn compacted(shared: &Shared, compact_revision: i64) -> WatchResponse {
    WatchResponse {
        header: shared.header(),
        canceled: true,
        compact_revision,
        cancel_reason: Error::Compacted.to_string(),
        ..Default::default()
    }
}
