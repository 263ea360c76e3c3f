//! The snapshot schedule flags of `isopod server`, which can also be set in its configuration file.

use crate::credentials::{self, DEFAULT_PROFILE, Variable};
use crate::k3s_flags::K3sBucketFlags;
use crate::location_flags::{Bucket, KeysFlag, LookupFlag, protection};
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::flags::Switch;
use isopod_store_snapshot::{
    DEFAULT_EVERY, DEFAULT_KEEP, Protection, Schedule, Secret, SnapshotLocation, default_directory,
};
use std::path::{Path, PathBuf};

/// The snapshot schedule. Every field is optional, since any of them makes the flags define the schedule.
#[derive(Args, Debug, Default, Clone, PartialEq, Eq)]
pub struct SnapshotFlags {
    /// Take etcd snapshots at an interval such as 6h, or on a cron schedule in UTC such as "0 */6 * * *" [default: the
    /// schedule set by `isopod snapshot schedule`; on a new server, 12h]
    #[arg(long, value_name = "SCHEDULE", help_heading = "Scheduled snapshots")]
    snapshot_schedule: Option<String>,
    /// Number of scheduled snapshots to keep [default: 5]
    #[arg(long, value_name = "N", help_heading = "Scheduled snapshots")]
    snapshot_keep: Option<usize>,
    /// Directory for scheduled snapshots [default: <data-dir>/snapshots]
    #[arg(long, value_name = "DIR", help_heading = "Scheduled snapshots")]
    snapshot_dir: Option<PathBuf>,
    /// S3 bucket for scheduled snapshots, instead of a directory
    #[arg(long, value_name = "NAME", help_heading = "Scheduled snapshots")]
    snapshot_s3_bucket: Option<String>,
    /// S3 endpoint, as https://HOST[:PORT] [default: the AWS endpoint of the region]
    #[arg(long, value_name = "URL", help_heading = "Scheduled snapshots")]
    snapshot_s3_endpoint: Option<String>,
    /// Folder (key prefix) in the bucket [default: none]
    #[arg(long, value_name = "NAME", help_heading = "Scheduled snapshots")]
    snapshot_s3_folder: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME", help_heading = "Scheduled snapshots")]
    snapshot_s3_region: Option<String>,
    /// Bucket addressing style [default: path]
    #[arg(long, value_name = "STYLE", help_heading = "Scheduled snapshots")]
    snapshot_s3_bucket_lookup: Option<LookupFlag>,
    /// AWS credentials file; the "default" profile is used [default: the AWS variables and files]
    #[arg(long, value_name = "FILE", help_heading = "Scheduled snapshots")]
    snapshot_s3_credentials_file: Option<PathBuf>,
    /// CA bundle that verifies the endpoint's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = "Scheduled snapshots")]
    snapshot_s3_endpoint_ca: Option<PathBuf>,
    /// Allow an http:// endpoint
    #[arg(long, optional_switch(), help_heading = "Scheduled snapshots")]
    snapshot_s3_insecure: Option<bool>,
    /// File with a passphrase that encrypts the cluster's keys in scheduled snapshots
    #[arg(long, value_name = "FILE", help_heading = "Scheduled snapshots")]
    snapshot_passphrase_file: Option<PathBuf>,
    /// How to store the cluster's keys when there is no passphrase [default: plain for a directory]
    #[arg(long, value_name = "MODE", help_heading = "Scheduled snapshots")]
    snapshot_keys: Option<KeysFlag>,
    /// Take no snapshots unless a flag or `isopod snapshot schedule` sets a schedule
    #[arg(
        long,
        switch = false,
        visible_alias = "etcd-disable-snapshots",
        help_heading = "Scheduled snapshots"
    )]
    pub(crate) disable_default_snapshots: bool,
    #[command(flatten)]
    k3s: K3sBucketFlags,
    /// The secret in `--token`, which encrypts the cluster's keys with `--etcd-s3`.
    #[arg(skip)]
    pub shared_token: Option<Secret>,
}

impl SnapshotFlags {
    /// The schedule from the flags, if any.
    pub fn schedule(&self, data_dir: &Path) -> Result<Option<Schedule>> {
        self.schedule_with(data_dir, &credentials::of_process)
    }

    /// Warnings about flags that have no effect, or another one than in k3s.
    pub fn notes(&self) -> Vec<String> {
        let notes = [
            (self.k3s.are_unused(), "the --etcd-s3-… flags have no effect without --etcd-s3"),
            (
                self.k3s.etcd_s3 && self.snapshot_dir.is_some(),
                "--etcd-snapshot-dir has no effect: with --etcd-s3, snapshots are stored only in the bucket",
            ),
        ];
        notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
    }

    fn schedule_with(&self, data_dir: &Path, variable: Variable<'_>) -> Result<Option<Schedule>> {
        let (disable_default_snapshots, k3s) = (self.disable_default_snapshots, self.k3s.clone());
        let shared_token = self.shared_token.clone();
        let is_unset = *self == Self { disable_default_snapshots, k3s, shared_token, ..Self::default() };
        if is_unset && (!self.k3s.etcd_s3 || disable_default_snapshots) {
            return Ok(None);
        }
        let place = self.place(data_dir, variable)?;
        let schedule = Schedule {
            every: self.snapshot_schedule.clone().unwrap_or_else(|| DEFAULT_EVERY.to_owned()),
            keep: self
                .k3s
                .etcd_s3_retention
                .filter(|_| self.k3s.etcd_s3)
                .or(self.snapshot_keep)
                .unwrap_or(DEFAULT_KEEP),
            protection: self.protection(&place)?,
            place,
        };
        schedule.check().context("--snapshot-schedule")?;
        Ok(Some(schedule))
    }

    fn protection(&self, place: &SnapshotLocation) -> Result<Protection> {
        if self.k3s.etcd_s3 && self.snapshot_passphrase_file.is_none() && self.snapshot_keys.is_none() {
            return self.shared_token.clone().map(Protection::Passphrase).context(
                "--etcd-s3 needs a secret that encrypts the cluster's keys in the bucket: set --token to one of your \
                 own, or set --snapshot-passphrase-file or --snapshot-keys",
            );
        }
        protection(self.snapshot_passphrase_file.as_deref(), self.snapshot_keys, place)
            .context("--snapshot-passphrase-file, --snapshot-keys")
    }

    fn place(&self, data_dir: &Path, variable: Variable<'_>) -> Result<SnapshotLocation> {
        let (prefix, bucket, keys) = match (self.snapshot_s3_bucket.clone(), self.k3s.etcd_s3) {
            (None, false) => {
                let directory = self.snapshot_dir.clone().unwrap_or_else(|| default_directory(data_dir));
                return Ok(SnapshotLocation::Directory(
                    std::path::absolute(directory).context("--snapshot-dir")?,
                ));
            }
            (Some(_), true) => bail!("--etcd-s3 and --snapshot-s3-bucket are mutually exclusive"),
            (Some(_), false) if self.snapshot_dir.is_some() => {
                bail!("--snapshot-dir and --snapshot-s3-bucket are mutually exclusive")
            }
            (Some(name), false) => ("--snapshot-s3", self.bucket(name), None),
            (None, true) => ("--etcd-s3", self.k3s.bucket()?, self.k3s.credentials(variable)?),
        };
        let identity = match (&self.snapshot_s3_credentials_file, keys) {
            (Some(file), _) => credentials::from_file(file, DEFAULT_PROFILE)?,
            (None, Some(keys)) => keys.into(),
            (None, None) => credentials::find(variable, bucket.region())?.with_context(|| {
                format!("{prefix}-bucket needs --snapshot-s3-credentials-file, or credentials in the AWS variables")
            })?,
        };
        bucket.place(identity).with_context(|| format!("{prefix}-…"))
    }

    fn bucket(&self, name: String) -> Bucket {
        Bucket {
            endpoint: self.snapshot_s3_endpoint.clone(),
            bucket: name,
            folder: self.snapshot_s3_folder.clone(),
            region: self.snapshot_s3_region.clone(),
            lookup: self.snapshot_s3_bucket_lookup.map(Into::into),
            endpoint_ca: self.snapshot_s3_endpoint_ca.clone(),
            insecure: self.snapshot_s3_insecure.unwrap_or(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_errors_name_the_flag() {
        let data_dir = Path::new("/data");
        let flags = SnapshotFlags::default();
        assert_eq!(flags.schedule(data_dir).expect("none"), None);
        let scheduled = SnapshotFlags { snapshot_schedule: Some("6h".into()), ..flags.clone() };
        let schedule = scheduled.schedule(data_dir).expect("fine").expect("one");
        assert_eq!((schedule.keep, schedule.place.to_string()), (DEFAULT_KEEP, "/data/snapshots".to_owned()));
        let fewer = SnapshotFlags { snapshot_keep: Some(3), ..flags.clone() }.schedule(data_dir);
        assert_eq!(fewer.expect("fine").map(|fewer| (fewer.every, fewer.keep)), Some(("12h".to_owned(), 3)));
        let bucket = Some("bucket".to_owned());
        for (flags, want) in [
            (SnapshotFlags { snapshot_schedule: Some("x".into()), ..flags }, "--snapshot-schedule"),
            (SnapshotFlags { snapshot_s3_bucket: bucket.clone(), ..scheduled.clone() }, "credentials-file"),
            (
                SnapshotFlags {
                    snapshot_s3_bucket: bucket,
                    snapshot_dir: Some("/d".into()),
                    ..scheduled.clone()
                },
                "--snapshot-dir",
            ),
            (SnapshotFlags { snapshot_keep: Some(0), ..scheduled.clone() }, "--keep"),
            (
                SnapshotFlags { snapshot_passphrase_file: Some("/nonexistent".into()), ..scheduled },
                "passphrase",
            ),
        ] {
            let error = flags.schedule_with(data_dir, &|_| None).expect_err(want);
            assert!(format!("{error:#}").contains(want), "{error:#}");
        }
    }
}
