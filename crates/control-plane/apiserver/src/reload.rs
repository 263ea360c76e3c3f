//! Automatic reload of configuration files.
//!
//! A file is checked when its configuration is used, at most every few seconds. An invalid file leaves the previous
//! configuration in place and is reported in a metric.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus::{GaugeVec, IntCounterVec, opts};

use crate::metrics::register;

/// The minimum interval between checks of a file.
pub(crate) const LOOK: Duration = Duration::from_secs(5);

/// A file's modification time and size.
type State = Option<(SystemTime, u64)>;

fn state(file: &Path) -> State {
    let data = std::fs::metadata(file).ok()?;
    Some((data.modified().ok()?, data.len()))
}

/// The reload metrics of one configuration.
pub(crate) struct Reloads {
    what: &'static str,
    total: IntCounterVec,
    last: GaugeVec,
}

impl Reloads {
    /// Registers the metrics of a configuration, such as `authentication`.
    pub(crate) fn new(what: &'static str) -> Reloads {
        let prefix = format!("apiserver_{what}_config_controller_automatic_reload");
        let total = opts!(format!("{prefix}s_total"), format!("Reloads of the {what} configuration"));
        let name = format!("{prefix}_last_timestamp_seconds");
        let last = opts!(name, format!("Last reload of the {what} configuration"));
        Reloads {
            what,
            total: register(IntCounterVec::new(total, &["status"])),
            last: register(GaugeVec::new(last, &["status"])),
        }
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
        self.total.with_label_values(&[status]).inc();
        self.last.with_label_values(&[status]).set(Timestamp::now().as_second() as f64);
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
        if now.saturating_duration_since(looked.0) < LOOK {
            return None;
        }
        looked.0 = now;
        let found = state(&self.file);
        if found == looked.1 {
            return None;
        }
        looked.1 = found;
        Some(std::fs::read(&self.file))
    }
}
