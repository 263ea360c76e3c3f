//! restic's locks, so that neither program prunes what the other is writing or reading.
//!
//! A lock is a file that is renewed every five minutes. It is stale after thirty, or as soon as its process has ended
//! on this machine. Each side writes its lock and then looks for the other's.

use std::fmt;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files::Files;
use crate::keys::{Cipher, hash};

const FOLDER: &str = "locks";
const RENEWAL: Duration = Duration::from_secs(5 * 60);
const STALE: SignedDuration = SignedDuration::from_mins(30);
/// A holder gives up this long before others may ignore its lock, which allows for their clocks.
const MARGIN: SignedDuration = SignedDuration::from_mins(8);

/// The program that uses a repository.
#[derive(Clone)]
pub struct Holder {
    /// The name of its machine.
    pub host: String,
    /// Its process.
    pub pid: u32,
    /// Its clock.
    pub now: Arc<dyn Fn() -> Timestamp + Send + Sync>,
}

/// The program that has written a lock.
#[derive(Clone, Debug)]
pub struct LockOwner {
    host: String,
    pid: u32,
    renewed: Timestamp,
}

impl fmt::Display for LockOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} on {} since {:.0}", self.pid, self.host.escape_debug(), self.renewed)
    }
}

impl From<LockFile> for LockOwner {
    fn from(lock: LockFile) -> Self {
        Self { host: lock.hostname, pid: lock.pid, renewed: lock.time }
    }
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    pid: u32,
}

/// The locks of one repository.
pub(crate) struct Locks {
    pub(crate) files: Arc<Files>,
    pub(crate) cipher: Cipher,
    pub(crate) holder: Holder,
}

/// The lock files of a listing, by their paths.
#[derive(Default)]
struct Listed {
    /// One that cannot be decoded was never written whole.
    locks: Vec<(String, LockFile)>,
    /// The store does not return them. They were probably removed, but may be anybody's.
    unavailable: Vec<String>,
}

impl Locks {
    fn write(&self, exclusive: bool) -> Result<(String, Timestamp), Error> {
        let Holder { host, pid, now } = &self.holder;
        let file = LockFile { time: now(), exclusive, hostname: host.clone(), pid: *pid };
        let sealed = self.cipher.seal_file(&file, None);
        let path = format!("{FOLDER}/{}", hash(&sealed).to_hex().as_str());
        // The response may have been lost.
        self.files.write(&path, sealed.into()).inspect_err(|_| drop(self.files.remove_path(&path)))?;
        Ok((path, file.time))
    }

    fn all(&self) -> Result<Listed, Error> {
        let (mut listed, mut seen) = (Listed::default(), Vec::new());
        loop {
            let mut is_current = true;
            for (name, _) in self.files.names(FOLDER)? {
                let path = format!("{FOLDER}/{name}");
                let Some(id) = name.parse().ok().filter(|_| !seen.contains(&name)) else { continue };
                seen.push(name);
                match self.files.read_path(&path, &id) {
                    // It may have been renewed under another name.
                    Ok(None) => is_current = false,
                    Ok(Some(sealed)) => {
                        listed.locks.extend(self.cipher.open_file(&sealed).map(|lock| (path, lock)))
                    }
                    Err(Error::Unavailable(path)) => listed.unavailable.push(path),
                    Err(error) => return Err(error),
                }
            }
            if is_current {
                return Ok(listed);
            }
        }
    }

    /// Removes the locks, except those of processes that run on this machine. Returns the owners of both.
    pub(crate) fn remove_foreign(&self) -> Result<(Vec<LockOwner>, Vec<LockOwner>), Error> {
        let (mut removed, mut kept, listed) = (Vec::new(), Vec::new(), self.all()?);
        for (path, lock) in listed.locks {
            if lock.hostname == self.holder.host && !self.is_stale(&lock) {
                kept.push(lock.into());
            } else {
                self.files.remove_path(&path)?;
                removed.push(lock.into());
            }
        }
        for path in &listed.unavailable {
            // A store updates its listing only for a file that it has.
            self.files.write(path, Default::default())?;
            self.files.remove_path(path)?;
        }
        Ok((removed, kept))
    }

    fn is_stale(&self, lock: &LockFile) -> bool {
        let has_ended = |pid| test_kill_process(pid) == Err(Errno::SRCH);
        let pid = i32::try_from(lock.pid).ok().and_then(Pid::from_raw);
        (self.holder.now)().duration_since(lock.time) > STALE
            || lock.hostname == self.holder.host && pid.is_some_and(has_ended)
    }

    /// Whether a program has ended without releasing its lock.
    pub(crate) fn has_stale(&self) -> Result<bool, Error> {
        Ok(self.all()?.locks.iter().any(|(_, lock)| self.is_stale(lock)))
    }

    /// Fails if another program's lock excludes this kind. Returns the paths of the stale ones.
    pub(crate) fn check(&self, exclusive: bool, own: &str) -> Result<Vec<String>, Error> {
        // An exclusive holder removes files, so it must know all locks. A listing is current if it has that holder's.
        let is_current = |listed: &Listed| !exclusive || listed.locks.iter().any(|(path, _)| path == own);
        let attempt =
            || Ok(Some(self.all()?).filter(|listed| is_current(listed) || !listed.unavailable.is_empty()));
        let listed = self.files.settle(attempt)?.ok_or_else(|| Error::StaleListing(FOLDER.to_owned()))?;
        if let Some(path) = listed.unavailable.into_iter().next().filter(|_| exclusive) {
            return Err(Error::UnreadableLock(path));
        }
        let mut stale = Vec::new();
        for (path, lock) in listed.locks.into_iter().filter(|(path, _)| path != own) {
            if self.is_stale(&lock) {
                stale.push(path);
            } else if exclusive || lock.exclusive {
                return Err(Error::Locked(lock.into()));
            }
        }
        Ok(stale)
    }

    /// Takes a lock. An exclusive one removes those that are stale.
    pub(crate) fn acquire(self: &Arc<Self>, exclusive: bool) -> Result<Lock, Error> {
        let lock = self.announce(exclusive)?;
        let own = lock.current.lock().0.clone();
        for path in self.check(exclusive, &own)?.iter().filter(|_| exclusive) {
            self.files.remove_path(path)?;
        }
        Ok(lock)
    }

    /// Writes a lock and keeps it current, whatever others there are.
    pub(crate) fn announce(self: &Arc<Self>, exclusive: bool) -> Result<Lock, Error> {
        let current = Arc::new(Mutex::new(self.write(exclusive)?));
        let (stop, stopped) = mpsc::sync_channel::<()>(0);
        let (locks, shared) = (self.clone(), current.clone());
        let renewing = std::thread::spawn(move || {
            while stopped.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                // A lock that has lapsed stays lost. A failed renewal is repeated next time.
                let is_held = locks.confirm(&shared).is_ok();
                if let Some(Ok(renewed)) = is_held.then(|| locks.write(exclusive)) {
                    let (old, _) = std::mem::replace(&mut *shared.lock(), renewed);
                    let _ = locks.files.remove_path(&old);
                }
            }
        });
        Ok(Lock { locks: self.clone(), current, renewing: Some((stop, renewing)) })
    }

    fn confirm(&self, current: &Mutex<(String, Timestamp)>) -> Result<(), Error> {
        // A renewal waits meanwhile, so that it does not remove this file.
        let current = current.lock();
        let (path, renewed) = &*current;
        let is_stored = self.files.settle(|| self.files.probe(path, None))?.is_some();
        let is_recent = (self.holder.now)().duration_since(*renewed) < STALE - MARGIN;
        if is_stored && is_recent { Ok(()) } else { Err(Error::LockLost) }
    }
}

/// A lock that is held, and released on drop.
pub(crate) struct Lock {
    locks: Arc<Locks>,
    /// Its path, and when it was written.
    current: Arc<Mutex<(String, Timestamp)>>,
    renewing: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Lock {
    /// Fails if it was removed, or others may have taken it for stale, as after a suspend.
    pub(crate) fn confirm(&self) -> Result<(), Error> {
        self.locks.confirm(&self.current)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, renewing)) = self.renewing.take() {
            drop(stop);
            let _ = renewing.join();
        }
        // A lock that stays becomes stale.
        let _ = self.locks.files.remove_path(&self.current.lock().0);
    }
}
