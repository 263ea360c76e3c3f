//! `isopod backup create`.

use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_api::keys::EXCLUDE_FROM_BACKUP;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Namespace, PersistentVolume, PersistentVolumeClaim};
use isopod_backup_repository::{
    Access, Backup, Description, Draft, Error, Repository, Scope, Share, TreePath,
};
use isopod_cli::output::{format_error, size};
use isopod_client::Api;
use isopod_installation::node::hostname;
use isopod_installation::role::has_external_store;
use isopod_local_volume::backups::{Record, RepositoryHealth, Run};
use isopod_local_volume::messages::DEFAULT_FREEZE_SECONDS_MAX;
use isopod_store_snapshot::{Protection, SnapshotLocation, control_client};
use serde::{Deserialize, Serialize};

use super::contents::{Entry, FORMAT, MANIFEST, Manifest, OBJECTS, SNAPSHOT, Work};
use super::location::{Location, RepositoryFlags};
use super::skipped::{self, SkippedClaim};
use super::volume_saver::VolumeSaver;
use super::{addons, record, registry};
use crate::cluster::{Cluster, Volume};
use crate::{namespace_name, now, objects, wait};

/// A small repository is read back whole each time.
const VERIFY_BYTES_MIN: u64 = 256 << 20;

#[derive(Args, Debug, Clone)]
pub(super) struct Flags {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    repository: RepositoryFlags,
}

/// What to back up, and how.
#[derive(Args, Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settings {
    /// Back up only the objects and volumes of this namespace
    #[arg(short, long, value_name = "NAME", value_parser = namespace_name)]
    pub(super) namespace: Option<String>,
    /// Maximum seconds to freeze a pod; if a pod would need longer, its volumes are left out of the backup [default:
    /// 60]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    freeze_timeout_seconds: Option<u64>,
    /// Cluster name that `isopod backup list` shows for this and later backups [default: the host of the first backup]
    #[arg(long, value_name = "NAME", value_parser = crate::subdomain_name)]
    cluster_name: Option<String>,
}

/// The error of a backup that was made, but lacks volumes.
#[derive(Debug)]
pub struct Partial(usize);

impl Partial {
    /// As restic's for files that it could not read.
    pub const EXIT_CODE: u8 = 3;
}

impl fmt::Display for Partial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the backup is partial: it lacks {} of the volumes", self.0)
    }
}

impl std::error::Error for Partial {}

pub(super) fn run(flags: &Flags, data_dir: &Path) -> Result<()> {
    let (_, run) = create(&flags.repository.location(data_dir)?, &flags.settings, 0, data_dir)?;
    require_whole(&run)
}

pub(super) fn require_whole(run: &Run) -> Result<()> {
    if run.missing == 0 { Ok(()) } else { Err(Partial(run.missing).into()) }
}

/// Reads back so many percent of the repository, makes a backup, and records both in the cluster.
pub(super) fn create(
    location: &Location,
    settings: &Settings,
    verify_percent: u8,
    data_dir: &Path,
) -> Result<(Scope, Run)> {
    let (cluster, time) = (Cluster::connect(data_dir)?, now());
    let scope = Scope { cluster: cluster.id()?, namespace: settings.namespace.clone() };
    let (work, record) = (Work::lock(data_dir)?, wait(record::read(&cluster.api))?);
    let name = settings
        .cluster_name
        .clone()
        .or_else(|| record.cluster_name.clone().and_then(|name| crate::subdomain_name(&name).ok()));
    let mut run = Run {
        name: format!("{}-{:04x}", time.strftime("%Y%m%dT%H%M%SZ"), rand::random::<u16>()),
        time,
        repository: location.place.to_string(),
        namespace: settings.namespace.clone(),
        ..Run::default()
    };
    let mut cluster_name = name;
    let mut health = None;
    let entries = open(location, &record).and_then(|mut repository| {
        let known = record.repositories.get(&run.repository).filter(|_| !repository.is_new);
        let health = health.insert(known.cloned().unwrap_or_default());
        let vanished =
            record::note_vanished(&mut record.clone(), &run.repository, &repository.listed_backups())
                .filter(|_| !repository.is_new);
        // The backup must not rely on the data that a check or a restore has stumbled over.
        read_back(&mut repository, if health.check_error.is_some() { 100 } else { verify_percent }, health);
        health.missed = vanished.clone().or(health.missed.take());
        health.check_error =
            vanished.inspect(|fault| eprintln!("warning: {fault}")).or(health.check_error.take());
        let listed =
            repository.listed_backups().into_iter().rfind(|backup| backup.scope.cluster == scope.cluster);
        let name =
            cluster_name.take().or(listed.map(|backup| backup.cluster_name)).map_or_else(hostname, Ok)?;
        let maker = Maker {
            cluster: &cluster,
            settings,
            data_dir,
            scope: &scope,
            cluster_name: cluster_name.insert(name),
            record: &record,
        };
        let entries = maker.make(&mut repository, &work.files(), &mut run)?;
        report_losses(&repository, health)?;
        Ok(entries)
    });
    run.error = entries.as_ref().err().map(format_error);
    let add = |record: &mut Record| {
        record.runs.insert(0, run.clone());
        record.repositories.extend(health.clone().map(|health| (run.repository.clone(), health)));
        record.cluster_name = cluster_name.clone().or(record.cluster_name.take());
    };
    let marked = wait(record::mark_volumes(&cluster.api, &run, entries.as_deref().unwrap_or_default()));
    if let Err(error) = wait(record::update(&cluster.api, &add)).and(marked) {
        eprintln!("warning: failed to record the backup in the cluster: {}", format_error(&error));
    }
    entries.map(|_| (scope, run))
}

/// Creates a missing repository, unless a schedule has it: its disk is then more likely not mounted.
fn open(location: &Location, record: &Record) -> Result<Repository> {
    let place = location.place.to_string();
    let is_scheduled =
        location.waits_for_locks || record.schedules.values().any(|state| state.repository == place);
    ensure!(
        !record.schedules.values().any(|state| state.repository == place && state.is_paused),
        "this cluster was restored, and its backups would count as the original's: if the original cluster \
         is gone, run `isopod backup \
         schedule --resume`; otherwise use another repository"
    );
    let earlier = record.runs.iter().find(|run| run.repository == place && run.error.is_none());
    let location = Location { was_used: is_scheduled || earlier.is_some(), ..location.clone() };
    let repository = location.open(if is_scheduled { Access::Add } else { Access::Create }).map_err(
        |error| match error.downcast_ref() {
            Some(Error::Missing(_)) => {
                anyhow::anyhow!(
                    "{error}: mount its disk, or create a new repository by setting the schedule again"
                )
            }
            _ => error,
        },
    )?;
    if let Some(run) = earlier.filter(|_| repository.is_new) {
        eprintln!(
            "warning: backup {} was made to {place}, whose repository is gone: is its disk mounted?",
            run.name
        );
    }
    Ok(repository)
}

/// Comes before the backup, which then uploads again what was damaged. A failure does not stop it.
fn read_back(repository: &mut Repository, percent: u8, health: &mut RepositoryHealth) {
    if percent == 0 {
        return;
    }
    match repository.verify(&Share::After {
        cursor: health.cursor.clone(),
        percent,
        bytes_min: VERIFY_BYTES_MIN,
    }) {
        Ok(verified) => {
            println!("read back {}", size(verified.bytes));
            verified
                .damaged_packs
                .iter()
                .for_each(|path| eprintln!("warning: {path} was damaged, and is now in damaged/"));
            (health.cursor, health.verify_error) = (verified.cursor, None);
        }
        Err(error) => {
            eprintln!("warning: failed to read data back: {error}");
            health.verify_error = Some(error.to_string());
        }
    }
}

fn report_losses(repository: &Repository, health: &mut RepositoryHealth) -> Result<()> {
    if repository.losses() > 0 {
        eprintln!(
            "warning: the repository has lost {} files; the data that this backup needs was uploaded again",
            repository.losses()
        );
        let damaged = repository.backups()?.into_iter().filter(Backup::is_damaged);
        health.damaged_backups = damaged.map(|backup| backup.name).collect();
        health
            .damaged_backups
            .iter()
            .for_each(|name| eprintln!("warning: the earlier backup {name} is damaged"));
    }
    Ok(())
}

struct Maker<'a> {
    cluster: &'a Cluster,
    settings: &'a Settings,
    data_dir: &'a Path,
    scope: &'a Scope,
    cluster_name: &'a str,
    record: &'a Record,
}

impl Maker<'_> {
    /// `files` is the directory for the tree of the cluster.
    fn make(&self, repository: &mut Repository, files: &Path, run: &mut Run) -> Result<Vec<Entry>> {
        let (cluster, mut manifest) = (self.cluster, self.save_objects(files)?);
        // After the objects, so that all of their claims' volumes are among them.
        let nodes = cluster.nodes()?;
        let mut volumes = cluster.volumes(&nodes, self.scope.namespace.as_deref())?;
        cluster.avoid_failing_nodes(&mut volumes, &nodes);
        manifest.add_nodes(&nodes);
        manifest.skipped = self.skipped_claims(&volumes)?;
        let is_skipped =
            |volume: &Volume| manifest.skipped.iter().any(|skipped| skipped.claim == volume.label());
        let wanted: Vec<&Volume> = volumes.iter().filter(|volume| !is_skipped(volume)).collect();
        let mut saver = VolumeSaver::new(
            cluster,
            repository,
            self.settings.freeze_timeout_seconds.unwrap_or(DEFAULT_FREEZE_SECONDS_MAX),
        );
        let (outcomes, mut drafts) = saver.save_volumes(&wanted)?;
        let unused = wanted.iter().filter(|volume| !outcomes.contains_key(&volume.name));
        let reason = || "no pod has mounted it yet".to_owned();
        manifest.skipped.extend(unused.map(|volume| SkippedClaim {
            claim: volume.label(),
            reason: reason(),
            has_files: false,
        }));
        manifest
            .skipped
            .iter()
            .for_each(|skipped| println!("{}: SKIPPED: {}", skipped.claim, skipped.reason));
        let entry = |volume: &Volume| {
            let TreePath::Volume { namespace, claim } = volume.place() else {
                unreachable!("it is a volume")
            };
            let outcome = outcomes.get(&volume.name);
            Entry {
                is_unused: outcome.is_none(),
                error: outcome.cloned().and_then(Result::err),
                name: volume.name.clone(),
                namespace,
                claim,
                node: volume.node.clone(),
                object: PersistentVolume::from_json(volume.object.json().without_nulls()),
            }
        };
        manifest.volumes = volumes.iter().map(entry).collect();
        fs::write(files.join(MANIFEST), serde_json::to_vec_pretty(&manifest)?)
            .context("failed to write the manifest")?;
        (run.volumes, run.bytes) =
            (drafts.len(), drafts.iter().map(Draft::bytes).fold(0, u64::saturating_add));
        (run.missing, run.skipped) = (
            outcomes.len() - drafts.len(),
            manifest.skipped.iter().filter(|skipped| skipped.has_files).count(),
        );
        drafts.push(saver.save_files(files)?);
        let added = size(saver.added_bytes);
        drop(saver);
        let description = Description {
            name: run.name.clone(),
            time: run.time,
            scope: self.scope.clone(),
            cluster_name: self.cluster_name.to_owned(),
            ca: isopod_store_snapshot::authority(&self.data_dir.join("pki")).ok().flatten(),
            missing: run.missing,
            skipped: run.skipped,
        };
        repository.publish(&description, drafts)?;
        let skipped = if run.skipped > 0 { format!(", skips {} claims", run.skipped) } else { String::new() };
        println!(
            "backup {} has {} of {} volumes{skipped}, and added {added} to {}",
            run.name,
            run.volumes,
            outcomes.len(),
            run.repository
        );
        Ok(manifest.volumes)
    }

    /// Writes all files of the cluster's tree but its manifest, which it begins.
    fn save_objects(&self, files: &Path) -> Result<Manifest> {
        let (api, namespace, data_dir) = (&self.cluster.api, self.scope.namespace.as_deref(), self.data_dir);
        isopod_pki::make_directory(files)?;
        let has_schedule = !self.record.schedules.is_empty();
        let mut manifest =
            Manifest { format: FORMAT, has_field_managers: true, has_schedule, ..Manifest::default() };
        if let Some(name) = namespace {
            wait(Api::<Namespace>::all(api.clone()).get_opt(name))?
                .with_context(|| format!("namespace {name} does not exist"))?;
        } else {
            manifest.server = snapshot(data_dir, files)?;
            registry::save(api, &manifest.server, data_dir, files)?;
            addons::save(data_dir, files)?;
        }
        manifest.unlisted =
            objects::write(api, namespace, &files.join(OBJECTS)).context("failed to save the objects")?;
        Ok(manifest)
    }

    fn skipped_claims(&self, volumes: &[Volume]) -> Result<Vec<SkippedClaim>> {
        let (mut claims, all) = (self.cluster.all::<PersistentVolumeClaim>()?, self.cluster.all()?);
        claims.retain(|claim| self.scope.namespace.as_ref().is_none_or(|name| claim.namespace() == name));
        for (claim, value) in
            claims.iter().filter_map(|claim| Some((claim, skipped::is_excluded(claim).err()?)))
        {
            eprintln!(
                "warning: {} is backed up, since {EXCLUDE_FROM_BACKUP} is {value:.20?} and not \"true\"",
                skipped::label(claim)
            );
        }
        Ok(claims.iter().filter_map(|claim| skipped::of(claim, volumes, &all)).collect())
    }
}

/// Saves the store with the cluster's keys, which the repository encrypts. Returns the server's name.
fn snapshot(data_dir: &Path, files: &Path) -> Result<String> {
    ensure!(
        !has_external_store(data_dir),
        "this server has an external etcd: back up each namespace with --namespace"
    );
    let place = SnapshotLocation::Directory(files.to_owned());
    let taken = wait(async {
        let begun = control_client::begin(data_dir, &Protection::Plain).await?;
        isopod_store_snapshot::finish(begun, "backup", &place, data_dir).await
    })?;
    fs::rename(files.join(taken.name.file()), files.join(SNAPSHOT))?;
    Ok(taken.name.node)
}
