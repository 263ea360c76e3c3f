//! k3s's `--etcd-s3…` flags of a server. They are not aliases of `--snapshot-s3-…`: as in k3s, they apply only with
//! `--etcd-s3`, and `--etcd-s3-insecure` selects plain HTTP.

use crate::location_flags::Bucket;
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::flag_file;
use isopod_cli::flags::Switch;
use isopod_store_snapshot::s3::{Credentials, Lookup};
use std::path::{Path, PathBuf};

const HEADING: &str = "Scheduled snapshots, as in k3s";

/// The bucket of scheduled snapshots.
#[derive(Args, Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct K3sBucketFlags {
    /// Store scheduled snapshots in S3; the cluster's keys in the snapshots are encrypted with --token, unless
    /// --snapshot-passphrase-file or --snapshot-keys is set
    #[arg(long, switch = false, help_heading = HEADING)]
    pub(crate) etcd_s3: bool,
    /// S3 bucket name
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    etcd_s3_bucket: Option<String>,
    /// S3 endpoint, as HOST[:PORT] [default: the AWS endpoint of the region]
    #[arg(long, value_name = "HOST", help_heading = HEADING)]
    etcd_s3_endpoint: Option<String>,
    /// CA bundle that verifies the endpoint's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    etcd_s3_endpoint_ca: Option<PathBuf>,
    /// Use plain HTTP
    #[arg(long, switch = false, help_heading = HEADING)]
    etcd_s3_insecure: bool,
    /// Folder (key prefix) in the bucket [default: none]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    etcd_s3_folder: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    etcd_s3_region: Option<String>,
    /// Bucket addressing style [default: auto]
    #[arg(long, ignore_case = true, value_name = "STYLE", help_heading = HEADING)]
    etcd_s3_bucket_lookup_type: Option<LookupType>,
    /// Access key ID [default: the AWS variables and files]
    #[arg(long, value_name = "KEY", help_heading = HEADING)]
    etcd_s3_access_key: Option<String>,
    /// Secret access key; @FILE reads it from a file
    #[arg(long, value_name = "KEY", help_heading = HEADING)]
    etcd_s3_secret_key: Option<String>,
    /// Session token of temporary credentials; @FILE reads it from a file
    #[arg(long, value_name = "TOKEN", help_heading = HEADING)]
    etcd_s3_session_token: Option<String>,
    /// Number of scheduled snapshots to keep in the bucket [default: --snapshot-keep]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub(crate) etcd_s3_retention: Option<usize>,
}

#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum LookupType {
    /// Virtual-hosted style for Alibaba Cloud, and otherwise path style
    Auto,
    /// Path style
    Path,
    /// Virtual-hosted style
    Dns,
}

/// An empty value is unset.
fn non_empty(value: Option<&String>) -> Option<String> {
    value.filter(|value| !value.is_empty()).cloned()
}

fn secret(flag: &str, value: Option<&String>) -> Result<Option<String>> {
    match value.and_then(|value| value.strip_prefix('@')) {
        Some(path) => Ok(Some(flag_file::text(flag, Path::new(path))?.trim().to_owned())),
        None => Ok(non_empty(value)),
    }
}

impl K3sBucketFlags {
    /// Whether some are set, but not `--etcd-s3`.
    pub(crate) fn are_unused(&self) -> bool {
        !self.etcd_s3 && *self != Self::default()
    }

    pub(crate) fn bucket(&self) -> Result<Bucket> {
        let with_scheme = |host: String| match self.etcd_s3_insecure && !host.contains("://") {
            true => format!("http://{host}"),
            false => host,
        };
        let endpoint = non_empty(self.etcd_s3_endpoint.as_ref()).map(with_scheme);
        let is_virtual = match self.etcd_s3_bucket_lookup_type.unwrap_or(LookupType::Auto) {
            LookupType::Auto => endpoint.as_ref().is_some_and(|endpoint| endpoint.contains("aliyun")),
            LookupType::Path => false,
            LookupType::Dns => true,
        };
        Ok(Bucket {
            endpoint,
            bucket: non_empty(self.etcd_s3_bucket.as_ref()).context("--etcd-s3 needs --etcd-s3-bucket")?,
            folder: self.etcd_s3_folder.clone(),
            region: non_empty(self.etcd_s3_region.as_ref()),
            lookup: is_virtual.then_some(Lookup::Dns),
            endpoint_ca: self.etcd_s3_endpoint_ca.clone(),
            insecure: self.etcd_s3_insecure,
        })
    }

    /// The credentials in the flags. As in k3s, each part that they lack comes from its variable.
    pub(crate) fn credentials(
        &self,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Credentials>> {
        let access_key = non_empty(self.etcd_s3_access_key.as_ref());
        let secret_key = secret("etcd-s3-secret-key", self.etcd_s3_secret_key.as_ref())?;
        let session_token = secret("etcd-s3-session-token", self.etcd_s3_session_token.as_ref())?;
        if access_key.is_none() && secret_key.is_none() && session_token.is_none() {
            return Ok(None);
        }
        let access_key = access_key.or_else(|| variable("AWS_ACCESS_KEY_ID"));
        let secret_key = secret_key.or_else(|| variable("AWS_SECRET_ACCESS_KEY"));
        let (Some(access_key), Some(secret_key)) = (access_key, secret_key) else {
            bail!("--etcd-s3-access-key and --etcd-s3-secret-key must be specified together");
        };
        let session_token = session_token.or_else(|| variable("AWS_SESSION_TOKEN")).map(Into::into);
        Ok(Some(Credentials { access_key, secret_key: secret_key.into(), session_token }))
    }
}
