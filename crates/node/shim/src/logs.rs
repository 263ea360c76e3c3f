//! CRI log files: each line has a timestamp, a stream, a tag and the text.
//!
//! `F` tags the last part of an output line and `P` the partial lines before it. On a write error (a full disk), output
//! is dropped rather than blocking the container, because the pipe must be drained. An entry that was cut short is ended
//! before the next one, which readers would otherwise take for its text.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use jiff::Timestamp;

/// Lines are split at this many bytes, as by the Docker and CRI loggers.
const PART_BYTES_MAX: usize = 16 * 1024;
/// The most bytes written at a time. The entries for a full pipe of usual lines fit, and empty lines, which grow
/// 41-fold, take no more memory.
const BATCH_BYTES_MAX: usize = 96 * 1024;
/// The length of an entry's timestamp, stream and tag.
const PREFIX_BYTES: usize = "2006-01-02T15:04:05.999999999Z stdout F ".len();

/// One of the two output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// The log of a container.
#[derive(Debug)]
pub(crate) struct Log {
    path: String,
    file: Option<Appender<File>>,
    partial: [Vec<u8>; 2],
}

impl Log {
    /// Opens the log at `path` for appending; an empty path disables logging.
    pub(crate) fn open(path: &str) -> std::io::Result<Self> {
        let mut log = Self { path: path.to_owned(), file: None, partial: [Vec::new(), Vec::new()] };
        log.reopen()?;
        Ok(log)
    }

    /// Reopens the file after log rotation.
    pub(crate) fn reopen(&mut self) -> std::io::Result<()> {
        if !self.path.is_empty() {
            // A pod that can write to `/var/log` must not redirect the output to another file or to a device.
            let appender = match File::options().create_new(true).append(true).mode(0o640).open(&self.path) {
                Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => Appender {
                    to: isopod_dir_tree::open_regular(self.path.as_ref(), File::options().append(true))?,
                    is_torn: self.file.as_ref().is_some_and(|file| file.is_torn),
                },
                created => Appender { to: created?, is_torn: false },
            };
            self.file = Some(appender);
        }
        Ok(())
    }

    /// Logs the output of a stream.
    pub(crate) fn write(&mut self, stream: Stream, output: &[u8], now: Timestamp) {
        let mut batch = Batch::new(self.file.as_mut(), stream, now, output.len());
        let partial = &mut self.partial[stream as usize];
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', output) {
            let text = batch.split_long(partial, &output[start..end]);
            batch.push(b'F', partial, text);
            start = end + 1;
        }
        let text = batch.split_long(partial, &output[start..]);
        partial.extend_from_slice(text);
        batch.write();
    }

    /// Writes an unterminated last line as a partial entry, so that readers add no newline that the container did not
    /// write.
    pub(crate) fn flush(&mut self, stream: Stream, now: Timestamp) {
        let mut partial = std::mem::take(&mut self.partial[stream as usize]);
        if !partial.is_empty() {
            let mut batch = Batch::new(self.file.as_mut(), stream, now, partial.len());
            batch.push(b'P', &mut partial, &[]);
            batch.write();
        }
    }
}

/// Writes entries, and drops what does not fit on the disk.
#[derive(Debug)]
struct Appender<W> {
    to: W,
    /// Whether the last entry lacks its end.
    is_torn: bool,
}

impl<W: Write> Appender<W> {
    fn append(&mut self, mut entries: &[u8]) {
        if self.is_torn && self.to.write_all(b"\n").is_err() {
            return;
        }
        self.is_torn = false;
        while !entries.is_empty() {
            match self.to.write(entries) {
                Ok(written @ 1..) => {
                    self.is_torn = entries[written - 1] != b'\n';
                    entries = &entries[written..];
                }
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return,
            }
        }
    }
}

/// The entries for one read, which share a timestamp.
struct Batch<'a> {
    file: Option<&'a mut Appender<File>>,
    /// The timestamp, the stream and a space.
    prefix: String,
    entries: Vec<u8>,
}

impl<'a> Batch<'a> {
    fn new(
        file: Option<&'a mut Appender<File>>,
        stream: Stream,
        now: Timestamp,
        output_bytes: usize,
    ) -> Self {
        let entries = Vec::with_capacity((2 * output_bytes + PREFIX_BYTES).min(BATCH_BYTES_MAX));
        Self { file, prefix: format!("{now:.9} {} ", stream.name()), entries }
    }

    /// Adds partial entries until `partial` and the rest of `text`, which it returns, fit into one.
    fn split_long<'t>(&mut self, partial: &mut Vec<u8>, mut text: &'t [u8]) -> &'t [u8] {
        while partial.len() + text.len() > PART_BYTES_MAX {
            let (part, rest) = text.split_at(PART_BYTES_MAX - partial.len());
            self.push(b'P', partial, part);
            text = rest;
        }
        text
    }

    /// Adds an entry with `partial`, which it empties, and `text`.
    fn push(&mut self, tag: u8, partial: &mut Vec<u8>, text: &[u8]) {
        if self.entries.len() + PREFIX_BYTES + partial.len() + text.len() >= BATCH_BYTES_MAX {
            self.write();
        }
        self.entries.extend_from_slice(self.prefix.as_bytes());
        self.entries.push(tag);
        self.entries.push(b' ');
        if !partial.is_empty() {
            self.entries.append(partial);
        }
        self.entries.extend_from_slice(text);
        self.entries.push(b'\n');
    }

    fn write(&mut self) {
        if let Some(file) = &mut self.file {
            file.append(&self.entries);
        }
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_symlink_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("0.log"), dir.path().join("other"));
        std::os::unix::fs::symlink(&other, &path).unwrap();
        assert!(Log::open(path.to_str().unwrap()).is_err() && !other.exists());
    }

    /// Opening a socket would fail with ENXIO.
    #[test]
    fn a_special_file_is_not_opened_as_a_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert_eq!(Log::open(path.to_str().unwrap()).unwrap_err().kind(), std::io::ErrorKind::InvalidInput);
    }

    #[test]
    fn an_entry_that_a_full_disk_cut_short_does_not_swallow_the_next() {
        for (room, expected) in [(0, "last\n"), (4, "one\nlast\n"), (6, "one\ntw\nlast\n")] {
            let mut disk = [0_u8; 20];
            let (early, late) = disk.split_at_mut(room);
            let mut appender = Appender { to: early, is_torn: false };
            appender.append(b"one\ntwo\n");
            appender.append(b"lost\n");
            appender.to = late;
            appender.append(b"last\n");
            assert_eq!(std::str::from_utf8(&disk).unwrap().trim_end_matches('\0'), expected);
        }
    }

    #[test]
    fn entries_do_not_depend_on_how_the_output_is_read() {
        let lengths =
            [0, 1, 100, PART_BYTES_MAX - 1, PART_BYTES_MAX, PART_BYTES_MAX + 1, 2 * PART_BYTES_MAX, 200_000];
        let prefix = "1970-01-01T00:00:00.000000000Z stderr";
        let (mut output, mut expected) = (String::new(), String::new());
        for length in lengths.into_iter().chain([0; 5000]) {
            let line: String = ('a'..='w').cycle().take(length).collect();
            output += &format!("{line}\n");
            let mut rest = line.as_str();
            while rest.len() > PART_BYTES_MAX {
                expected += &format!("{prefix} P {}\n", &rest[..PART_BYTES_MAX]);
                rest = &rest[PART_BYTES_MAX..];
            }
            expected += &format!("{prefix} F {rest}\n");
        }
        for read_bytes in [61, 4096, 65_536, usize::MAX] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("0.log");
            let mut log = Log::open(path.to_str().unwrap()).unwrap();
            for read in output.as_bytes().chunks(read_bytes) {
                log.write(Stream::Stderr, read, Timestamp::UNIX_EPOCH);
            }
            assert!(std::fs::read_to_string(&path).unwrap() == expected, "{read_bytes}");
        }
    }

    #[test]
    fn log_is_written_in_cri_format_with_partial_lines_and_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let mut log = Log::open(path.to_str().unwrap()).unwrap();
        let now: Timestamp = "2026-01-02T03:04:05.000000006Z".parse().unwrap();
        log.write(Stream::Stdout, b"one\ntw", now);
        log.write(Stream::Stderr, b"err\n", now);
        log.write(Stream::Stdout, b"o\n\n", now);
        std::fs::rename(&path, dir.path().join("0.log.1")).unwrap();
        log.reopen().unwrap();
        log.write(Stream::Stdout, &[b'x'; PART_BYTES_MAX + 3], now);
        log.flush(Stream::Stdout, now);
        let t = "2026-01-02T03:04:05.000000006Z";
        let first = std::fs::read_to_string(dir.path().join("0.log.1")).unwrap();
        assert_eq!(first, format!("{t} stdout F one\n{t} stderr F err\n{t} stdout F two\n{t} stdout F \n"));
        let second = std::fs::read_to_string(&path).unwrap();
        let (part, rest) = second.split_once('\n').unwrap();
        assert_eq!(part, format!("{t} stdout P {}", "x".repeat(PART_BYTES_MAX)));
        assert_eq!(rest, format!("{t} stdout P xxx\n"));
    }
}
