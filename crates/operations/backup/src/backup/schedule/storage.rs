//! The schedules are stored in a Secret, with their passphrases and credentials.
//!
//! A server that has set or run one keeps a copy in its data directory. That is the default repository while the server
//! is stopped, outlasts the restore of an older store, and is the schedule of an earlier release after a rollback.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{Namespace, Secret};
use isopod_api::view::{Base64, StringMap, View};
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_local_volume::backups::NAMESPACE;
use isopod_snapshot_commands::restored::{BACKUP_SCHEDULE, RESTORE_MARK};
use jiff::Timestamp;
use kube::api::PostParams;

use super::{DEFAULT, Schedule};
use crate::backup::{first_start, record};

const SECRET: &str = "isopod-backup-schedules";

/// By name.
pub(in crate::backup) type Schedules = BTreeMap<String, Schedule>;

fn secrets(api: &Client) -> Api<Secret> {
    Api::namespaced(api.clone(), NAMESPACE)
}

fn parse(secret: &Secret) -> Result<Schedules> {
    let entry = |(name, text): (&str, &Base64)| -> Result<_> {
        Ok((name.to_owned(), serde_json::from_slice(&text.decode())?))
    };
    let parsed: Result<Schedules> = secret.data().iter().map(entry).collect();
    parsed.with_context(|| {
        format!("the Secret {NAMESPACE}/{SECRET} is invalid: delete it, and set the backup schedule again")
    })
}

pub(in crate::backup) async fn read(api: &Client) -> Result<Schedules> {
    parse(
        &secrets(api).get_opt(SECRET).await.context("failed to get the backup schedule")?.unwrap_or_default(),
    )
}

/// The schedule whose repository the commands use without flags.
pub(in crate::backup) fn main_one(schedules: &Schedules) -> Option<&Schedule> {
    schedules.get(DEFAULT).or_else(|| schedules.values().next())
}

/// Changes the schedules, and returns them. The Secret stays without any, which tells their removal from their loss.
pub(super) async fn edit(api: &Client, change: &(dyn Fn(&mut Schedules) + Sync)) -> Result<Schedules> {
    let mut tries = 0;
    loop {
        let mut secret =
            secrets(api).get_opt(SECRET).await?.unwrap_or_else(|| Secret::named(NAMESPACE, SECRET));
        let mut schedules = parse(&secret)?;
        change(&mut schedules);
        let mut data = StringMap::<Base64>::default();
        for (name, schedule) in &schedules {
            data.insert(name, serde_json::to_vec(schedule)?.as_slice());
        }
        secret.set(Secret::DATA, data);
        let written = match secret.resource_version() {
            "" => secrets(api).create(&PostParams::default(), &secret).await,
            _ => secrets(api).replace(SECRET, &PostParams::default(), &secret).await,
        };
        tries += 1;
        match written {
            Err(error) if has_code(&error, 409) && tries < record::TRIES => {}
            written => return written.map(|_| schedules).context("failed to store the backup schedule"),
        }
    }
}

pub(in crate::backup) fn own_copy(data_dir: &Path) -> Result<Option<Schedule>> {
    first_start::read(&data_dir.join(BACKUP_SCHEDULE))
}

fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Brings the server's copy up to date, if it has one or `needs_one`.
pub(super) fn keep_copy(data_dir: &Path, schedules: &Schedules, needs_one: bool) -> Result<()> {
    let path = data_dir.join(BACKUP_SCHEDULE);
    match main_one(schedules).filter(|schedule| !schedule.is_paused) {
        None => remove(&path),
        Some(schedule)
            if (needs_one || path.exists())
                && own_copy(data_dir).ok().flatten().as_ref() != Some(schedule) =>
        {
            Ok(isopod_pki::write_private(&path, &serde_json::to_vec_pretty(schedule)?)?)
        }
        Some(_) => Ok(()),
    }
}

/// Adds the schedule of an earlier release's server, unless the cluster has one that does the same.
fn migrate(schedules: &mut Schedules, own: &Schedule, node: &str) {
    let does_same = |other: &Schedule| {
        (&other.location, &other.settings, &other.every) == (&own.location, &own.settings, &own.every)
    };
    let is_local = matches!(own.location.place, isopod_store_snapshot::SnapshotLocation::Directory(_));
    // The same path on another server may be another disk.
    if !schedules
        .values()
        .any(|other| does_same(other) && !other.is_paused && (!is_local || other.server == node))
    {
        let is_taken = schedules.get(DEFAULT).is_some_and(|other| other.server != node);
        let name = if is_taken { node } else { DEFAULT }.to_owned();
        schedules.insert(name.clone(), Schedule { name: Some(name), server: node.to_owned(), ..own.clone() });
    }
}

/// Adds the server's copy to the cluster's schedules. `restored` is the time of the first start after a restore.
///
/// A restore pauses the schedules that this server did not have for this cluster. The restored cluster may be a test beside
/// the original, whose backups it would otherwise prune.
fn merge(
    schedules: &mut Schedules,
    own: Option<&Schedule>,
    node: &str,
    cluster: &str,
    restored: Option<Timestamp>,
) {
    schedules.values_mut().for_each(|schedule| schedule.is_paused |= restored.is_some());
    match own.map(|own| (own, own.name.clone())) {
        Some((own, Some(name))) if own.belongs_to(cluster) => drop(schedules.insert(name, own.clone())),
        Some((own, Some(name))) => {
            schedules.entry(name).or_insert_with(|| Schedule { is_paused: true, ..own.clone() });
        }
        Some((own, None)) => {
            migrate(schedules, &Schedule { cluster: Some(cluster.to_owned()), ..own.clone() }, node)
        }
        None => {}
    }
    schedules.values_mut().for_each(|schedule| schedule.since = restored.unwrap_or(schedule.since));
}

/// Returns the schedules, once they have what the server's files add; `None` if the cluster never had one.
pub(super) async fn synchronize(
    api: &Client,
    node: &str,
    data_dir: &Path,
    started: Timestamp,
) -> Result<Option<Schedules>> {
    let (own, mark) = (own_copy(data_dir), data_dir.join(RESTORE_MARK));
    let (stored, is_restored) =
        (secrets(api).get_opt(SECRET).await.context("failed to get the backup schedule")?, mark.exists());
    let own = own.unwrap_or_else(|error| {
        tracing::warn!(
            error = isopod_cli::output::format_error(&error),
            "ignoring the damaged copy of the backup schedule"
        );
        None
    });
    let schedules = match (&stored, &own) {
        (None, None) => return remove(&mark).map(|()| None),
        (Some(secret), _) if !is_restored && own.as_ref().is_none_or(|own| own.name.is_some()) => {
            parse(secret)?
        }
        _ => {
            let system = Api::<Namespace>::all(api.clone())
                .get("kube-system")
                .await
                .context("failed to get the cluster's ID")?;
            let (cluster, restored) = (system.uid(), is_restored.then_some(started));
            edit(api, &|schedules| merge(schedules, own.as_ref(), node, cluster, restored)).await?
        }
    };
    keep_copy(data_dir, &schedules, false)?;
    remove(&mark)?;
    Ok(Some(schedules))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// As the release `af66ee84` stores it.
    pub(in crate::backup::schedule) fn released(directory: &str) -> Schedule {
        let location =
            serde_json::json!({"place": {"directory": directory}, "passphrase": "correct horse battery"});
        let file = serde_json::json!({"every": "6h", "keep": 3, "since": "2026-12-30T00:00:00Z",
            "settings": {"namespace": null, "freezeTimeoutSeconds": null}, "location": location});
        serde_json::from_value(file).unwrap()
    }

    #[test]
    fn the_schedules_of_all_servers_of_an_earlier_release_become_the_clusters() {
        let mut schedules = Schedules::new();
        for (node, directory) in [("a", "/near"), ("b", "/far"), ("a", "/near")] {
            migrate(&mut schedules, &released(directory), node);
        }
        let found = schedules.iter().map(|(name, own)| {
            format!("{name} {} {} {}", own.server, own.location.place, own.retention().last)
        });
        assert_eq!(found.collect::<Vec<_>>(), ["b b /far 3", "default a /near 3"]);
    }

    #[test]
    fn a_restore_continues_the_servers_schedule_only_for_the_same_cluster() {
        let own =
            Schedule { name: Some(DEFAULT.into()), cluster: Some("staging".into()), ..released("/shared") };
        for (cluster, has_one, is_paused) in
            [("staging", true, false), ("production", true, true), ("production", false, true)]
        {
            let mut schedules =
                Schedules::from_iter(has_one.then(|| (DEFAULT.to_owned(), released("/shared"))));
            merge(&mut schedules, Some(&own), "a", cluster, Some(Timestamp::UNIX_EPOCH));
            assert_eq!(schedules[DEFAULT].is_paused, is_paused, "{cluster} {has_one}");
        }
    }

    #[test]
    fn schedules_share_backups_under_any_path_of_their_repository() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| released(&format!("{}/{name}", directory.path().display()));
        for name in ["repository", "other"] {
            fs::create_dir(directory.path().join(name)).unwrap();
            fs::write(directory.path().join(name).join("config"), "same").unwrap();
        }
        std::os::unix::fs::symlink("repository", directory.path().join("link")).unwrap();
        let own = at("repository");
        assert!(own.shares_backups(&at("repository/")) && own.shares_backups_on_disk(&at("link")));
        assert!(!own.shares_backups(&at("other")) && !own.shares_backups_on_disk(&at("other")));
    }
}
