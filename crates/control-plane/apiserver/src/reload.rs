//! Automatic reload of configuration files.
//!
//! A file is checked when its configuration is used, at most every few seconds. An invalid file leaves the previous
//! configuration in place and is reported in a metric.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use isopod_metrics::{Exposition, Stability, Type};
use jiff::Timestamp;
use parking_lot::Mutex;

/// The minimum interval between checks of a file.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A file's modification time and size.
type State = Option<(SystemTime, u64)>;

fn state(file: &Path) -> State {
    let data = std::fs::metadata(file).ok()?;
    Some((data.modified().ok()?, data.len()))
}

/// The reloads of each configuration that can be reloaded.
pub(crate) static AUTHENTICATION: Reloads = Reloads::new("authentication", Stability::Beta);
pub(crate) static AUTHORIZATION: Reloads = Reloads::new("authorization", Stability::Beta);
pub(crate) static ENCRYPTION: Reloads = Reloads::new("encryption", Stability::Alpha);

/// Writes the reload metrics of the API server whose identity has the hash `id_hash`.
pub(crate) fn write_metrics(out: &mut Exposition, id_hash: &str) {
    for Reloads { what, stability, results } in [&AUTHENTICATION, &AUTHORIZATION, &ENCRYPTION] {
        let (results, stability) = (results.lock().clone(), stability.as_str());
        let prefix = format!("apiserver_{what}_config_controller_automatic_reload");
        let help = format!("[{stability}] Reloads of the {what} configuration.");
        out.family(&format!("{prefix}s_total"), Type::Counter, &help);
        for (status, (count, _)) in &results {
            out.sample(&[("apiserver_id_hash", id_hash), ("status", status)], *count as f64);
        }
        let help = format!("[{stability}] Time of the last reload of the {what} configuration.");
        out.family(&format!("{prefix}_last_timestamp_seconds"), Type::Gauge, &help);
        for (status, (_, last)) in &results {
            out.sample(&[("apiserver_id_hash", id_hash), ("status", status)], last.as_second() as f64);
        }
    }
}

/// The reload metrics of one configuration.
pub(crate) struct Reloads {
    what: &'static str,
    stability: Stability,
    /// The number of reloads and the time of the last one, by status.
    results: Mutex<BTreeMap<&'static str, (u64, Timestamp)>>,
}

impl Reloads {
    const fn new(what: &'static str, stability: Stability) -> Reloads {
        Reloads { what, stability, results: Mutex::new(BTreeMap::new()) }
    }

    /// Logs and counts the result of a reload, and returns the new configuration on success.
    pub(crate) fn ended<T>(
        &self,
        followed: &WatchedFile,
        made: Result<T, impl std::fmt::Display>,
    ) -> Option<T> {
        let (file, what) = (followed.file.display(), self.what);
        let status = match &made {
            Ok(_) => {
                tracing::info!(%file, "reloaded {what} configuration");
                "success"
            }
            Err(error) => {
                tracing::error!(%file, %error, "failed to reload {what} configuration, keeping the previous one");
                "failure"
            }
        };
        let mut results = self.results.lock();
        let result = results.entry(status).or_default();
        *result = (result.0 + 1, Timestamp::now());
        made.ok()
    }
}

/// A configuration file that is polled for changes.
#[derive(Debug)]
pub(crate) struct WatchedFile {
    file: PathBuf,
    looked: Mutex<(Instant, State)>,
}

impl WatchedFile {
    /// Starts watching a file that has just been read.
    pub(crate) fn new(file: &Path) -> WatchedFile {
        WatchedFile { file: file.to_owned(), looked: Mutex::new((Instant::now(), state(file))) }
    }

    /// The file's content, if a check is due and the file has changed.
    pub(crate) fn changed(&self, now: Instant) -> Option<std::io::Result<Vec<u8>>> {
        // If another thread is checking, keep the current configuration.
        let mut looked = self.looked.try_lock()?;
        if now.saturating_duration_since(looked.0) < CHECK_INTERVAL {
            return None;
        }
        looked.0 = now;
        let found = state(&self.file);
        if found == looked.1 {
            return None;
        }
        looked.1 = found;
        Some(isopod_trusted_file::read(&self.file))
    }
}
