//! restic's locks, so that neither program prunes what the other is writing or reading.
//!
//! A lock is a file that is renewed every five minutes. It is stale after thirty, or as soon as its process has ended
//! on this machine. Each side writes its lock and then looks for the other's.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::keys::{Cipher, hash};
use crate::store::Store;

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
    pub(crate) store: Arc<dyn Store>,
    pub(crate) cipher: Cipher,
    pub(crate) holder: Holder,
}

impl Locks {
    fn write(&self, exclusive: bool) -> Result<(String, Timestamp), Error> {
        let Holder { host, pid, now } = &self.holder;
        let file = LockFile { time: now(), exclusive, hostname: host.clone(), pid: *pid };
        let sealed = self.cipher.seal_file(&file, None);
        let path = format!("{FOLDER}/{}", hash(&sealed).to_hex().as_str());
        self.store.write(&path, &[sealed.into()]).map_err(Error::store("write", &path))?;
        Ok((path, file.time))
    }

    /// The locks with their paths. One that cannot be decoded was never written whole.
    fn all(&self) -> Result<Vec<(String, LockFile)>, Error> {
        let mut locks = Vec::new();
        'listing: loop {
            locks.clear();
            for (name, _) in self.store.list(FOLDER).map_err(Error::store("list", FOLDER))? {
                let path = format!("{FOLDER}/{name}");
                match self.store.read(&path, None) {
                    // It may have been renewed under another name.
                    Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_unlisted(&name)? => {
                        continue 'listing;
                    }
                    read => {
                        let sealed = read.map_err(Error::store("read", &path))?;
                        locks.extend(self.cipher.open_file::<LockFile>(&sealed).map(|lock| (path, lock)));
                    }
                }
            }
            return Ok(locks);
        }
    }

    fn is_unlisted(&self, name: &str) -> Result<bool, Error> {
        let files = self.store.list(FOLDER).map_err(Error::store("list", FOLDER))?;
        Ok(files.iter().all(|(listed, _)| listed != name))
    }

    /// Removes the locks, except those of processes that run on this machine. Returns the owners of both.
    pub(crate) fn remove_foreign(&self) -> Result<(Vec<LockOwner>, Vec<LockOwner>), Error> {
        let (mut removed, mut kept) = (Vec::new(), Vec::new());
        for (path, lock) in self.all()? {
            if lock.hostname == self.holder.host && !self.is_stale(&lock) {
                kept.push(lock.into());
            } else {
                self.store.remove(&path).map_err(Error::store("remove", &path))?;
                removed.push(lock.into());
            }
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
        Ok(self.all()?.iter().any(|(_, lock)| self.is_stale(lock)))
    }

    /// Fails if another program's lock excludes this kind. Returns the paths of the stale ones.
    pub(crate) fn check(&self, exclusive: bool, own: &str) -> Result<Vec<String>, Error> {
        let mut stale = Vec::new();
        for (path, lock) in self.all()?.into_iter().filter(|(path, _)| path != own) {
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
            self.store.remove(path).map_err(Error::store("remove", path))?;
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
                    let _ = locks.store.remove(&old);
                }
            }
        });
        Ok(Lock { locks: self.clone(), current, renewing: Some((stop, renewing)) })
    }

    fn confirm(&self, current: &Mutex<(String, Timestamp)>) -> Result<(), Error> {
        // A renewal waits meanwhile, so that it does not remove this file.
        let current = current.lock();
        let (path, renewed) = &*current;
        match self.store.read(path, None) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::store("read", path)(error)),
            Ok(_) if (self.holder.now)().duration_since(*renewed) < STALE - MARGIN => Ok(()),
            _ => Err(Error::LockLost),
        }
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
        let _ = self.locks.store.remove(&self.current.lock().0);
    }
}
