//! Mounts CSI volumes as upstream's kubelet does.
//!
//! A volume is staged once per node and published to each pod that uses it. Each operation is recorded on disk before
//! the driver is called, so that it can be undone after a crash. CSI calls are idempotent, so they are repeated rather
//! than assumed to have succeeded.
//!
//! Calls are serialized per volume: a hanging driver blocks only the pods that use that volume.

mod attach;
mod claim_status;
mod driver;
mod error;
mod expand;
mod mount;
mod node_info;
mod records;
mod register;
mod release;
mod request;
mod selinux;
mod stats;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use isopod_api::view::core::Node;
use isopod_client::{Client, Clock};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::events::Events;
use crate::pods::Pods;
use crate::tokens::Tokens;

pub(crate) use claim_status::ExpansionReport;
pub(crate) use driver::Driver;
use error::DriverNotFound;
pub(crate) use error::{Error, RegistrationError};
pub(crate) use mount::{MountRequest, PublishedVolume, REFRESH_INTERVAL, Source, set_up};
pub(crate) use node_info::keep as keep_node_info;
pub(crate) use register::Drivers;
pub(crate) use release::{RETRY, release, release_unused};
pub(crate) use stats::{Amounts, Usage, usage};

/// The state and dependencies of CSI node operations.
pub(crate) struct Context {
    pub(crate) registry: Csi,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) events: Events,
    pub(crate) shutdown: CancellationToken,
}

/// A placeholder user of a volume while the kubelet unstages it. No pod has this UID.
const PLACEHOLDER_UID: &str = "";

/// The node's record of one volume.
#[derive(Default)]
struct Entry {
    /// UIDs of pods that use the volume or wait for it.
    users: BTreeSet<String>,
    /// The attach/detach controller must keep the volume attached while this entry exists.
    attached: bool,
    state: Arc<tokio::sync::Mutex<State>>,
}

/// The mount state of a volume. Locked during calls to its driver.
#[derive(Default)]
struct State {
    /// Staged by this process or, as far as is known, by the previous one.
    staged: bool,
    /// Where it is staged, as the driver sees it; empty if the driver does not stage.
    staging_path: String,
    /// By UID, the pods that this process has published it to.
    published: BTreeMap<String, Publication>,
    /// UIDs of pods to which it may be published, by this or an earlier process.
    holders: BTreeSet<String>,
    /// The SELinux context that it was staged with.
    context: Option<String>,
    /// Its size at the last check; zero before the first.
    size_bytes: i64,
    /// Its last expansion ended with a final error.
    expansion_failed: bool,
    /// The driver refused to expand it while it is in use, so it is asked again only when a pod mounts it.
    expands_offline: bool,
}

/// A volume in one pod. It serves all of the pod's PVs that have the same volume handle.
struct Publication {
    /// The name of the PV, or inline volume, under which it is published.
    name: String,
    /// Its files have SELinux labels that no mount option has set.
    relabel: bool,
    /// A raw block device is held open, so that its number is not given to another disk while the pod can open it.
    device: Option<std::fs::File>,
}

/// The node's registered CSI drivers and their volumes.
pub(crate) struct Csi {
    drivers: RwLock<BTreeMap<String, Driver>>,
    /// By unique name, as in the node's status.
    volumes: Mutex<BTreeMap<String, Entry>>,
    /// Serializes updates of the driver information in the Node and CSINode objects.
    telling: tokio::sync::Mutex<()>,
    /// Notified when the node's `status.volumesInUse` is out of date.
    pub(crate) changed: Notify,
}

impl Csi {
    /// Restores the volumes from the records on disk.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let csi = Self {
            drivers: RwLock::default(),
            volumes: Mutex::default(),
            telling: tokio::sync::Mutex::default(),
            changed: Notify::new(),
        };
        let mut volumes = csi.volumes.lock();
        for record in records::staged(data_dir) {
            volumes.entry(record.unique_name()).or_default().attached |= record.attached;
        }
        for (uid, record) in records::published(data_dir) {
            let entry = volumes.entry(record.unique_name()).or_default();
            entry.attached |= record.attached;
            if let Some(state) = Arc::get_mut(&mut entry.state) {
                state.get_mut().holders.insert(uid.clone());
            }
            entry.users.insert(uid);
        }
        drop(volumes);
        csi
    }

    /// Volumes that the node uses and that must stay attached, for its status.
    pub(crate) fn in_use(&self) -> Vec<String> {
        let volumes = self.volumes.lock();
        volumes.iter().filter(|(_, entry)| entry.attached).map(|(name, _)| name.clone()).collect()
    }

    /// A driver by its name.
    fn driver(&self, name: &str) -> Result<Driver, DriverNotFound> {
        let found = self.drivers.read().get(name).cloned();
        found.ok_or_else(|| DriverNotFound(name.to_owned()))
    }

    /// Adds a pod to the users of a volume. `attached` is updated, because the CSIDriver object may have changed.
    fn enter(&self, name: &str, uid: &str, attached: bool) -> Arc<tokio::sync::Mutex<State>> {
        let mut volumes = self.volumes.lock();
        let entry = volumes.entry(name.to_owned()).or_default();
        entry.users.insert(uid.to_owned());
        if std::mem::replace(&mut entry.attached, attached) != attached {
            self.changed.notify_one();
        }
        entry.state.clone()
    }

    /// Whether a pod uses the volume. If so, the pending unstage is abandoned.
    fn is_wanted(&self, name: &str) -> bool {
        let mut volumes = self.volumes.lock();
        let Some(entry) = volumes.get_mut(name) else { return false };
        let wanted = entry.users.iter().any(|user| user != PLACEHOLDER_UID);
        wanted && entry.users.remove(PLACEHOLDER_UID)
    }

    /// Removes a pod from the users of a volume. Returns true if it was the last, so that the caller must unstage the
    /// volume.
    fn leave(&self, name: &str, uid: &str) -> bool {
        let mut volumes = self.volumes.lock();
        let Some(entry) = volumes.get_mut(name) else { return false };
        entry.users.remove(uid);
        entry.users.is_empty() && entry.users.insert(PLACEHOLDER_UID.to_owned())
    }

    /// Ends an unstage, and forgets the volume unless a pod uses it again.
    fn forget(&self, name: &str) {
        let mut volumes = self.volumes.lock();
        let Some(entry) = volumes.get_mut(name) else { return };
        entry.users.remove(PLACEHOLDER_UID);
        if entry.users.is_empty() && volumes.remove(name).is_some_and(|entry| entry.attached) {
            self.changed.notify_one();
        }
    }

    /// The state lock of a known volume.
    fn state(&self, name: &str) -> Option<Arc<tokio::sync::Mutex<State>>> {
        self.volumes.lock().get(name).map(|entry| entry.state.clone())
    }

    /// The volumes that a pod uses or waits for, with their state locks.
    fn of_pod(&self, uid: &str) -> Vec<(String, Arc<tokio::sync::Mutex<State>>)> {
        let volumes = self.volumes.lock();
        let used = volumes.iter().filter(|(_, entry)| entry.users.contains(uid));
        used.map(|(name, entry)| (name.clone(), entry.state.clone())).collect()
    }

    /// Marks for unstaging, and returns, the volumes that no pod uses because a previous process exited between two
    /// calls.
    fn unused(&self) -> Vec<String> {
        let mut volumes = self.volumes.lock();
        let left = volumes.iter_mut().filter(|(_, entry)| entry.users.is_empty());
        left.map(|(name, entry)| {
            entry.users.insert(PLACEHOLDER_UID.to_owned());
            name.clone()
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_is_in_use_until_its_last_pod_leaves_and_it_is_released() {
        let tmp = tempfile::tempdir().unwrap();
        let csi = Csi::open(tmp.path());
        csi.enter("v", "a", true);
        csi.enter("inline", "a", false);
        csi.enter("v", "b", true);
        assert_eq!(csi.in_use(), ["v"]);
        assert!(!csi.leave("v", "a"));
        assert!(csi.leave("v", "b") && !csi.is_wanted("v"));
        csi.enter("v", "b", true);
        assert!(csi.is_wanted("v") && csi.leave("v", "b"));
        assert_eq!(csi.in_use(), ["v"], "until the driver has it back");
        assert!(!csi.leave("v", "b"), "somebody is at that already");
        csi.forget("v");
        assert!(csi.in_use().is_empty() && csi.of_pod("b").is_empty() && csi.of_pod("a").len() == 1);
        // The CSIDriver object with `attachRequired: false` appeared later.
        csi.enter("w", "a", true);
        csi.enter("w", "a", false);
        assert!(csi.in_use().is_empty());
    }
}
