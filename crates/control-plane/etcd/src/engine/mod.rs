//! The engine: the in-process API of a member.

mod auth;
mod backup;
mod caller;
#[cfg(test)]
mod crash_test;
mod disk_health;
mod driver;
mod lease;
mod live;
mod lone;
mod maintain;
mod pace;
mod queue;
mod quota;
mod read;
mod repair;
mod store;
mod transport;
mod watch;
mod write;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use isopod_etcd_core::Reply;
use parking_lot::Mutex;

pub use backup::Backup;

pub(crate) use caller::{as_caller, current as current_caller};
pub(crate) use live::RuntimeState;
pub(crate) use lone::lend_thread;
pub use maintain::VERSION;
pub(crate) use transport::Transport;
pub(crate) use watch::compacted;

use self::driver::Driver;
use crate::config::Config;
use crate::error::OpenError;
use crate::member::{Bootstrap, Member, Shared, SnapshotReceiver};
use crate::storage::{DiskStorage, Storage};

/// A store on a data directory. It implements [`isopod_kv::Store`]; nothing is encoded or copied between it and a
/// caller in the same process.
///
/// Dropping it stops it; [`Engine::stop`] does so without blocking.
pub struct Engine {
    shared: Arc<Shared>,
    live: Arc<RuntimeState>,
    storage: Arc<dyn Storage>,
    driver: Arc<Mutex<Driver>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// Opens the store in `config.data_dir`, creating a single-member cluster if there is none.
///
/// # Errors
/// The directory is in use, unreadable, corrupt or of a newer version. It is then left unchanged.
pub fn open(config: Config) -> Result<Arc<Engine>, OpenError> {
    open_member(config, alone())
}

/// Like [`open`], but if there is no store yet, `bootstrap` describes the cluster to form or join. Peers are
/// contacted once [`crate::serve_peers`] runs.
///
/// # Errors
/// As [`open`].
pub fn open_member(config: Config, bootstrap: Bootstrap) -> Result<Arc<Engine>, OpenError> {
    config.validate()?;
    refuse_foreign(&config.data_dir)?;
    let dir = config.data_dir.display().to_string();
    let storage = DiskStorage::open(&config.data_dir).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked { dir },
        _ => OpenError::io("open data directory", dir)(error),
    })?;
    start(Arc::new(storage), config, bootstrap)
}

/// Like [`open`], but on any storage; `config.data_dir` is ignored.
///
/// # Errors
/// As [`open`].
pub fn open_in(storage: Arc<dyn Storage>, config: Config) -> Result<Arc<Engine>, OpenError> {
    start(storage, config, alone())
}

/// Rejects upstream etcd's data directory, so that a missed migration does not silently start an empty store.
fn refuse_foreign(data_dir: &Path) -> Result<(), OpenError> {
    match data_dir.join("member/snap").exists() {
        true => Err(OpenError::Foreign { dir: data_dir.display().to_string() }),
        false => Ok(()),
    }
}

/// Whether a data directory holds a member already.
///
/// # Errors
/// The directory cannot be read, or is that of another etcd.
pub fn is_member(data_dir: &Path) -> io::Result<bool> {
    refuse_foreign(data_dir).map_err(io::Error::other)?;
    match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
        Ok(entries) => {
            for entry in entries {
                if entry?.file_name().to_string_lossy().starts_with("wal-") {
                    return Ok(true);
                }
            }
            Ok(false)
        }
    }
}

fn alone() -> Bootstrap {
    Bootstrap::Alone { cluster_id: new_id(), member_id: new_id() }
}

fn start(storage: Arc<dyn Storage>, config: Config, bootstrap: Bootstrap) -> Result<Arc<Engine>, OpenError> {
    let path = storage.path("");
    let mut member = Member::open(storage, config, bootstrap, rand::random(), Duration::ZERO)?;
    let (shared, storage, live) =
        (member.shared.clone(), member.storage.clone(), Arc::new(RuntimeState::new()));
    // A single member becomes the leader immediately. Nothing listens to its outputs yet.
    member.step(live.now(), Vec::new(), &mut |_| {});
    let driver = Arc::new(Mutex::new(Driver::new(member, live.clone())));
    let lent = driver.clone();
    let thread = std::thread::Builder::new()
        .name("etcd-log".to_owned())
        .spawn(move || Driver::run(&lent))
        .map_err(OpenError::io("start a thread for", path))?;
    Ok(Arc::new(Engine { shared, live, storage, driver, thread: Mutex::new(Some(thread)) }))
}

/// A random ID; 0 stands for none everywhere.
pub(crate) fn new_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// The reply to a command that can only be of one kind.
pub(crate) fn expect_reply<T>(reply: Reply, take: impl FnOnce(Reply) -> Option<T>) -> T {
    take(reply).expect("a command is answered with the reply of its kind")
}

impl Engine {
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn live(&self) -> &Arc<RuntimeState> {
        &self.live
    }

    /// Creates a receiver for a snapshot from a peer.
    pub(crate) fn snapshot_receiver(&self) -> SnapshotReceiver {
        SnapshotReceiver::new(self.storage.clone(), self.shared.clone())
    }

    /// Lets an uncontended write from a client of [`crate::serve`] block its runtime thread for the fsync, which is
    /// faster than waking other threads. Use it only on a runtime dedicated to this engine. It has no effect on a
    /// single-threaded runtime.
    pub fn lend_threads(&self) {
        if let Some(runtime) = lone::runtime() {
            let _ = self.live.lender.set(runtime);
        }
    }

    /// Sets the peer transport. Only the first call has an effect.
    pub(crate) fn set_transport(&self, transport: impl Transport + 'static) {
        let _ = self.live.transport.set(Box::new(transport));
    }

    /// The configuration.
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// ID of the cluster, chosen when the data directory was made.
    pub fn cluster_id(&self) -> u64 {
        self.shared.cluster_id
    }

    /// ID of this member.
    pub fn member_id(&self) -> u64 {
        self.shared.member_id
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.shared.state.read().revision()
    }

    /// The leader's ID; 0 if there is none.
    pub fn leader(&self) -> u64 {
        self.shared.leader()
    }

    /// Waits for the initial corruption check, if it is enabled ([`Config::initial_corrupt_check`]). Clients should not
    /// be served before it passes.
    ///
    /// # Errors
    /// [`OpenError::Differs`]: the data differs from the other members', and this member does not participate.
    pub async fn compared(&self) -> Result<(), OpenError> {
        tokio::select! {
            () = self.live.stopped.cancelled() => Ok(()),
            outcome = self.shared.checked() => outcome.map_err(OpenError::Differs),
        }
    }

    /// Waits until there has been no leader for three election timeouts, as etcd does before it tells watchers.
    pub(crate) async fn leader_lost(&self) {
        loop {
            // Created before the check, so that no notification is missed.
            let changed = self.shared.leader_changed.notified();
            if self.shared.leader() != 0 {
                changed.await;
                continue;
            }
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(3 * self.shared.config.election_timeout) => {
                    if self.shared.leader() == 0 {
                        return;
                    }
                }
            }
        }
    }

    /// Cancelled when this member is removed from the cluster.
    pub fn removed(&self) -> &tokio_util::sync::CancellationToken {
        &self.live.removed
    }

    /// Whether writes are accepted: there is a leader, the WAL has not failed, and the disk is neither full nor stalled.
    pub fn is_healthy(&self) -> bool {
        self.shared.leader() != 0
            && !self.shared.is_log_failed()
            && !self.shared.is_disk_full()
            && !self.is_disk_stalled()
            && !self.live.stopped.is_cancelled()
    }

    /// Finishes what was accepted and ends all watches. Further requests fail.
    pub async fn stop(&self) {
        self.begin_stop();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            let joined = tokio::task::spawn_blocking(move || thread.join()).await;
            log_panic(matches!(joined, Ok(Ok(()))));
        }
    }

    fn begin_stop(&self) {
        self.live.queue.stop();
        self.live.stopped.cancel();
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.begin_stop();
        if let Some(thread) = self.thread.lock().take() {
            log_panic(thread.join().is_ok());
        }
    }
}

fn log_panic(ended_well: bool) {
    if !ended_well {
        tracing::error!("the Raft thread panicked");
    }
}
