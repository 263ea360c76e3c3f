//! Container logs in the CRI format, `<time> <stdout|stderr> <P|F> <text>`, or in Docker's JSON format.

mod file;
pub(crate) mod kept;
pub(crate) mod layout;
pub(crate) mod read;
pub(crate) mod retired;
pub(crate) mod rotate;

use std::borrow::Cow;
use std::io::{Read, Seek, SeekFrom};

use jiff::Timestamp;
use serde::Deserialize;

pub(crate) use file::LogFile;

/// One line of a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line<'a> {
    pub(crate) time: Cow<'a, str>,
    pub(crate) stderr: bool,
    /// A partial line, which continues in the next entry.
    pub(crate) partial: bool,
    pub(crate) text: Cow<'a, [u8]>,
}

/// A line of Docker's `json-file` log driver, as cri-dockerd leaves them.
#[derive(Deserialize)]
struct DockerLine {
    #[serde(default)]
    log: String,
    stream: String,
    time: String,
}

impl<'a> Line<'a> {
    /// Parses a line without its line feed; `None` if it is not of the format.
    pub(crate) fn parse(line: &'a [u8]) -> Option<Self> {
        if line.starts_with(b"{") {
            let DockerLine { log, stream, time } = serde_json::from_slice(line).ok()?;
            let mut text = log.into_bytes();
            let partial = text.pop_if(|last| *last == b'\n').is_none();
            return Some(Self { time: time.into(), stderr: stream == "stderr", partial, text: text.into() });
        }
        let (time, rest) = line.split_at(memchr::memchr(b' ', line)?);
        let time = std::str::from_utf8(time).ok()?;
        let mut parts = rest[1..].splitn(3, |b| *b == b' ');
        let stderr = match parts.next()? {
            b"stdout" => false,
            b"stderr" => true,
            _ => return None,
        };
        let partial = parts.next()?.split(|b| *b == b':').next()? == b"P";
        Some(Self { time: time.into(), stderr, partial, text: parts.next().unwrap_or_default().into() })
    }

    /// Appends its time with nine fractional digits, so that the times of all lines sort and align.
    pub(crate) fn write_time(&self, out: &mut Vec<u8>) {
        let time = self.time.as_bytes();
        let (seconds, rest) = time.split_at(time.len().min("2006-01-02T15:04:05".len()));
        let rest = rest.strip_prefix(b".").unwrap_or(rest);
        let (fraction, zone) = rest.split_at(rest.iter().take_while(|b| b.is_ascii_digit()).count());
        out.extend_from_slice(seconds);
        out.push(b'.');
        out.extend(fraction.iter().copied().chain(std::iter::repeat(b'0')).take(9));
        out.extend_from_slice(zone);
    }

    /// When it was written.
    pub(crate) fn timestamp(&self) -> Option<Timestamp> {
        self.time.parse().ok()
    }
}

/// The end of a log as plain text, at most `bytes` and `lines`.
pub(crate) fn tail_text(log: &LogFile, bytes: u64, lines: usize) -> String {
    let Ok(mut file) = log.open() else { return String::new() };
    let size = file.metadata().map_or(0, |m| m.len());
    // Each line has a header of about 45 bytes besides its text.
    let window = bytes + 64 * lines as u64;
    let from = size.saturating_sub(window);
    let mut raw = Vec::new();
    if file.seek(SeekFrom::Start(from)).is_err() || file.take(window).read_to_end(&mut raw).is_err() {
        return String::new();
    }
    let mut out: Vec<u8> = Vec::new();
    let all: Vec<Line<'_>> = raw.split(|b| *b == b'\n').filter_map(Line::parse).collect();
    for l in &all[all.len().saturating_sub(lines)..] {
        out.extend_from_slice(&l.text);
        if !l.partial {
            out.push(b'\n');
        }
    }
    let start = out.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX));
    String::from_utf8_lossy(&out[start..]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cri_and_docker_json_log_lines_parse() {
        let l = Line::parse(b"2026-01-02T03:04:05.6Z stderr P a b").unwrap();
        assert_eq!((l.stderr, l.partial, &*l.text), (true, true, &b"a b"[..]));
        assert!(Line::parse(b"2026-01-02T03:04:05Z stdout F ").unwrap().text.is_empty());
        let l = Line::parse(br#"{"log":"a\tb\n","stream":"stderr","time":"2026-01-02T03:04:05.6+01:00"}"#)
            .unwrap();
        assert_eq!((l.stderr, l.partial, &*l.text), (true, false, &b"a\tb"[..]));
        let mut time = Vec::new();
        l.write_time(&mut time);
        assert_eq!(time, b"2026-01-02T03:04:05.600000000+01:00");
        assert!(Line::parse(b"2026-01-02T03:04:05Z stdout F").is_some());
        assert!(Line::parse(b"nonsense").is_none());
    }

    #[test]
    fn log_tail_is_limited_by_lines_and_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let text: String = (0..10).map(|i| format!("2026-01-02T03:04:05Z stdout F l{i}\n")).collect();
        std::fs::write(&path, text).unwrap();
        let log = LogFile { path, container_id: "id".to_owned() };
        assert_eq!(tail_text(&log, 2048, 2), "l8\nl9\n");
        assert_eq!(tail_text(&log, 4, 80), "\nl9\n");
    }
}
