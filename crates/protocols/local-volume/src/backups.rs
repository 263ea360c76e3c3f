//! The record of a cluster's latest backups, for `isopod status` and the console, which cannot open the repository.

use isopod_api::keys::LAST_BACKUP;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use serde::{Deserialize, Serialize};

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const CONFIG_MAP: &str = "isopod-backups";
const KEY: &str = "runs.json";
/// With the limit on [`Run::error`], this keeps the ConfigMap small.
const RUNS_MAX: usize = 20;
const ERROR_CHARACTERS_MAX: usize = 1000;

/// One attempt at a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Run {
    /// The name of the backup.
    pub name: String,
    /// When it began.
    pub time: Timestamp,
    /// The directory or bucket.
    pub repository: String,
    /// `None` for the whole cluster.
    pub namespace: Option<String>,
    /// The number of volumes that it has.
    pub volumes: usize,
    /// The number of volumes that it lacks.
    pub missing: usize,
    /// The length of their files.
    pub bytes: u64,
    /// Why there is no backup.
    pub error: Option<String>,
}

/// The runs, the newest first.
pub fn runs(map: &ConfigMap) -> Vec<Run> {
    let text = map.data.as_ref().and_then(|data| data.get(KEY));
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Adds a run, and forgets the oldest.
pub fn add(map: &mut ConfigMap, mut run: Run) {
    run.error = run.error.map(|error| error.chars().take(ERROR_CHARACTERS_MAX).collect());
    let all: Vec<Run> = std::iter::once(run).chain(runs(map)).take(RUNS_MAX).collect();
    map.metadata.name = Some(CONFIG_MAP.to_owned());
    map.data
        .get_or_insert_default()
        .insert(KEY.to_owned(), serde_json::to_string(&all).expect("runs are JSON"));
}

/// When the latest backup that has the volume began.
pub fn last_of(volume: &PersistentVolume) -> Option<Timestamp> {
    volume.metadata.annotations.as_ref()?.get(LAST_BACKUP)?.parse().ok()
}
