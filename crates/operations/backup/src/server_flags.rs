//! The snapshot schedule flags of `isopod server`, which can also be set in its configuration file.

use crate::location_flags::{Bucket, KeysFlag, LookupFlag, credentials_file, protection};
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::flags::Switch;
use isopod_snapshot::{DEFAULT_EVERY, DEFAULT_KEEP, Schedule, SnapshotLocation, default_directory};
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
    /// AWS credentials file; the "default" profile is used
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
}

impl SnapshotFlags {
    /// The schedule from the flags, if any.
    pub fn schedule(&self, data_dir: &Path) -> Result<Option<Schedule>> {
        if *self == (Self { disable_default_snapshots: self.disable_default_snapshots, ..Self::default() }) {
            return Ok(None);
        }
        let every = self.snapshot_schedule.clone().unwrap_or_else(|| DEFAULT_EVERY.to_owned());
        let place = self.place(data_dir)?;
        let keys = protection(self.snapshot_passphrase_file.as_deref(), self.snapshot_keys, &place);
        let schedule = Schedule {
            every,
            keep: self.snapshot_keep.unwrap_or(DEFAULT_KEEP),
            protection: keys.context("--snapshot-passphrase-file, --snapshot-keys")?,
            place,
        };
        schedule.check().context("--snapshot-schedule")?;
        Ok(Some(schedule))
    }

    fn place(&self, data_dir: &Path) -> Result<SnapshotLocation> {
        let Some(bucket) = self.snapshot_s3_bucket.clone() else {
            let directory = self.snapshot_dir.clone().unwrap_or_else(|| default_directory(data_dir));
            return Ok(SnapshotLocation::Directory(
                std::path::absolute(directory).context("--snapshot-dir")?,
            ));
        };
        if self.snapshot_dir.is_some() {
            bail!("--snapshot-dir and --snapshot-s3-bucket are mutually exclusive");
        }
        let file = self.snapshot_s3_credentials_file.as_deref();
        let credentials =
            credentials_file(file.context("--snapshot-s3-bucket needs --snapshot-s3-credentials-file")?)?;
        let bucket = Bucket {
            endpoint: self.snapshot_s3_endpoint.clone(),
            bucket,
            folder: self.snapshot_s3_folder.clone(),
            region: self.snapshot_s3_region.clone(),
            lookup: self.snapshot_s3_bucket_lookup.map(Into::into),
            endpoint_ca: self.snapshot_s3_endpoint_ca.clone(),
            insecure: self.snapshot_s3_insecure.unwrap_or(false),
        };
        bucket.place(credentials).context("--snapshot-s3-…")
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
            let error = flags.schedule(data_dir).expect_err(want);
            assert!(format!("{error:#}").contains(want), "{error:#}");
        }
    }
}
