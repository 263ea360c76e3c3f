//! What the cluster has recorded of its backups.

use crate::report::BackupStatus;
use anyhow::Result;
use isopod_local_volume::backups::{CONFIG_MAP, NAMESPACE, Run, runs};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;

/// `None` if no backup was ever attempted.
pub(super) async fn gather(client: &kube::Client, now: Timestamp) -> Result<Option<BackupStatus>> {
    let map = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE).get_opt(CONFIG_MAP).await?;
    Ok(map.and_then(|map| status(&runs(&map), now)))
}

fn status(runs: &[Run], now: Timestamp) -> Option<BackupStatus> {
    let age = |run: &Run| now.duration_since(run.time).as_secs();
    let mut made = runs.iter().filter(|run| run.error.is_none());
    Some(BackupStatus {
        error: runs.first()?.error.clone(),
        age_seconds: made.clone().next().map(age),
        missing: made.clone().next().map_or(0, |run| run.missing),
        whole_age_seconds: made.find(|run| run.missing == 0).map(age),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_partial_backups_do_not_count_as_whole() {
        let run = |second, missing, error: Option<&str>| Run {
            time: Timestamp::from_second(second).unwrap(),
            missing,
            error: error.map(str::to_owned),
            ..Run::default()
        };
        let runs = [run(9, 0, Some("full")), run(7, 2, None), run(1, 0, None)];
        let found = status(&runs, Timestamp::from_second(10).unwrap()).unwrap();
        assert_eq!((found.age_seconds, found.missing, found.whole_age_seconds), (Some(3), 2, Some(9)));
        assert_eq!(found.error.as_deref(), Some("full"));
    }
}
