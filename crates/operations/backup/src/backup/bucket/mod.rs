//! A repository's files in an S3 bucket, whose outage only delays a command.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use isopod_api::error_chain::with_causes;
use isopod_backup_repository::Store;
use isopod_installation::process::pause;
use isopod_store_snapshot::s3;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How long requests are repeated. The repository's lock outlasts that.
const OUTAGE_SECONDS_MAX: u32 = 15 * 60;
const PAUSE_SECONDS: u32 = 5;
/// The pauses until listings and reads agree begin with half a second, and double.
const SETTLING_PAUSES: u32 = 4;
/// Limit on a request whose failure does not matter.
const OPTIONAL_REQUEST_MAX: Duration = Duration::from_secs(10);

pub(super) struct Bucket {
    client: Arc<s3::Client>,
    name: String,
    runtime: Handle,
    /// `None` if nothing is waited for.
    outage: Option<Outage>,
}

struct Outage {
    /// The length of a second, which tests shorten.
    second: Duration,
    /// Until the bucket has responded, now or to an earlier command, its address may be mistyped.
    is_reachable: AtomicBool,
    /// All requests share it, so that a command that gives up does so once.
    since: Mutex<Option<Instant>>,
}

impl Outage {
    fn new(second: Duration, is_reachable: bool) -> Self {
        Self { second, is_reachable: is_reachable.into(), since: Mutex::default() }
    }

    async fn outlast<T>(&self, request: impl AsyncFn() -> Result<T, s3::Error>) -> Result<T, s3::Error> {
        loop {
            let error = match request().await {
                Err(error) if error.is_transient() && self.is_reachable.load(Ordering::Relaxed) => error,
                Err(error) => return Err(error),
                done => {
                    self.is_reachable.store(true, Ordering::Relaxed);
                    *self.since.lock() = None;
                    return done;
                }
            };
            let since = *self.since.lock().get_or_insert_with(|| {
                eprintln!(
                    "warning: the bucket is unavailable, retrying for 15 minutes: {}",
                    with_causes(&error)
                );
                Instant::now()
            });
            if since.elapsed() > self.second * OUTAGE_SECONDS_MAX {
                return Err(error);
            }
            tokio::time::sleep(self.second * PAUSE_SECONDS).await;
        }
    }
}

impl Bucket {
    /// `was_used` says that the cluster has reached the bucket before.
    pub(super) fn new(location: &s3::Location, was_used: bool) -> anyhow::Result<Self> {
        Self::with_second(location, was_used, Duration::from_secs(1))
    }

    fn with_second(location: &s3::Location, was_used: bool, second: Duration) -> anyhow::Result<Self> {
        Ok(Self {
            client: Arc::new(s3::Client::new(location)?.with_second(second)),
            name: location.to_string(),
            runtime: Handle::current(),
            outage: Some(Outage::new(second, was_used)),
        })
    }

    fn wait<T>(&self, request: impl AsyncFn() -> Result<T, s3::Error>) -> io::Result<T> {
        let result = self.runtime.block_on(async {
            match &self.outage {
                Some(outage) => Ok(outage.outlast(request).await),
                None => tokio::time::timeout(OPTIONAL_REQUEST_MAX, request()).await,
            }
        });
        result?.map_err(|error| io::Error::other(with_causes(&error)))
    }
}

impl Store for Bucket {
    fn location(&self) -> String {
        self.name.clone()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.wait(async || self.client.list_below(folder).await)?.into_iter();
        let named =
            files.map(|found| (found.file.rsplit('/').next().unwrap_or_default().to_owned(), found.bytes));
        // Some servers list folders.
        Ok(named.filter(|(name, _)| !name.is_empty()).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.wait(async || self.client.read(path, range.clone()).await)?
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        let body = if let [whole] = parts { whole.clone() } else { parts.concat().into() };
        self.wait(async || self.client.write(path, body.clone()).await)
    }

    fn copy(&self, from: &str, to: &str) -> io::Result<bool> {
        self.wait(async || self.client.copy(from, to).await)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.wait(async || self.client.remove(path).await)
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn pause(&self, earlier_pauses: u32) -> bool {
        let outage = self.outage.as_ref().filter(|_| earlier_pauses < SETTLING_PAUSES);
        outage.inspect(|outage| pause(outage.second / 2 * (1 << earlier_pauses))).is_some()
    }

    fn without_waiting(&self) -> Option<Arc<dyn Store>> {
        let (client, name, runtime) = (self.client.clone(), self.name.clone(), self.runtime.clone());
        Some(Arc::new(Self { client, name, runtime, outage: None }))
    }
}

#[cfg(test)]
mod exhaustion;

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    /// Whether a request succeeds if the server answers with a status for so many minutes.
    async fn survives(outage: &Outage, status: StatusCode, minutes: u64) -> bool {
        let end = Instant::now() + Duration::from_secs(60 * minutes);
        let failure = || s3::Error::Answered { status, code: String::new(), text: String::new() };
        outage.outlast(async || if Instant::now() < end { Err(failure()) } else { Ok(()) }).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_bucket_that_has_responded_may_be_unavailable_for_minutes() {
        let (outage, busy) = (Outage::new(Duration::from_secs(1), false), StatusCode::SERVICE_UNAVAILABLE);
        assert!(!survives(&outage, busy, 5).await, "its address may be wrong");
        assert!(survives(&outage, busy, 0).await);
        assert!(survives(&outage, busy, 10).await && survives(&outage, busy, 10).await);
        assert!(!survives(&outage, StatusCode::FORBIDDEN, 1).await);
        assert!(!survives(&outage, busy, 20).await);
    }
}
