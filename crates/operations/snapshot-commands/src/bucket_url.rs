//! A bucket as restic names it, `s3:[SCHEME://]HOST/BUCKET[/FOLDER]`, with the flags that such a name lacks.

use crate::credentials::{self, DEFAULT_PROFILE, Variable};
use crate::location_flags::{Bucket, LookupFlag};
use anyhow::{Context, Result};
use clap::Args;
use isopod_store_snapshot::SnapshotLocation;
use std::path::PathBuf;

/// How to reach the bucket of a URL.
#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketFlags {
    /// Region of the bucket [default: $AWS_DEFAULT_REGION, $AWS_REGION or us-east-1]
    #[arg(long, value_name = "NAME", help_heading = "Repository")]
    s3_region: Option<String>,
    /// Bucket addressing style [default: path]
    #[arg(long, value_name = "STYLE", help_heading = "Repository")]
    s3_bucket_lookup: Option<LookupFlag>,
    /// AWS credentials file; the profile is $AWS_PROFILE or "default" [default: the AWS variables and files]
    #[arg(long, value_name = "FILE", help_heading = "Repository")]
    s3_credentials_file: Option<PathBuf>,
    /// CA bundle that verifies the endpoint's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = "Repository")]
    s3_endpoint_ca: Option<PathBuf>,
}

impl BucketFlags {
    /// The location of what follows `s3:`. Plain HTTP needs no flag, since a repository is encrypted.
    pub fn location(&self, url: &str) -> Result<SnapshotLocation> {
        self.location_with(url, &credentials::of_process)
    }

    fn location_with(&self, url: &str, variable: Variable<'_>) -> Result<SnapshotLocation> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("https", url.trim_start_matches("//")));
        let (host, path) = rest.split_once('/').context("it has no bucket: write s3:HOST/BUCKET[/FOLDER]")?;
        let (bucket, folder) = path.split_once('/').unwrap_or((path, ""));
        let bucket = Bucket {
            endpoint: Some(format!("{scheme}://{host}")),
            bucket: bucket.to_owned(),
            folder: Some(folder.to_owned()),
            region: self
                .s3_region
                .clone()
                .or_else(|| variable("AWS_DEFAULT_REGION"))
                .or_else(|| variable("AWS_REGION")),
            lookup: self.s3_bucket_lookup.map(Into::into),
            endpoint_ca: self.s3_endpoint_ca.clone(),
            insecure: true,
        };
        let profile = credentials::profile(variable);
        let identity = match &self.s3_credentials_file {
            Some(path) => credentials::from_file(path, profile.as_deref().unwrap_or(DEFAULT_PROFILE))?,
            None => credentials::find(variable, bucket.region())?.context(
                "it needs credentials: --s3-credentials-file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the \
                 environment",
            )?,
        };
        bucket.place(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_urls_have_the_forms_of_restic() {
        let parts = |url| match BucketFlags::default().location_with(url, &|name| Some(name.to_owned())) {
            Ok(SnapshotLocation::S3(found)) => {
                format!("{} {} {}", found.endpoint, found.bucket, found.folder)
            }
            other => format!("{other:?}"),
        };
        assert_eq!(parts("s3.example/bucket"), "https://s3.example bucket ");
        assert_eq!(parts("//s3.example/bucket/a/b/"), "https://s3.example bucket a/b");
        assert_eq!(parts("http://[::1]:9000/bucket/a"), "http://[::1]:9000 bucket a");
        assert!(parts("bucket").contains("s3:HOST/BUCKET"));
    }
}
