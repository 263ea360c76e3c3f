//! Imports the device checkpoints of upstream's kubelet, whose containers keep running when isopod replaces it.
//!
//! Such a checkpoint counts only while it is newer than isopod's own. It is left in place for a rollback. Its checksum
//! is not verified: it covers Go's dump of the structure, and a doubtful allocation is better kept than repeated.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::records::{self, Allocations, ClaimRecord, Claims, Grant, PreparedDevice};

/// The checkpoints of upstream's device manager and DRA manager, below the kubelet's root directory.
const DEVICE_MANAGER: &str = "device-plugins/kubelet_internal_checkpoint";
const DRA_MANAGER: &str = "dra_manager_state";

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Checkpoint<T> {
    data: T,
}

/// Go writes empty lists and maps as `null`, hence the options here and below.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeviceManagerState {
    pod_device_entries: Option<Vec<PodDevices>>,
    registered_devices: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PodDevices {
    #[serde(rename = "PodUID")]
    pod_uid: String,
    container_name: String,
    resource_name: String,
    /// By NUMA node. A device is listed under each of its nodes.
    #[serde(rename = "DeviceIDs")]
    device_ids: Option<BTreeMap<String, Vec<String>>>,
    /// The plugin's encoded `Allocate` response, in base64.
    alloc_resp: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DraManagerState {
    claim_info_state_list: Option<Vec<ClaimInfo>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ClaimInfo {
    #[serde(rename = "ClaimUID")]
    claim_uid: String,
    claim_name: String,
    namespace: String,
    #[serde(rename = "PodUIDs")]
    pod_uids: Option<BTreeMap<String, IgnoredAny>>,
    driver_state: Option<BTreeMap<String, DriverState>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DriverState {
    devices: Option<Vec<DraDevice>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DraDevice {
    pool_name: String,
    device_name: String,
    #[serde(rename = "ShareID")]
    share_id: Option<String>,
    request_names: Option<Vec<String>>,
    #[serde(rename = "CDIDeviceIDs")]
    cdi_device_ids: Option<Vec<String>>,
}

/// Whether `theirs` exists and was written after `ours`.
fn is_newer(theirs: &Path, ours: &Path) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|about| about.modified()).ok();
    modified(theirs) > modified(ours)
}

/// Adds the allocations of upstream's device manager.
pub(super) fn import_allocations(dir: &Path, own_dir: &Path, held: &mut Allocations) {
    if !is_newer(&dir.join(DEVICE_MANAGER), &own_dir.join(records::HELD)) {
        return;
    }
    let state = records::load::<Checkpoint<DeviceManagerState>>(dir, DEVICE_MANAGER).data;
    held.resources.extend(state.registered_devices.unwrap_or_default().into_keys());
    for entry in state.pod_device_entries.unwrap_or_default() {
        let mut devices: Vec<String> = entry.device_ids.unwrap_or_default().into_values().flatten().collect();
        devices.sort();
        devices.dedup();
        let answer = STANDARD.decode(entry.alloc_resp.unwrap_or_default()).unwrap_or_else(|error| {
            tracing::error!(uid = entry.pod_uid, %error, "failed to decode checkpointed device allocation");
            Vec::new()
        });
        held.resources.insert(entry.resource_name.clone());
        let grants = held.pods.entry(entry.pod_uid).or_default().entry(entry.container_name).or_default();
        grants.insert(entry.resource_name, Grant { devices, answer, ..Grant::default() });
    }
}

/// Adds the claims of upstream's DRA manager.
pub(super) fn import_claims(dir: &Path, own_dir: &Path, claims: &mut Claims) {
    if !is_newer(&dir.join(DRA_MANAGER), &own_dir.join(records::CLAIMS)) {
        return;
    }
    let text = records::load::<Checkpoint<String>>(dir, DRA_MANAGER).data;
    let state: DraManagerState = match serde_json::from_slice(text.as_bytes()) {
        Ok(state) => state,
        Err(error) => {
            tracing::error!(file = DRA_MANAGER, %error, "failed to read device checkpoint");
            return;
        }
    };
    let prepared = |device: DraDevice| PreparedDevice {
        requests: device.request_names.unwrap_or_default(),
        pool: device.pool_name,
        device: device.device_name,
        cdi: device.cdi_device_ids.unwrap_or_default(),
        share: device.share_id,
    };
    for info in state.claim_info_state_list.unwrap_or_default() {
        let mut claim =
            ClaimRecord { namespace: info.namespace, name: info.claim_name, ..ClaimRecord::default() };
        claim.pods.extend(info.pod_uids.unwrap_or_default().into_keys());
        for (driver, state) in info.driver_state.unwrap_or_default() {
            claim.drivers.insert(driver, state.devices.map(|all| all.into_iter().map(prepared).collect()));
        }
        claims.insert(info.claim_uid, claim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Writes a file that is older than any that a test writes later.
    fn write_old(dir: &Path, file: &str, content: &serde_json::Value) {
        let path = dir.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content.to_string()).unwrap();
        std::fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }

    #[test]
    fn allocations_are_imported_until_isopod_has_written_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let entry = json!({"PodUID": "u", "ContainerName": "c", "ResourceName": "x/y",
            "DeviceIDs": {"0": ["b", "a"], "1": ["a"]}, "AllocResp": "AQI="});
        let data =
            json!({"PodDeviceEntries": [entry], "RegisteredDevices": {"x/y": ["a", "b"], "x/z": null}});
        write_old(dir.path(), DEVICE_MANAGER, &json!({"Data": data, "Checksum": 1}));
        let mut held = Allocations::default();
        import_allocations(dir.path(), dir.path(), &mut held);
        let grant = &held.pods["u"]["c"]["x/y"];
        assert_eq!((grant.devices.join(","), grant.answer.clone()), ("a,b".to_owned(), vec![1, 2]));
        assert_eq!(held.resources.iter().collect::<Vec<_>>(), ["x/y", "x/z"]);

        held.pods.clear();
        records::save(dir.path(), records::HELD, &held).unwrap();
        import_allocations(dir.path(), dir.path(), &mut held);
        assert!(held.pods.is_empty());
    }

    #[test]
    fn claims_are_imported() {
        let dir = tempfile::tempdir().unwrap();
        let device = json!({"PoolName": "p", "DeviceName": "0", "ShareID": null, "RequestNames": ["a"],
            "CDIDeviceIDs": ["x/y=0"]});
        let info = json!({"ClaimUID": "k", "ClaimName": "c", "Namespace": "d", "PodUIDs": {"u": {}},
            "DriverState": {"done": {"Devices": [device]}, "pending": {"Devices": null}}});
        let data = json!({"kind": "DRACheckpoint", "ClaimInfoStateList": [info]});
        write_old(dir.path(), DRA_MANAGER, &json!({"Data": data.to_string(), "Checksum": 1}));
        let mut claims = Claims::new();
        import_claims(dir.path(), dir.path(), &mut claims);
        let claim = &claims["k"];
        assert!(claim.name == "c" && claim.pods.contains("u") && claim.drivers["pending"].is_none());
        assert_eq!(claim.drivers["done"].as_ref().unwrap()[0].cdi, ["x/y=0"]);
    }
}
