//! Waits for changes in the add-on directory with inotify, and for their writers to finish.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags as Flags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;
use tracing::warn;

use crate::directory::{DIRECTORY, is_manifest};

/// Editors and `git checkout` replace files in several steps.
const QUIET: Duration = Duration::from_millis(250);
/// How long a busy directory or a file that is open for writing delays a scan.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// The time between scans without inotify.
const POLL: Duration = Duration::from_secs(15);
const ENTRIES: Flags = Flags::IN_CREATE.union(Flags::IN_DELETE).union(Flags::IN_MOVE);
const CHANGES: Flags = ENTRIES
    .union(Flags::IN_MODIFY)
    .union(Flags::IN_CLOSE_WRITE)
    .union(Flags::IN_ATTRIB)
    .union(Flags::IN_DELETE_SELF)
    .union(Flags::IN_MOVE_SELF);

struct Events {
    inotify: Arc<Inotify>,
    /// An inotify descriptor is polled like the reading end of a pipe.
    readiness: Receiver,
    /// The watch on the data directory, which shows when the add-on directory is replaced.
    parent: WatchDescriptor,
}

impl Events {
    fn new(data_dir: &Path) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let parent = inotify.add_watch(data_dir, ENTRIES)?;
        let readiness = Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
        Ok(Self { inotify: Arc::new(inotify), readiness, parent })
    }

    /// Waits for events that concern add-ons.
    async fn read(&self) -> io::Result<Vec<InotifyEvent>> {
        loop {
            self.readiness.readable().await?;
            let mut events = match self.readiness.try_io(|| Ok(self.inotify.read_events()?)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                other => other?,
            };
            events.retain(|event| {
                event.wd != self.parent || event.name.as_ref().is_some_and(|name| name == DIRECTORY)
            });
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }
}

/// The changes below one directory.
pub(crate) struct DirectoryWatch {
    /// `None` if inotify has failed.
    events: Option<Events>,
    /// Manifests that were modified and not closed yet; emptied at least every [`SETTLE_MAX`].
    open: HashSet<(WatchDescriptor, Option<OsString>)>,
}

impl DirectoryWatch {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let events = Events::new(data_dir).inspect_err(warn_about_polling).ok();
        Self { events, open: HashSet::new() }
    }

    /// A function that adds a directory or the target of a link to the watch.
    pub(crate) fn adder(&self) -> impl Fn(&Path) + Send + use<> {
        let inotify = self.events.as_ref().map(|events| events.inotify.clone());
        move |path: &Path| match inotify.as_ref().map(|inotify| inotify.add_watch(path, CHANGES)) {
            None | Some(Ok(_) | Err(Errno::ENOENT)) => {}
            Some(Err(error)) => warn!(path = %path.display(), %error, "failed to watch add-ons"),
        }
    }

    /// Waits for the next change. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        let Some(events) = &self.events else { return tokio::time::sleep(POLL).await };
        match events.read().await.inspect_err(warn_about_polling) {
            Ok(events) => events.into_iter().for_each(|event| self.track_writers(event)),
            Err(_) => self.events = None,
        }
    }

    fn track_writers(&mut self, event: InotifyEvent) {
        let is_read = event.name.as_ref().is_none_or(|name| is_manifest(&name.to_string_lossy()));
        if event.mask.contains(Flags::IN_MODIFY) && is_read {
            self.open.insert((event.wd, event.name));
        } else if event.mask.intersects(Flags::IN_CLOSE_WRITE | Flags::IN_DELETE | Flags::IN_MOVED_FROM) {
            self.open.remove(&(event.wd, event.name));
        }
    }

    /// Waits until nothing changes any more and no manifest is half written.
    pub(crate) async fn settled(&mut self) {
        let quiet = async { while timeout(QUIET, self.changed()).await.is_ok() || !self.open.is_empty() {} };
        let _ = timeout(SETTLE_MAX, quiet).await;
        self.open.clear();
    }
}

fn warn_about_polling(error: &io::Error) {
    warn!(%error, "failed to watch add-ons, polling every {POLL:?}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[tokio::test]
    async fn a_file_is_not_read_while_it_is_written() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = data_dir.path().join(DIRECTORY);
        let mut watch = DirectoryWatch::new(data_dir.path());
        std::fs::write(data_dir.path().join("other"), "").unwrap();
        assert!(timeout(QUIET, watch.changed()).await.is_err());
        std::fs::create_dir(&directory).unwrap();
        watch.changed().await;

        watch.adder()(&directory);
        let mut file = std::fs::File::create(directory.join("a.yaml")).unwrap();
        file.write_all(b"half").unwrap();
        assert!(timeout(3 * QUIET, watch.settled()).await.is_err());
        drop(file);
        assert!(timeout(SETTLE_MAX / 2, watch.settled()).await.is_ok());
    }
}
