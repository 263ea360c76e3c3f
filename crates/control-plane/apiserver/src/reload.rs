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

/// How long a change of a file may go unseen.
pub(crate) const LOOK: Duration = Duration::from_secs(5);

/// What a file was when it was read: changed, and how long.
type State = Option<(SystemTime, u64)>;

fn state(file: &Path) -> State {
    let data = std::fs::metadata(file).ok()?;
    Some((data.modified().ok()?, data.len()))
}

/// How often a configuration was read again, and when.
pub(crate) struct Reloads {
    what: &'static str,
    total: IntCounterVec,
    last: GaugeVec,
}

impl Reloads {
    /// Those of one configuration: `authentication`, say.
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

    /// Tells and counts what came of a file that has changed. What was made of it is to take effect.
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

/// A file that is followed.
#[derive(Debug)]
pub(crate) struct WatchedFile {
    file: PathBuf,
    looked: Mutex<(Instant, State)>,
}

impl WatchedFile {
    /// A file that was read just now.
    pub(crate) fn new(file: &Path) -> WatchedFile {
        WatchedFile { file: file.to_owned(), looked: Mutex::new((Instant::now(), state(file))) }
    }

    /// What the file holds, if it has changed and was not looked at of late.
    pub(crate) fn changed(&self, now: Instant) -> Option<std::io::Result<Vec<u8>>> {
        // Who finds another looking goes on with what there is.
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
