//! The repository that the flags name, in a directory or in a bucket.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_backup_repository::{Access, Directory, Error, Holder, LockOwner, Repository, Store};
use isopod_cli::flag_file;
use isopod_cli::wait::in_time;
use isopod_installation::admin::admin_client;
use isopod_installation::node::hostname;
use isopod_installation::process::{Process, pause};
use isopod_snapshot_commands::BucketFlags;
use isopod_store_snapshot::{Secret, SnapshotLocation};
use serde::{Deserialize, Serialize};

use super::bucket::Bucket;
use super::schedule::storage;
use crate::wait;

/// How long a scheduled backup waits for other programs' locks. That of a lost machine has lapsed by then.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(35 * 60);
/// For a new repository. Whoever can read it can guess offline.
const PASSPHRASE_CHARACTERS_MIN: usize = 12;

#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RepositoryFlags {
    /// Directory of a restic repository, or a bucket as s3:HOST/BUCKET[/FOLDER] [default: the backup schedule's
    /// repository]
    #[arg(long, requires = "passphrase_file", value_name = "DIR|s3:URL", help_heading = "Repository")]
    repository: Option<String>,
    /// File with the passphrase that encrypts the repository
    #[arg(long, requires = "repository", value_name = "FILE", help_heading = "Repository")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    bucket: BucketFlags,
}

/// All that is needed to open a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Location {
    pub(super) place: SnapshotLocation,
    pub(super) passphrase: Secret,
    /// Whether the cluster has used it before, so that a failure to reach it is an outage.
    #[serde(skip)]
    pub(super) was_used: bool,
    #[serde(skip)]
    pub(super) waits_for_locks: bool,
}

/// The repository of the cluster's schedule.
fn scheduled(data_dir: &Path) -> Result<Option<Location>> {
    let own = storage::own_copy(data_dir);
    if matches!(own, Ok(Some(_))) || Process::running_server(data_dir).is_err() {
        return Ok(own?.map(|schedule| schedule.location));
    }
    let schedules = wait(in_time(async { storage::read(&admin_client(data_dir).await?).await }))?;
    Ok(storage::main_one(&schedules).map(|schedule| schedule.location.clone()))
}

impl RepositoryFlags {
    pub(super) fn location(&self, data_dir: &Path) -> Result<Location> {
        let bucket = self.repository.as_deref().and_then(|text| text.strip_prefix("s3:"));
        ensure!(
            bucket.is_some() || self.bucket == BucketFlags::default(),
            "the --s3-… flags need --repository s3:URL"
        );
        let Some((text, file)) = self.repository.as_ref().zip(self.passphrase_file.as_ref()) else {
            return scheduled(data_dir)?.context("pass --repository and --passphrase-file");
        };
        let place = match bucket {
            Some(url) => self.bucket.location(url).context("--repository")?,
            None if text.split('/').next().is_some_and(|first| first.contains(':')) => {
                bail!(
                    "--repository: only a directory and s3:URL are supported; write ./{text} for a directory"
                )
            }
            None => SnapshotLocation::Directory(
                std::path::absolute(text).context("--repository")?.components().collect(),
            ),
        };
        // As restic reads it.
        let passphrase = flag_file::text("passphrase-file", file)?.trim().to_owned();
        Ok(Location { place, passphrase: passphrase.into(), was_used: false, waits_for_locks: false })
    }
}

fn holder() -> Result<Holder> {
    Ok(Holder { host: hostname()?, pid: std::process::id(), now: Arc::new(crate::now) })
}

impl Location {
    fn store(&self) -> Result<Arc<dyn Store>> {
        Ok(match &self.place {
            SnapshotLocation::Directory(path) => Arc::new(Directory(path.clone())),
            SnapshotLocation::S3(location) => Arc::new(Bucket::new(location, self.was_used)?),
        })
    }

    pub(super) fn open(&self, access: Access) -> Result<Repository> {
        let (store, begun) = (self.store()?, Instant::now());
        if access == Access::Create && self.passphrase.reveal().chars().count() < PASSPHRASE_CHARACTERS_MIN {
            let is_new =
                store.read("config", None).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            ensure!(
                !is_new,
                "--passphrase-file: the passphrase must have at least {PASSPHRASE_CHARACTERS_MIN} characters"
            );
        }
        let repository = loop {
            match Repository::open(store.clone(), self.passphrase.reveal(), access, holder()?) {
                // Two clusters with the same schedule would otherwise meet each time.
                Err(Error::Locked(_)) if self.waits_for_locks && begun.elapsed() < LOCK_WAIT_MAX => {
                    pause(Duration::from_millis(rand::random_range(2000..20_000)));
                }
                Err(Error::Store { cause, .. }) if cause.kind() == io::ErrorKind::StorageFull => {
                    bail!(
                        "the disk of {} is full: even a prune needs a few megabytes, so remove other files or enlarge it",
                        self.place
                    );
                }
                opened => break opened?,
            }
        };
        if repository.is_new {
            println!("created a repository at {}", self.place);
        }
        if let Err(error) = repository.require_all_snapshots()
            && access != Access::Exclusive
        {
            eprintln!("warning: a backup may be partial or not listed: {error}");
        }
        if let Some(owner) = &repository.ignored_lock {
            eprintln!(
                "warning: the repository is locked by {owner}; if that process is still pruning, this \
                 command may fail, and you can run it again"
            );
        }
        Ok(repository)
    }

    /// The owners of the locks that were removed, and of those that stay.
    pub(super) fn unlock(&self) -> Result<(Vec<LockOwner>, Vec<LockOwner>)> {
        Ok(Repository::unlock(self.store()?, self.passphrase.reveal(), holder()?)?)
    }
}
