//! Streams a container's log to a client, with a start position, limits and follow mode.
//!
//! Follow mode waits for inotify or a pod change and does not poll. Rotation is detected by a change of the path's
//! inode, and the old file is read to its end first.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::Bytes;
use jiff::Timestamp;
use nix::sys::inotify::AddWatchFlags;
use tokio::sync::{mpsc, watch};

use super::{Line, LogFile};
use crate::watch_dir::DirWatch;

/// Bytes read at a time.
const CHUNK: usize = 64 << 10;
/// A line longer than this is passed on in parts.
const LINE_MAX: usize = 1 << 20;

/// The options of a log request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) follow: bool,
    pub(crate) timestamps: bool,
    /// Last lines only.
    pub(crate) tail: Option<u64>,
    /// Lines from that time on.
    pub(crate) since: Option<Timestamp>,
    /// At most that many bytes.
    pub(crate) limit_bytes: Option<u64>,
    /// One stream only.
    pub(crate) stderr: Option<bool>,
}

/// The position of a log reader, and how much it has sent.
struct Reader {
    log: LogFile,
    file: fs::File,
    inode: u64,
    rest: Vec<u8>,
    options: Options,
    left: u64,
    /// The previous line was complete, so the next one gets a timestamp.
    fresh: bool,
}

/// Sends the log to `out` until EOF or, when following, until `running` returns false.
pub(crate) async fn stream(
    log: LogFile,
    options: Options,
    mut changed: watch::Receiver<u64>,
    running: impl Fn() -> bool,
    out: mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let dir = log.path.parent().unwrap_or(Path::new("/")).to_owned();
    let flags = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO;
    let mut watch = if options.follow { Some(DirWatch::new(&dir, flags)?) } else { None };
    let mut reader = Reader::open(log, options)?;
    loop {
        changed.mark_unchanged();
        // Checked before reading, so that everything the container wrote before exiting is read.
        let alive = running();
        if !reader.drain(&out).await? {
            return Ok(());
        }
        if reader.is_rotated() {
            if !reader.reopen(&out).await? {
                return Ok(());
            }
            continue;
        }
        let Some(watch) = watch.as_mut().filter(|_| alive) else {
            reader.flush(&out).await?;
            return Ok(());
        };
        tokio::select! {
            seen = watch.changed() => seen?,
            change = changed.changed() => if change.is_err() { return Ok(()) },
            () = out.closed() => return Ok(()),
        }
    }
}

impl Reader {
    fn open(log: LogFile, options: Options) -> io::Result<Self> {
        let mut file = log.open()?;
        let inode = file.metadata()?.ino();
        if let Some(lines) = options.tail {
            let at = tail_offset(&mut file, lines)?;
            file.seek(SeekFrom::Start(at))?;
        }
        let left = options.limit_bytes.unwrap_or(u64::MAX);
        Ok(Self { log, file, inode, rest: Vec::new(), options, left, fresh: true })
    }

    /// Reads to EOF. Returns false once the client has reached its limit or disconnected.
    async fn drain(&mut self, out: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<bool> {
        loop {
            let kept = self.rest.len();
            self.rest.resize(kept + CHUNK, 0);
            let n = self.file.read(&mut self.rest[kept..])?;
            self.rest.truncate(kept + n);
            if n == 0 {
                // A followed log may be quiet for long.
                self.rest.shrink_to_fit();
                return Ok(self.left > 0);
            }
            let text = self.whole_lines();
            if !text.is_empty() && out.send(Ok(Bytes::from(text))).await.is_err() {
                return Ok(false);
            }
            if self.left == 0 {
                return Ok(false);
            }
        }
    }

    /// Sends a last line that has no line feed.
    async fn flush(&mut self, out: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
        if !self.rest.is_empty() {
            self.rest.push(b'\n');
            let text = self.whole_lines();
            let _ = out.send(Ok(Bytes::from(text))).await;
        }
        Ok(())
    }

    fn whole_lines(&mut self) -> Vec<u8> {
        let mut data = std::mem::take(&mut self.rest);
        let (mut text, mut from) = (Vec::with_capacity(data.len()), 0);
        for end in memchr::memchr_iter(b'\n', &data) {
            self.line(&data[from..end], &mut text);
            from = end + 1;
        }
        if data.len() - from > LINE_MAX {
            self.line(&data[from..], &mut text);
            from = data.len();
        }
        data.drain(..from);
        self.rest = data;
        text
    }

    fn line(&mut self, raw: &[u8], text: &mut Vec<u8>) {
        let Some(line) = Line::parse(raw) else { return };
        if self.options.stderr.is_some_and(|e| e != line.stderr) {
            return;
        }
        if let Some(since) = self.options.since
            && line.timestamp().is_some_and(|t| t < since)
        {
            return;
        }
        let before = text.len();
        if self.options.timestamps && self.fresh {
            line.write_time(text);
            text.push(b' ');
        }
        text.extend_from_slice(&line.text);
        if !line.partial {
            text.push(b'\n');
        }
        self.fresh = !line.partial;
        let added = (text.len() - before) as u64;
        if added > self.left {
            text.truncate(before + usize::try_from(self.left).unwrap_or(usize::MAX));
        }
        self.left = self.left.saturating_sub(added);
    }

    fn is_rotated(&self) -> bool {
        fs::metadata(&self.log.path).is_ok_and(|meta| meta.ino() != self.inode)
    }

    /// Switches to the new file after a rotation. Returns false as [`drain`](Self::drain) does.
    async fn reopen(&mut self, out: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<bool> {
        // The runtime may have written to the old one since it was last read.
        if !self.drain(out).await? {
            return Ok(false);
        }
        self.flush(out).await?;
        self.file = self.log.open()?;
        self.inode = self.file.metadata()?.ino();
        Ok(true)
    }
}

/// The offset of the last `lines` lines. Partial entries count as part of their line.
fn tail_offset(file: &mut fs::File, lines: u64) -> io::Result<u64> {
    let size = file.metadata()?.len();
    let mut end = size;
    let mut seen = 0;
    let mut buffer = vec![0; CHUNK];
    // The final line feed does not begin another line.
    while end > 0 {
        let from = end.saturating_sub(CHUNK as u64);
        let n = usize::try_from(end - from).unwrap_or(CHUNK);
        file.seek(SeekFrom::Start(from))?;
        file.read_exact(&mut buffer[..n])?;
        for i in (0..n).rev() {
            let at = from + i as u64;
            if buffer[i] != b'\n' || at + 1 == size {
                continue;
            }
            if ends_partial(file, at)? {
                continue;
            }
            seen += 1;
            if seen == lines {
                return Ok(at + 1);
            }
        }
        end = from;
    }
    Ok(if lines == 0 { size } else { 0 })
}

/// Whether the entry that ends at `at` is partial.
fn ends_partial(file: &mut fs::File, at: u64) -> io::Result<bool> {
    // The tag is within the first 64 bytes of the line, which may be long, so find the line's start.
    let mut from = at;
    let mut line_start = 0;
    let mut block = [0; 4096];
    while from > 0 {
        let begin = from.saturating_sub(block.len() as u64);
        let n = usize::try_from(from - begin).unwrap_or(block.len());
        file.seek(SeekFrom::Start(begin))?;
        file.read_exact(&mut block[..n])?;
        if let Some(i) = block[..n].iter().rposition(|b| *b == b'\n') {
            line_start = begin + i as u64 + 1;
            break;
        }
        from = begin;
    }
    let mut head = [0; 64];
    file.seek(SeekFrom::Start(line_start))?;
    let n = file.read(&mut head)?;
    let n = n.min(usize::try_from(at - line_start).unwrap_or(n));
    Ok(Line::parse(&head[..n]).is_some_and(|l| l.partial))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_at(path: &Path) -> LogFile {
        LogFile { path: path.to_owned(), container_id: "id".to_owned() }
    }

    async fn read(text: &str, options: Options) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        fs::write(&path, text).unwrap();
        let (tx, mut rx) = mpsc::channel(100);
        let (_keep, changed) = watch::channel(0);
        stream(log_at(&path), options, changed, || false, tx).await.unwrap();
        let mut out = Vec::new();
        while let Some(b) = rx.recv().await {
            out.extend_from_slice(&b.unwrap());
        }
        String::from_utf8(out).unwrap()
    }

    const LOG: &str = "2026-01-02T00:00:01Z stdout F one\n2026-01-02T00:00:02Z stdout P tw\n\
                       2026-01-02T00:00:02Z stdout F o\n2026-01-02T00:00:03Z stderr F three\n";

    #[tokio::test]
    async fn tail_limit_since_stream_and_timestamp_options_shape_the_output() {
        assert_eq!(read(LOG, Options::default()).await, "one\ntwo\nthree\n");
        assert_eq!(read(LOG, Options { tail: Some(2), ..Options::default() }).await, "two\nthree\n");
        assert_eq!(read(LOG, Options { tail: Some(0), ..Options::default() }).await, "");
        assert_eq!(read(LOG, Options { tail: Some(9), ..Options::default() }).await, "one\ntwo\nthree\n");
        assert_eq!(read(LOG, Options { limit_bytes: Some(5), ..Options::default() }).await, "one\nt");
        assert_eq!(read(LOG, Options { stderr: Some(true), ..Options::default() }).await, "three\n");
        let since = Some("2026-01-02T00:00:03Z".parse().unwrap());
        assert_eq!(read(LOG, Options { since, ..Options::default() }).await, "three\n");
        let stamped = read(LOG, Options { timestamps: true, tail: Some(2), ..Options::default() }).await;
        assert_eq!(stamped, "2026-01-02T00:00:02.000000000Z two\n2026-01-02T00:00:03.000000000Z three\n");
        let unfinished = format!("{LOG}2026-01-02T00:00:04Z stdout P done\n");
        assert_eq!(read(&unfinished, Options { tail: Some(1), ..Options::default() }).await, "done");
    }

    #[tokio::test]
    async fn lines_that_span_reads_arrive_whole() {
        let lines: Vec<String> = (0..CHUNK / 8).map(|n| format!("line {n}\n")).collect();
        let log: String = lines.iter().map(|line| format!("2026-01-02T00:00:01Z stdout F {line}")).collect();
        assert!(read(&log, Options::default()).await == lines.concat());
    }

    #[tokio::test]
    async fn a_log_replaced_by_a_symlink_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("0.log"), dir.path().join("other"));
        fs::write(&path, LOG).unwrap();
        fs::write(&other, LOG).unwrap();
        let mut following = Reader::open(log_at(&path), Options::default()).unwrap();
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&other, &path).unwrap();
        let (tx, _rx) = mpsc::channel(100);
        assert!(following.reopen(&tx).await.is_err());
        assert!(Reader::open(log_at(&path), Options::default()).is_err());
        assert_eq!(crate::logs::tail_text(&log_at(&path), 2048, 80), "");
    }

    #[tokio::test]
    async fn what_precedes_a_rotation_is_read_and_does_not_join_the_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        fs::write(&path, "").unwrap();
        let (tx, mut rx) = mpsc::channel(100);
        let mut reader = Reader::open(log_at(&path), Options::default()).unwrap();
        assert!(reader.drain(&tx).await.unwrap() && !reader.is_rotated());
        fs::write(&path, "2026-01-02T00:00:01Z stdout F one\n2026-01-02T00:00:02Z stdout F tw").unwrap();
        fs::rename(&path, dir.path().join("0.log.1")).unwrap();
        fs::write(&path, "2026-01-02T00:00:03Z stdout F three\n").unwrap();
        assert!(reader.is_rotated() && reader.reopen(&tx).await.unwrap() && reader.drain(&tx).await.unwrap());
        for line in ["one\n", "tw\n", "three\n"] {
            assert_eq!(rx.try_recv().unwrap().unwrap(), line);
        }
    }

    #[tokio::test]
    async fn follow_continues_across_a_log_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        fs::write(&path, "2026-01-02T00:00:01Z stdout F one\n").unwrap();
        let (tx, mut rx) = mpsc::channel(100);
        let (tell, changed) = watch::channel(0);
        let alive = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
        let is_alive = alive.clone();
        let running = move || is_alive.load(std::sync::atomic::Ordering::SeqCst);
        let options = Options { follow: true, ..Options::default() };
        let task = tokio::spawn(stream(log_at(&path), options, changed, running, tx));
        assert_eq!(rx.recv().await.unwrap().unwrap(), "one\n");
        fs::rename(&path, dir.path().join("0.log.1")).unwrap();
        fs::write(&path, "2026-01-02T00:00:02Z stdout F two\n").unwrap();
        assert_eq!(rx.recv().await.unwrap().unwrap(), "two\n");
        alive.store(false, std::sync::atomic::Ordering::SeqCst);
        tell.send_modify(|n| *n += 1);
        task.await.unwrap().unwrap();
        assert!(rx.recv().await.is_none());
    }
}
