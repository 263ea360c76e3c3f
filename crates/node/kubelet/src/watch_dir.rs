//! Waits for changes to a directory or file with inotify.
//!
//! It does not report what changed: callers rescan everything, as elsewhere in the kubelet.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::net::unix::pipe::Receiver;

/// Enough for a few dozen events with names.
const BUFFER: usize = 4096;

/// A watch on one path, or on several.
pub(crate) struct DirWatch(Receiver, Inotify);

impl DirWatch {
    /// Watches `path` for the events of `flags` from now on.
    pub(crate) fn new(path: &Path, flags: AddWatchFlags) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        inotify.add_watch(path, flags)?;
        // An inotify descriptor is polled and read like the reading end of a pipe.
        let file = File::from(inotify.as_fd().try_clone_to_owned()?);
        Ok(Self(Receiver::from_file_unchecked(file)?, inotify))
    }

    /// Adds a path to the watch. Adding one twice has no effect.
    pub(crate) fn add(&self, path: &Path, flags: AddWatchFlags) -> io::Result<()> {
        Ok(self.1.add_watch(path, flags).map(drop)?)
    }

    /// Waits for the next change, and consumes the pending events.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        let mut buffer = [0; BUFFER];
        loop {
            self.0.readable().await?;
            match self.0.try_read(&mut buffer) {
                Ok(_) => return Ok(()),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Discards pending events.
    pub(crate) fn drain(&mut self) {
        let mut buffer = [0; BUFFER];
        while self.0.try_read(&mut buffer).is_ok() {}
    }
}
