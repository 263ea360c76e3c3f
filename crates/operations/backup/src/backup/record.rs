//! Records backups and the health of their repository in the cluster, for `isopod status`, `isopod volume list`, metrics
//! and the console.

use std::path::Path;

use anyhow::{Context, Result, bail};
use isopod_api::keys::{BACKUP_ERROR, LAST_BACKUP};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{ConfigMap, PersistentVolume};
use isopod_backup_repository::{Backup, Repository};
use isopod_cli::output::format_error;
use isopod_cli::wait::in_time;
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_installation::admin::admin_client;
use isopod_installation::process::Process;
use isopod_local_volume::backups::{CONFIG_MAP, NAMESPACE, Record, RepositoryHealth, Run, last_of};
use jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

use super::contents::{Entry, Manifest};
use super::location::Location;
use crate::wait;

/// Other servers may write at the same time.
pub(super) const TRIES: usize = 5;

pub(super) async fn read(api: &Client) -> Result<Record> {
    let map = Api::<ConfigMap>::namespaced(api.clone(), NAMESPACE).get_opt(CONFIG_MAP).await;
    Ok(map.context("failed to get the record of backups")?.as_ref().map(Record::of).unwrap_or_default())
}

/// Changes the record, and returns it.
pub(super) async fn update(api: &Client, change: &(dyn Fn(&mut Record) + Sync)) -> Result<Record> {
    let (maps, mut tries) = (Api::<ConfigMap>::namespaced(api.clone(), NAMESPACE), 0);
    loop {
        let mut map = maps.get_opt(CONFIG_MAP).await?.unwrap_or_default();
        let mut record = Record::of(&map);
        change(&mut record);
        if record == Record::of(&map) {
            return Ok(record);
        }
        record.clone().store(&mut map);
        let written = match map.resource_version() {
            "" => maps.create(&PostParams::default(), &map).await,
            _ => maps.replace(CONFIG_MAP, &PostParams::default(), &map).await,
        };
        tries += 1;
        match written {
            Err(error) if has_code(&error, 409) && tries < TRIES => {}
            written => return Ok(written.map(|_| record)?),
        }
    }
}

/// Notes in each volume whether a backup has it.
pub(super) async fn mark_volumes(api: &Client, run: &Run, entries: &[Entry]) -> Result<()> {
    for entry in entries {
        let annotations = match &entry.error {
            None if entry.is_unused => json!({BACKUP_ERROR: null}),
            None => json!({LAST_BACKUP: format!("{:.0}", run.time), BACKUP_ERROR: null}),
            Some(why) => json!({BACKUP_ERROR: why}),
        };
        annotate(api, &entry.name, annotations).await?;
    }
    Ok(())
}

async fn annotate(api: &Client, volume: &str, annotations: serde_json::Value) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    match Api::<PersistentVolume>::all(api.clone()).patch(volume, &PatchParams::default(), &patch).await {
        Err(error) if !has_code(&error, 404) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Moves the last backup of volumes from a `removed` one to the newest other that has them, if a server runs here.
pub(super) fn unmark_volumes(
    data_dir: &Path,
    location: &Location,
    repository: &Repository,
    removed: &[&Backup],
) -> Result<()> {
    if removed.is_empty() || Process::running_server(data_dir).is_err() {
        return Ok(());
    }
    let api = wait(admin_client(data_dir))?;
    let volumes = Api::<PersistentVolume>::all(api.clone());
    let mut volumes = wait(in_time(async { Ok(volumes.list(&ListParams::default()).await?) }))?.items;
    let is_removed =
        |time: Timestamp| removed.iter().any(|backup| backup.time.as_second() == time.as_second());
    volumes.retain(|volume| last_of(volume).is_some_and(is_removed));
    let mut kept = repository.listed_backups();
    kept.retain(|backup| removed.iter().all(|gone| gone.name != backup.name));
    kept.sort_by_key(|backup| backup.time);
    let record = wait(in_time(read(&api)))?;
    let mark = |volume: &PersistentVolume, time: Option<Timestamp>| {
        let time = time.max(record.last_elsewhere(&location.place.to_string(), volume));
        let annotations = json!({LAST_BACKUP: time.map(|time| format!("{time:.0}"))});
        wait(in_time(annotate(&api, volume.name(), annotations)))
    };
    while let Some(backup) = kept.pop().filter(|_| !volumes.is_empty()) {
        let mut entries = Manifest::read(repository, &backup).unwrap_or_default().volumes;
        entries.retain(|entry| entry.error.is_none() && !entry.is_unused);
        for volume in volumes.extract_if(.., |volume| entries.iter().any(|entry| entry.name == volume.name()))
        {
            mark(&volume, Some(backup.time))?;
        }
    }
    volumes.iter().try_for_each(|volume| mark(volume, None))
}

/// Notes that the newest backups in a repository are gone, if no later one has replaced them. Returns a message then.
pub(super) fn note_vanished(record: &mut Record, repository: &str, backups: &[Backup]) -> Option<String> {
    let is_gone = |run: &Run| {
        !backups.iter().any(|backup| backup.time >= run.time && backup.scope.namespace == run.namespace)
    };
    let runs = record.runs.iter_mut().filter(|run| run.repository == repository && run.error.is_none());
    // All at once, or each check would report the next older one.
    let note =
        |run: &mut Run| run.error.insert(format!("backup {} is gone from the repository", run.name)).clone();
    Vec::from_iter(runs.take_while(|run| is_gone(run)).map(note)).into_iter().next()
}

/// The record, which is empty if no server runs here.
fn read_if_running(data_dir: &Path) -> Record {
    if Process::running_server(data_dir).is_err() {
        return Record::default();
    }
    // A cluster that does not answer may be the reason for the command.
    wait(in_time(async { read(&admin_client(data_dir).await?).await })).unwrap_or_default()
}

fn refuse_hidden(fault: Option<String>) -> Result<()> {
    let Some(fault) = fault else { return Ok(()) };
    bail!(
        "{fault}, or not listed: wait until `isopod backup list` shows it, and then run `isopod backup check`; a check \
         without it gives its data up"
    )
}

/// Fails if a server runs here, and has recorded a newer backup in the repository than these.
pub(super) fn require_newest(data_dir: &Path, location: &Location, backups: &[Backup]) -> Result<()> {
    refuse_hidden(note_vanished(&mut read_if_running(data_dir), &location.place.to_string(), backups))
}

/// Fails if a backup has been missed since the last check.
pub(super) fn require_none_missed(data_dir: &Path, location: &Location) -> Result<()> {
    let health = read_if_running(data_dir).repositories.remove(&location.place.to_string());
    refuse_hidden(health.and_then(|health| health.missed))
}

/// Records what a command has found out about a repository, if a server runs here.
pub(super) fn health(data_dir: &Path, location: &Location, change: &(dyn Fn(&mut RepositoryHealth) + Sync)) {
    if_running(data_dir, &|record| {
        change(record.repositories.entry(location.place.to_string()).or_default())
    });
}

/// Changes the record, if a server runs here.
pub(super) fn if_running(data_dir: &Path, change: &(dyn Fn(&mut Record) + Sync)) {
    if Process::running_server(data_dir).is_err() {
        return;
    }
    if let Err(error) = wait(in_time(async { update(&admin_client(data_dir).await?, change).await })) {
        eprintln!("warning: failed to record the result in the cluster: {}", format_error(&error));
    }
}
