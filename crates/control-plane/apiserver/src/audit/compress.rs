//! Compresses rotated audit logs on a thread of their own, so that the writer does not drop events meanwhile.
//!
//! The original is deleted only once its compressed copy is on disk. After a crash both may exist, and the next start
//! compresses the original again.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;

/// What is appended to the name of a compressed file.
pub(super) const SUFFIX: &str = ".gz";

/// Starts compressing files; `None` if nothing was started. Failures are retried at the next rotation.
pub(super) fn start(paths: Vec<PathBuf>) -> Option<JoinHandle<()>> {
    if paths.is_empty() {
        return None;
    }
    let work = move || {
        for path in paths {
            if let Err(error) = compress(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to compress rotated audit log");
            }
        }
    };
    let thread = std::thread::Builder::new().name("audit-gzip".to_owned()).spawn(work);
    thread.inspect_err(|error| tracing::warn!(%error, "failed to start compressing audit logs")).ok()
}

fn compress(path: &Path) -> io::Result<()> {
    let mut original = File::open(path)?;
    let mut target = path.as_os_str().to_owned();
    target.push(SUFFIX);
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&target)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    if let Err(error) = io::copy(&mut original, &mut encoder).and_then(|_| encoder.finish()?.sync_all()) {
        let _ = fs::remove_file(&target);
        return Err(error);
    }
    fs::remove_file(path)
}
