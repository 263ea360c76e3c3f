//! Values that are loaded from certificate, key and CA files, and loaded again when the files change.
//!
//! The files are checked when the value is used, at most once a second, so a value that is not in use costs nothing.
//! They are compared by content, since two writes can leave the same size and modification time. Files that fail to
//! load, as they may while they are replaced, leave the previous value in use.
//!
//! Unlike upstream, this includes etcd's CA files, `--root-ca-file`, and the CAs of kubeconfigs, webhooks, OIDC and
//! kubelets, so that a CA can be replaced without restarts.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use sha2::{Digest, Sha256};

/// The minimum time between two checks of the files.
const INTERVAL: Duration = Duration::from_secs(1);
/// Larger than any real bundle.
const BYTES_MAX: u64 = 4 << 20;

/// The files from which a value is loaded, each with the digest of its content; `None` if it cannot be read.
#[derive(Clone, Default)]
pub struct Files(Vec<(PathBuf, Option<[u8; 32]>)>);

impl Files {
    /// Records that the value depends on `path`, and returns it. Call this before reading the file, so that a change
    /// in between is seen by the next check.
    pub fn add<'a>(&mut self, path: &'a Path) -> &'a Path {
        self.0.push((path.to_owned(), digest(path)));
        path
    }

    fn have_changed(&self) -> bool {
        self.0.iter().any(|(path, loaded)| digest(path) != *loaded)
    }

    fn names(&self) -> String {
        self.0.iter().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(", ")
    }
}

/// Only regular files are opened: a pipe has its content once, and may block.
fn digest(path: &Path) -> Option<[u8; 32]> {
    let mut content = Vec::new();
    let file = File::open(Some(path).filter(|path| path.is_file())?).ok()?;
    file.take(BYTES_MAX).read_to_end(&mut content).ok()?;
    Some(Sha256::digest(content).into())
}

type Load<T> = Box<dyn Fn(&mut Files) -> Result<T, String> + Send>;

struct Source<T> {
    load: Load<T>,
    /// As of the last successful load.
    files: Files,
    checked: Instant,
    check: isopod_files::blocking::Check<bool>,
    /// The last failure, which is logged once.
    failure: Option<String>,
}

/// A value that follows its files, or a fixed one. Each use clones it, so it is usually an `Arc`.
pub struct Reloading<T> {
    value: RwLock<T>,
    source: Option<Box<Mutex<Source<T>>>>,
}

impl<T: Clone + 'static> Reloading<T> {
    /// A value that only [`Self::replace`] changes.
    pub fn fixed(value: T) -> Self {
        Self { value: RwLock::new(value), source: None }
    }

    /// Calls `load` now, and again whenever a file that it has [added](Files::add) changes. The value is fixed if it
    /// adds no file, or something that is not a regular file.
    ///
    /// # Errors
    /// The first call fails.
    pub fn new<E: Display + 'static>(
        load: impl Fn(&mut Files) -> Result<T, E> + Send + 'static,
    ) -> Result<Self, E> {
        let mut files = Files::default();
        let value = load(&mut files)?;
        if files.0.is_empty() || files.0.iter().any(|(_, digest)| digest.is_none()) {
            return Ok(Self::fixed(value));
        }
        let load: Load<T> = Box::new(move |files| load(files).map_err(|error| format!("{error:#}")));
        let source =
            Source { load, files, checked: Instant::now(), check: Default::default(), failure: None };
        Ok(Self { value: RwLock::new(value), source: Some(Box::new(Mutex::new(source))) })
    }

    /// The value, after loading it again if a check is due and its files have changed.
    pub fn current(&self) -> T {
        self.check(Instant::now);
        self.value.read().clone()
    }

    /// Uses `value` until the files change.
    pub fn replace(&self, value: T) {
        *self.value.write() = value;
    }

    /// Whether the value follows any files.
    pub fn has_files(&self) -> bool {
        self.source.is_some()
    }

    fn check(&self, now: impl FnOnce() -> Instant) {
        // While one thread checks, the others use the previous value.
        let Some(mut source) = self.source.as_ref().and_then(|source| source.try_lock()) else { return };
        let now = now();
        if now.saturating_duration_since(source.checked) < INTERVAL {
            return;
        }
        source.checked = now;
        let files = source.files.clone();
        let Some(have_changed) = source.check.run(move || files.have_changed()) else { return };
        if !have_changed {
            source.failure = None;
            return;
        }
        let mut files = Files::default();
        match isopod_files::blocking::run(|| (source.load)(&mut files)) {
            Ok(value) => {
                self.replace(value);
                tracing::info!(files = files.names(), "reloaded TLS files");
                (source.files, source.failure) = (files, None);
            }
            Err(error) if source.failure.as_ref() == Some(&error) => {}
            Err(error) => {
                let files = source.files.names();
                tracing::warn!(files, error, "failed to reload TLS files, keeping their previous content");
                source.failure = Some(error);
            }
        }
    }

    /// Makes the next use check the files.
    #[cfg(test)]
    pub(crate) fn expire(&self) {
        let mut source = self.source.as_ref().expect("files").lock();
        source.checked -= INTERVAL;
    }
}

/// Prints no value, which may hold a key.
impl<T> std::fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloading").field("has_files", &self.source.is_some()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(path: &Path) -> Reloading<u32> {
        let path = path.to_owned();
        let load = move |files: &mut Files| {
            let text = std::fs::read_to_string(files.add(&path)).map_err(|error| error.to_string())?;
            if text.is_empty() { Ok(0) } else { text.parse().map_err(|_| format!("{text} is no number")) }
        };
        Reloading::new(load).unwrap()
    }

    #[test]
    fn file_reloads_at_the_next_check_and_failure_keeps_the_last_value() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "1").unwrap();
        let value = number(file.path());
        let source = value.source.as_ref().unwrap();
        let after = |time: Duration| {
            let now = source.lock().checked + time;
            value.check(|| now);
            (*value.value.read(), source.lock().failure.clone())
        };
        std::fs::write(&file, "2").unwrap();
        assert_eq!(after(INTERVAL / 2), (1, None));
        assert_eq!(after(INTERVAL), (2, None));
        std::fs::write(&file, "x").unwrap();
        assert_eq!(after(INTERVAL), (2, Some("x is no number".to_owned())));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(after(INTERVAL).0, 2);
        std::fs::write(&file, "3").unwrap();
        assert_eq!(after(INTERVAL), (3, None));
        value.replace(4);
        assert_eq!(after(INTERVAL), (4, None), "unchanged files are not loaded again");
    }

    #[test]
    fn device_file_is_not_watched_for_reload() {
        assert!(!number(Path::new("/dev/null")).has_files());
    }
}
