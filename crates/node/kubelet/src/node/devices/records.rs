//! Device checkpoints, stored as JSON in the kubelet's directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Error;

/// File of [`Allocations`].
pub(super) const HELD: &str = "device_plugins_state.json";
/// File of [`Claims`].
pub(super) const CLAIMS: &str = "dra_manager_state.json";

/// The devices of one resource that are allocated to a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) devices: Vec<String>,
    /// The plugin's encoded `Allocate` response.
    pub(super) answer: Vec<u8>,
    /// It was made since the kubelet started, and not read from a checkpoint.
    #[serde(skip)]
    pub(super) is_new: bool,
}

/// Device plugin allocations.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Allocations {
    /// By uid of the pod, container and resource.
    pub(super) pods: BTreeMap<String, BTreeMap<String, BTreeMap<String, Grant>>>,
    /// Resources that had a plugin.
    pub(super) resources: BTreeSet<String>,
}

/// A device of a claim, as its driver prepared it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreparedDevice {
    pub(super) requests: Vec<String>,
    pub(super) pool: String,
    pub(super) device: String,
    pub(super) cdi: Vec<String>,
    pub(super) share: Option<String>,
}

/// A ResourceClaim that is prepared, or being prepared, for pods on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClaimRecord {
    pub(super) namespace: String,
    pub(super) name: String,
    /// Uids of the pods.
    pub(super) pods: BTreeSet<String>,
    /// Devices by driver; `None` until that driver has prepared them.
    pub(super) drivers: BTreeMap<String, Option<Vec<PreparedDevice>>>,
    /// The drivers that have prepared it since the kubelet started. A reboot undoes what they did before.
    #[serde(skip)]
    pub(super) confirmed: BTreeSet<String>,
}

/// Claims by uid.
pub(super) type Claims = BTreeMap<String, ClaimRecord>;

/// Reads a checkpoint. An unreadable one is logged and treated as empty.
pub(super) fn load<T: DeserializeOwned + Default>(dir: &Path, file: &str) -> T {
    let path = dir.join(file);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return T::default(),
        Err(error) => {
            tracing::error!(path = %path.display(), %error, "failed to read device checkpoint");
            return T::default();
        }
    };
    serde_json::from_slice(&text).unwrap_or_else(|error| {
        tracing::error!(path = %path.display(), %error, "failed to read device checkpoint");
        T::default()
    })
}

/// Writes a checkpoint atomically and durably.
pub(super) fn save(dir: &Path, file: &str, record: &impl Serialize) -> Result<(), Error> {
    let text = serde_json::to_vec(record).map_err(Error::EncodeCheckpoint)?;
    isopod_pki::write_private(&dir.join(file), &text).map_err(Error::WriteCheckpoint)
}
