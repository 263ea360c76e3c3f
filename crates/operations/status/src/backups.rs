//! What the cluster has recorded of its backups.

use crate::report::BackupStatus;
use anyhow::Result;
use isopod_api::view::core::ConfigMap;
use isopod_cli::output::age;
use isopod_client::{Api, Client};
use isopod_local_volume::backups::{CONFIG_MAP, NAMESPACE, Record, Run};
use jiff::Timestamp;

/// `None` if no backup was ever attempted or scheduled.
pub(super) async fn gather(client: &Client, now: Timestamp) -> Result<Option<BackupStatus>> {
    let map = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE).get_opt(CONFIG_MAP).await?;
    Ok(map.and_then(|map| status(&Record::of(&map), now)))
}

fn status(record: &Record, now: Timestamp) -> Option<BackupStatus> {
    if record.runs.is_empty() && record.schedules.is_empty() {
        return None;
    }
    let is_damaged = |run: &Run| {
        record
            .repositories
            .get(&run.repository)
            .is_some_and(|health| health.damaged_backups.contains(&run.name))
    };
    let seconds = |run: &Run| now.duration_since(run.time).as_secs();
    let mut succeeded = record.runs.iter().filter(|run| run.error.is_none());
    let newest = succeeded.clone().next();
    let mut status = BackupStatus {
        error: record.runs.first().and_then(|run| run.error.clone()),
        age_seconds: newest.map(seconds),
        missing: newest.map_or(0, |run| run.missing),
        skipped: newest.map_or(0, |run| run.skipped),
        whole_age_seconds: succeeded.find(|run| run.missing == 0 && !is_damaged(run)).map(seconds),
        is_scheduled: !record.schedules.is_empty(),
        ..BackupStatus::default()
    };
    status.warnings.extend(status.error.iter().map(|error| format!("the last backup failed: {error}")));
    for state in record.schedules.values() {
        let (repository, paused) =
            (&state.repository, "a restore has paused its schedule; run `isopod backup schedule --resume`");
        if state.is_overdue(now) {
            let last = state.taken.map_or("there is none yet".to_owned(), |time| {
                format!("the last is {} old", age(now.duration_since(time).as_secs()))
            });
            let cause = if state.is_paused {
                paused
            } else {
                state
                    .error
                    .as_deref()
                    .unwrap_or("no server with access to the repository has attempted a backup")
            };
            status.problems.push(format!("the backup to {repository} is overdue ({last}): {cause}"));
        } else if state.is_paused {
            status.warnings.push(format!("no backups are made to {repository}: {paused}"));
        } else if let Some(error) = state.error.as_ref().filter(|_| status.error.is_none()) {
            status.warnings.push(format!("the last scheduled backup to {repository} failed: {error}"));
        }
    }
    for (repository, health) in record.current_repositories() {
        status.problems.extend(
            crate::assess::names(health.damaged_backups.iter().map(String::as_str).collect()).map(|names| {
                format!(
                    "backups in {repository} are damaged ({names}): the storage may only be hiding files, so run \
                     `isopod backup check` on that repository later; only if their files are lost for good, remove these \
                     backups with `isopod backup delete`"
                )
            }),
        );
        let failed = health.check_error.iter().chain(&health.verify_error);
        status.problems.extend(failed.map(|error| format!("a check of the backups in {repository} failed ({error}): run `isopod backup check --read-data` on that repository")));
        status.warnings.extend(
            health
                .prune_error
                .iter()
                .map(|error| format!("the backups in {repository} are not pruned: {error}")),
        );
    }
    Some(status)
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
        let runs = vec![run(9, 0, Some("full")), run(7, 2, None), run(1, 0, None)];
        let found =
            status(&Record { runs, ..Record::default() }, Timestamp::from_second(10).unwrap()).unwrap();
        assert_eq!((found.age_seconds, found.missing, found.whole_age_seconds), (Some(3), 2, Some(9)));
        assert_eq!(found.error.as_deref(), Some("full"));
    }

    #[test]
    fn an_overdue_backup_and_damage_in_a_current_repository_are_problems() {
        let mut record = Record::default();
        let state = record.schedules.entry("default".into()).or_default();
        (state.repository, state.deadline) = ("/new".into(), Some(Timestamp::from_second(10).unwrap()));
        let problems = |record: &Record, second| {
            status(record, Timestamp::from_second(second).unwrap()).unwrap().problems
        };
        assert!(problems(&record, 11)[0].starts_with("the backup to /new is overdue"));
        record.repositories.entry("/old".into()).or_default().check_error = Some("gone".into());
        assert_eq!(problems(&record, 9), [""; 0]);
        record.repositories.entry("/new".into()).or_default().damaged_backups = vec!["first".into()];
        assert!(problems(&record, 9)[0].starts_with("backups in /new are damaged (first)"));
        assert!(problems(&record, 9)[0].contains("only if their files are lost for good, remove"));
    }
}
