//! The audit log file backend. One thread writes, and requests never wait for it.
//!
//! Events that arrive while the queue is full are dropped and counted. At its size limit the file is rotated to a
//! timestamped name, and old files are deleted by count and age. Names and rules match the library that upstream uses,
//! so existing log collectors work unchanged.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::time::Duration;

use isopod_client::Clock;

use super::{Error, compress, lost};

/// Maximum number of queued events, as in upstream.
const QUEUE_EVENTS_MAX: usize = 10_000;
/// Bytes waiting to be written, since an event with bodies may have megabytes.
const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes per write.
const WRITE_BYTES: usize = 256 * 1024;
/// How long the writer sleeps after draining the queue, so that events are batched instead of written per request.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// How long a flush waits for the writer.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The timestamp format in the names of rotated files.
const TIME_IN_NAME: &str = "%Y-%m-%dT%H-%M-%S";
const MIB: u64 = 1024 * 1024;

/// The audit log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A line of JSON.
    Json,
    /// Upstream's legacy text format.
    Legacy,
}

/// The audit log's destination and retention.
#[derive(Debug, Clone)]
pub struct Config {
    /// The file; `-` is standard output.
    pub path: PathBuf,
    /// Days to keep rotated files; zero means no limit.
    pub max_age_days: u32,
    /// Number of rotated files to keep; zero keeps all.
    pub max_backups: u32,
    /// Size in MiB at which the file is rotated; zero means 100.
    pub max_size_mib: u32,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
    /// The audit log format.
    pub format: Format,
    /// The size above which an event is truncated; `None` writes events whole.
    pub event_bytes_max: Option<usize>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            path: PathBuf::from("-"),
            max_age_days: 30,
            max_backups: 10,
            max_size_mib: 100,
            compress: false,
            format: Format::Json,
            event_bytes_max: None,
        }
    }
}

enum Message {
    Event(Vec<u8>),
    Flush(SyncSender<()>),
}

/// The queue to the writer thread. Dropping it flushes the queue and ends the thread.
pub(crate) struct Writer {
    queue: SyncSender<Message>,
    waiting: Arc<AtomicUsize>,
    format: Format,
}

impl Writer {
    /// Opens the file and starts the thread.
    pub(super) fn open(config: &Config, clock: Arc<dyn Clock>) -> Result<Writer, Error> {
        let sink = if config.path.as_os_str() == "-" {
            Sink::Stdout
        } else {
            let wrong = |error| Error::Open { path: config.path.clone(), error };
            Sink::File(Box::new(Rotating::open(config.clone(), clock).map_err(wrong)?))
        };
        let (queue, events) = mpsc::sync_channel(QUEUE_EVENTS_MAX);
        let waiting = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&waiting);
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || run(sink, &events, &counted))
            .map_err(|error| Error::Open { path: config.path.clone(), error })?;
        Ok(Writer { queue, waiting, format: config.format })
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn write(&self, line: Vec<u8>) {
        let bytes = line.len();
        if self.waiting.fetch_add(bytes, Ordering::Relaxed) > QUEUE_BYTES_MAX
            || self.queue.try_send(Message::Event(line)).is_err()
        {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
            lost(1);
        }
    }

    /// Waits, for a bounded time, until everything queued so far is written.
    pub(super) fn flush(&self) {
        let (done, is_done) = mpsc::sync_channel(1);
        match self.queue.try_send(Message::Flush(done)) {
            Ok(()) => drop(is_done.recv_timeout(FLUSH_TIMEOUT)),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {}
        }
    }
}

fn run(mut sink: Sink, events: &Receiver<Message>, waiting: &AtomicUsize) {
    let mut buffer = Vec::with_capacity(WRITE_BYTES);
    let mut failed = false;
    let mut flushes = Vec::new();
    while let Ok(first) = events.recv() {
        let mut next = Some(first);
        let mut lines = 0;
        while let Some(message) = next {
            match message {
                Message::Event(line) => {
                    lines += 1;
                    buffer.extend_from_slice(&line);
                }
                Message::Flush(done) => flushes.push(done),
            }
            next = if buffer.len() < WRITE_BYTES { events.try_recv().ok() } else { None };
        }
        if let Err(error) = sink.write(&buffer) {
            lost(lines);
            if !failed {
                tracing::error!(%error, "failed to write audit log, dropping events");
            }
            failed = true;
        } else {
            failed = false;
        }
        waiting.fetch_sub(buffer.len(), Ordering::Relaxed);
        let is_all = buffer.len() < WRITE_BYTES;
        buffer.clear();
        buffer.shrink_to(WRITE_BYTES);
        for done in flushes.drain(..) {
            let _ = done.try_send(());
        }
        if is_all {
            #[allow(clippy::disallowed_methods, reason = "the thread is the log's own")]
            std::thread::sleep(BATCH_DELAY);
        }
    }
}

enum Sink {
    Stdout,
    File(Box<Rotating>),
}

impl Sink {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        match self {
            _ if bytes.is_empty() => Ok(()),
            Sink::Stdout => std::io::stdout().lock().write_all(bytes),
            Sink::File(file) => file.write(bytes),
        }
    }
}

/// A log file that is rotated by size.
struct Rotating {
    config: Config,
    clock: Arc<dyn Clock>,
    file: File,
    bytes: u64,
    /// The thread that compresses rotated files.
    compressing: Option<std::thread::JoinHandle<()>>,
}

fn open(path: &Path) -> std::io::Result<File> {
    if let Some(directory) = path.parent().filter(|d| !d.as_os_str().is_empty()) {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    // An existing file may be readable by other users.
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(file)
}

impl Rotating {
    fn open(config: Config, clock: Arc<dyn Clock>) -> std::io::Result<Rotating> {
        let file = open(&config.path)?;
        let bytes = file.metadata()?.len();
        let mut rotating = Rotating { config, clock, file, bytes, compressing: None };
        rotating.prune();
        Ok(rotating)
    }

    fn size_max(&self) -> u64 {
        match self.config.max_size_mib {
            0 => 100 * MIB,
            mib => u64::from(mib) * MIB,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        // The file was deleted.
        if self.file.metadata()?.nlink() == 0 {
            self.reopen()?;
        }
        if self.bytes > 0 && self.bytes + bytes.len() as u64 > self.size_max() {
            self.rotate()?;
        }
        self.file.write_all(bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// `audit` and `.log` of `audit.log`.
    fn name(&self) -> (String, String) {
        let part = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let end = part(self.config.path.extension());
        let end = if end.is_empty() { end } else { format!(".{end}") };
        (part(self.config.path.file_stem()), end)
    }

    fn rotate(&mut self) -> std::io::Result<()> {
        let now = self.clock.now();
        let (start, end) = self.name();
        let millis = now.as_millisecond().rem_euclid(1000);
        let name = format!("{start}-{}.{millis:03}{end}", now.strftime(TIME_IN_NAME));
        match std::fs::rename(&self.config.path, self.config.path.with_file_name(name)) {
            // Another program may have moved it.
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => self.reopen()?,
        }
        self.prune();
        Ok(())
    }

    fn reopen(&mut self) -> std::io::Result<()> {
        self.file = open(&self.config.path)?;
        self.bytes = self.file.metadata()?.len();
        Ok(())
    }

    fn finish_compressing(&mut self) {
        if let Some(thread) = self.compressing.take() {
            let _ = thread.join();
        }
    }

    /// Deletes rotated files beyond the count or age limit, and compresses the others if that is configured. Failures
    /// are retried at the next rotation.
    fn prune(&mut self) {
        self.finish_compressing();
        let (start, end) = self.name();
        let directory = match self.config.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let time_of = |name: &str| {
            let name =
                name.strip_suffix(compress::SUFFIX).filter(|plain| plain.ends_with(&end)).unwrap_or(name);
            let time = name.strip_prefix(&start)?.strip_prefix('-')?.strip_suffix(&end)?;
            let (seconds, millis) = time.split_once('.')?;
            let whole = jiff::civil::DateTime::strptime(TIME_IN_NAME, seconds).ok()?;
            let at = whole.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp();
            (millis.len() == 3).then_some(())?;
            at.checked_add(Duration::from_millis(millis.parse().ok()?)).ok()
        };
        let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
        let mut old: Vec<(jiff::Timestamp, PathBuf)> =
            entries.filter_map(|entry| Some((time_of(entry.file_name().to_str()?)?, entry.path()))).collect();
        old.sort_by(|a, b| b.cmp(a));
        let days = Duration::from_secs(u64::from(self.config.max_age_days) * 24 * 60 * 60);
        let oldest = self.clock.now().checked_sub(days).unwrap_or(jiff::Timestamp::MIN);
        let mut plain = Vec::new();
        // A file and its compressed copy count as one.
        let backups = old.chunk_by(|a, b| a.0 == b.0).enumerate();
        for (at, (time, path)) in backups.flat_map(|(at, copies)| copies.iter().map(move |copy| (at, copy))) {
            let too_many = self.config.max_backups > 0 && at >= self.config.max_backups as usize;
            let too_old = self.config.max_age_days > 0 && *time < oldest;
            if too_many || too_old {
                if let Err(error) = std::fs::remove_file(path) {
                    tracing::warn!(path = %path.display(), %error, "failed to delete rotated audit log");
                }
            } else if self.config.compress && !path.to_string_lossy().ends_with(compress::SUFFIX) {
                plain.push(path.clone());
            }
        }
        self.compressing = compress::start(plain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_client::clock::ManualClock;
    use std::os::unix::fs::PermissionsExt as _;

    fn names(directory: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            entries.map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn audit_logs_rotate_and_are_deleted_by_count_and_age() {
        let directory = tempfile::tempdir().unwrap();
        let start: jiff::Timestamp = "2026-01-02T03:04:05.678Z".parse().unwrap();
        let clock = Arc::new(ManualClock::new(start));
        let path = directory.path().join("log").join("audit.log");
        let config = Config {
            path: path.clone(),
            max_size_mib: 1,
            max_backups: 2,
            max_age_days: 3,
            ..Config::default()
        };
        let mut file = Rotating::open(config.clone(), clock.clone()).unwrap();
        let logs = path.parent().unwrap();
        assert_eq!(std::fs::metadata(logs).unwrap().permissions().mode() & 0o777, 0o700);
        let half = vec![b'x'; 600 * 1024];
        let day = Duration::from_secs(24 * 60 * 60);
        for _ in 0..3 {
            file.write(&half).unwrap();
            clock.advance(day);
        }
        let written = ["audit-2026-01-03T03-04-05.678.log", "audit-2026-01-04T03-04-05.678.log", "audit.log"];
        assert_eq!(names(logs), written);
        for name in written {
            let mode = std::fs::metadata(logs.join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        // A third rotation deletes the oldest file, and leaves unrelated files alone.
        std::fs::write(logs.join("audit-notes.log"), "mine").unwrap();
        file.write(&half).unwrap();
        assert_eq!(
            names(logs),
            [
                "audit-2026-01-04T03-04-05.678.log",
                "audit-2026-01-05T03-04-05.678.log",
                "audit-notes.log",
                "audit.log"
            ]
        );
        // Three days and an hour after the older of them.
        clock.advance(day * 2 + Duration::from_secs(3600));
        drop(file);
        let file = Rotating::open(config, clock).unwrap();
        assert_eq!(names(logs), ["audit-2026-01-05T03-04-05.678.log", "audit-notes.log", "audit.log"]);
        assert_eq!(file.bytes, half.len() as u64);
    }

    #[test]
    fn a_deleted_audit_log_is_created_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log/audit.log");
        let config = Config { path: path.clone(), ..Config::default() };
        let mut file =
            Rotating::open(config, Arc::new(ManualClock::new(jiff::Timestamp::UNIX_EPOCH))).unwrap();
        std::fs::remove_dir_all(directory.path().join("log")).unwrap();
        file.write(b"event").unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"event");
    }

    #[test]
    fn rotated_audit_logs_are_compressed_and_still_count_as_backups() {
        let directory = tempfile::tempdir().unwrap();
        let logs = directory.path();
        let clock = Arc::new(ManualClock::new("2026-01-02T00:00:00Z".parse().unwrap()));
        // What a crash during compression leaves, and an older backup.
        let interrupted = "audit-2026-01-01T12-00-00.000.log";
        std::fs::write(logs.join(interrupted), "whole").unwrap();
        std::fs::write(logs.join(format!("{interrupted}.gz")), "cut off").unwrap();
        std::fs::write(logs.join("audit-2026-01-01T00-00-00.000.log.gz"), "").unwrap();
        let config =
            Config { path: logs.join("audit.log"), max_backups: 2, compress: true, ..Config::default() };
        let mut file = Rotating::open(config, clock).unwrap();
        file.finish_compressing();
        assert_eq!(names(logs).len(), 3);
        file.write(b"event").unwrap();
        file.rotate().unwrap();
        file.finish_compressing();
        let kept =
            ["audit-2026-01-01T12-00-00.000.log.gz", "audit-2026-01-02T00-00-00.000.log.gz", "audit.log"];
        assert_eq!(names(logs), kept);
        for (name, text) in kept.into_iter().zip(["whole", "event"]) {
            let decoder = flate2::read::GzDecoder::new(File::open(logs.join(name)).unwrap());
            assert_eq!(std::io::read_to_string(decoder).unwrap(), text);
        }
        assert_eq!(std::fs::metadata(logs.join(kept[1])).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn full_audit_queue_drops_and_counts_events() {
        let (queue, events) = mpsc::sync_channel(2);
        let writer = Writer { queue, waiting: Arc::default(), format: Format::Json };
        let before = super::super::ERRORS.with_label_values(&["log"]).get();
        for _ in 0..5 {
            writer.write(b"line\n".to_vec());
        }
        assert_eq!(super::super::ERRORS.with_label_values(&["log"]).get() - before, 3);
        assert_eq!(writer.waiting.load(Ordering::Relaxed), 10);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let clock = Arc::new(ManualClock::new(jiff::Timestamp::UNIX_EPOCH));
        let waiting = Arc::clone(&writer.waiting);
        let sink = Rotating::open(Config { path: path.clone(), ..Config::default() }, clock).unwrap();
        drop(writer);
        run(Sink::File(Box::new(sink)), &events, &waiting);
        assert_eq!(std::fs::read_to_string(path).unwrap(), "line\nline\n");
        assert_eq!(waiting.load(Ordering::Relaxed), 0);
    }
}
