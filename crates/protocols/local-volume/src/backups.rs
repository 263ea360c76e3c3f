//! The record of a cluster's backups, for `isopod status` and the console, which cannot open the repository.

use std::collections::BTreeMap;

use isopod_api::keys::LAST_BACKUP;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{ConfigMap, PersistentVolume};
use isopod_api::view::meta::ObjectMeta;
use jiff::{SignedDuration, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const CONFIG_MAP: &str = "isopod-backups";
const RUNS: &str = "runs.json";
const REPOSITORIES: &str = "repositories.json";
const SCHEDULES: &str = "schedules.json";
const CLUSTER_NAME: &str = "cluster-name";
/// With the limit on errors, this keeps the ConfigMap small.
const RUNS_MAX: usize = 20;
const ERROR_CHARACTERS_MAX: usize = 1000;
/// A server that runs a scheduled backup says so again within this time.
pub const HEARTBEAT_MAX: SignedDuration = SignedDuration::from_mins(3);
/// A first attempt that takes longer no longer keeps its backup from being overdue.
const RUN_TIME_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The content of the ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The latest attempts, the newest first.
    pub runs: Vec<Run>,
    /// By directory or bucket.
    pub repositories: BTreeMap<String, RepositoryHealth>,
    /// By name.
    pub schedules: BTreeMap<String, ScheduleState>,
    /// The name of the cluster in its backups.
    pub cluster_name: Option<String>,
}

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
    /// The number of claims whose files it was not meant to hold.
    pub skipped: usize,
    /// The length of their files.
    pub bytes: u64,
    /// Why there is no backup.
    pub error: Option<String>,
}

/// What is known to be wrong with a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RepositoryHealth {
    /// The backups that cannot be restored.
    pub damaged_backups: Vec<String>,
    /// What else the last `isopod backup check` has found.
    pub check_error: Option<String>,
    /// Which backup the storage has stopped listing, until the next check. Its data would look unused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<String>,
    /// Why the last scheduled backup could not read its share of the data back.
    pub verify_error: Option<String>,
    /// Why the last prune has failed.
    pub prune_error: Option<String>,
    /// Where the next share begins.
    pub cursor: String,
}

/// A schedule without its credentials, and its last results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleState {
    /// The directory or bucket.
    pub repository: String,
    /// When the schedule was set.
    pub since: Timestamp,
    /// Whether a restore has paused it.
    pub is_paused: bool,
    /// When the last attempt ended.
    pub tried: Option<Timestamp>,
    /// When the last backup began.
    pub taken: Option<Timestamp>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// The server of the current or last attempt.
    pub server: String,
    /// When the current attempt began, and when its server last said that it goes on.
    pub running: Option<(Timestamp, Timestamp)>,
    /// When there should be another backup at the latest.
    pub deadline: Option<Timestamp>,
}

impl ScheduleState {
    /// When the attempt that is still running began.
    pub fn running_since(&self, now: Timestamp) -> Option<Timestamp> {
        self.running
            .filter(|(_, renewed)| now.duration_since(*renewed).abs() < HEARTBEAT_MAX)
            .map(|(begun, _)| begun)
    }

    /// Whether the deadline has passed, and no first attempt is running.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let is_trying = self.running_since(now).is_some_and(|begun| now.duration_since(begun) < RUN_TIME_MAX);
        self.deadline.is_some_and(|deadline| deadline < now) && (!is_trying || self.error.is_some())
    }
}

impl Record {
    /// An entry that cannot be parsed counts as empty.
    pub fn of(map: &ConfigMap) -> Self {
        fn parse<T: DeserializeOwned + Default>(text: Option<&str>) -> T {
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
        }
        let text = |key: &str| map.data().get(key);
        Self {
            runs: parse(text(RUNS)),
            repositories: parse(text(REPOSITORIES)),
            schedules: parse(text(SCHEDULES)),
            cluster_name: text(CLUSTER_NAME).map(str::to_owned),
        }
    }

    /// Stores it in the ConfigMap, without the oldest runs and the repositories that only they have used.
    pub fn store(mut self, map: &mut ConfigMap) {
        self.runs.truncate(RUNS_MAX);
        for error in self.runs.iter_mut().filter_map(|run| run.error.as_mut()) {
            *error = error.chars().take(ERROR_CHARACTERS_MAX).collect();
        }
        let used = self
            .runs
            .iter()
            .map(|run| &run.repository)
            .chain(self.schedules.values().map(|state| &state.repository));
        self.repositories.retain(|name, _| used.clone().any(|used| used == name));
        let texts = [
            (RUNS, serde_json::to_string(&self.runs).ok()),
            (REPOSITORIES, serde_json::to_string(&self.repositories).ok()),
            (SCHEDULES, serde_json::to_string(&self.schedules).ok()),
            (CLUSTER_NAME, self.cluster_name),
        ];
        map.complete_type();
        map.metadata_mut().set(ObjectMeta::NAME, CONFIG_MAP);
        for (key, text) in texts.into_iter().filter_map(|(key, text)| Some((key, text?))) {
            map.data_mut().insert(key, text);
        }
    }

    /// The repositories of the schedules and of the newest run.
    pub fn current_repositories(&self) -> impl Iterator<Item = (&String, &RepositoryHealth)> {
        self.repositories.iter().filter(|(name, _)| {
            self.runs.first().is_some_and(|run| run.repository == **name)
                || self.schedules.values().any(|state| state.repository == **name)
        })
    }

    /// When the newest recorded backup of a volume outside `repository` began. A run does not name its volumes, so one
    /// that left any out does not count.
    pub fn last_elsewhere(&self, repository: &str, volume: &PersistentVolume) -> Option<Timestamp> {
        let created = volume.metadata().creation_timestamp().get()?;
        let has_volume = |run: &&Run| {
            (run.error.is_none() && run.missing + run.skipped == 0)
                && run.time.as_second() > created.as_second()
                && run.namespace.as_ref().is_none_or(|name| name == volume.spec().claim_ref().namespace())
        };
        self.runs
            .iter()
            .filter(|run| run.repository != repository)
            .filter(has_volume)
            .map(|run| run.time)
            .max()
    }
}

/// When the latest backup that has the volume began.
pub fn last_of(volume: &PersistentVolume) -> Option<Timestamp> {
    volume.metadata().annotations().get(LAST_BACKUP)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn a_backup_in_another_repository_counts_only_if_it_must_have_the_volume() -> Result<(), jiff::Error> {
        let volume = PersistentVolume::from_json(json!({
            "metadata": {"creationTimestamp": "2027-01-02T00:00:00Z"},
            "spec": {"claimRef": {"namespace": "shop"}},
        }));
        let last = |run: Run| Record { runs: vec![run], ..Record::default() }.last_elsewhere("/a", &volume);
        let whole = Run { repository: "/b".into(), time: "2027-01-03T00:00:00Z".parse()?, ..Run::default() };
        assert_eq!(last(whole.clone()), Some(whole.time));
        assert_eq!(last(Run { namespace: Some("shop".into()), ..whole.clone() }), Some(whole.time));
        for run in [
            Run { repository: "/a".into(), ..whole.clone() },
            Run { time: "2027-01-01T00:00:00Z".parse()?, ..whole.clone() },
            Run { namespace: Some("blog".into()), ..whole.clone() },
            Run { missing: 1, ..whole.clone() },
            Run { skipped: 1, ..whole.clone() },
            Run { error: Some("failed".into()), ..whole.clone() },
        ] {
            assert_eq!(last(run.clone()), None, "{run:?}");
        }
        Ok(())
    }
}
