//! The repository that the flags name, in a directory or in a bucket.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;
use isopod_api::error_chain::with_causes;
use isopod_backup::BucketFlags;
use isopod_cli::flag_file;
use isopod_installation::node::hostname;
use isopod_repository::{Access, Directory, Holder, Repository, Store};
use isopod_snapshot::{Secret, SnapshotLocation, s3};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

/// For a new repository. Whoever can read it can guess offline.
const PASSPHRASE_CHARACTERS_MIN: usize = 12;

#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RepositoryFlags {
    /// Directory of a restic repository, or a bucket as s3:HOST/BUCKET[/FOLDER] [default: that of this server's schedule]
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
    passphrase: Secret,
}

impl RepositoryFlags {
    pub(super) fn location(&self, data_dir: &Path) -> Result<Location> {
        let bucket = self.repository.as_deref().and_then(|text| text.strip_prefix("s3:"));
        ensure!(
            bucket.is_some() || self.bucket == BucketFlags::default(),
            "the --s3-… flags need --repository s3:URL"
        );
        let Some((text, file)) = self.repository.as_ref().zip(self.passphrase_file.as_ref()) else {
            let schedule = super::schedule::read(data_dir)?;
            return Ok(schedule.context("pass --repository and --passphrase-file")?.location);
        };
        let place = match bucket {
            Some(url) => self.bucket.location(url).context("--repository")?,
            None if text.split('/').next().is_some_and(|first| first.contains(':')) => {
                bail!(
                    "--repository: only a directory and s3:URL are supported; write ./{text} for a directory"
                )
            }
            None => SnapshotLocation::Directory(std::path::absolute(text).context("--repository")?),
        };
        // As restic reads it.
        let passphrase = flag_file::text("passphrase-file", file)?.trim().to_owned();
        Ok(Location { place, passphrase: passphrase.into() })
    }
}

impl Location {
    pub(super) fn open(&self, access: Access) -> Result<Repository> {
        let store: Arc<dyn Store> = match &self.place {
            SnapshotLocation::Directory(path) => Arc::new(Directory(path.clone())),
            SnapshotLocation::S3(location) => Arc::new(Bucket {
                client: s3::Client::new(location)?,
                name: location.to_string(),
                runtime: Handle::current(),
            }),
        };
        if access == Access::Add && self.passphrase.reveal().chars().count() < PASSPHRASE_CHARACTERS_MIN {
            let is_new =
                store.read("config", None).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            ensure!(
                !is_new,
                "--passphrase-file: the passphrase must have at least {PASSPHRASE_CHARACTERS_MIN} characters"
            );
        }
        let holder = Holder { host: hostname()?, pid: std::process::id(), now: Arc::new(crate::now) };
        Ok(Repository::open(store, self.passphrase.reveal(), access, holder)?)
    }
}

struct Bucket {
    client: s3::Client,
    name: String,
    runtime: Handle,
}

impl Bucket {
    fn wait<T, E: std::error::Error>(&self, request: impl Future<Output = Result<T, E>>) -> io::Result<T> {
        self.runtime.block_on(request).map_err(|error| io::Error::other(with_causes(&error)))
    }
}

impl Store for Bucket {
    fn location(&self) -> String {
        self.name.clone()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.wait(self.client.list_below(folder))?.into_iter();
        let named =
            files.map(|found| (found.file.rsplit('/').next().unwrap_or_default().to_owned(), found.bytes));
        // Some servers list folders.
        Ok(named.filter(|(name, _)| !name.is_empty()).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.wait(self.client.read(path, range))?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.wait(self.client.write(path, parts.concat().into()))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.wait(self.client.delete(path))
    }

    fn is_remote(&self) -> bool {
        true
    }
}
