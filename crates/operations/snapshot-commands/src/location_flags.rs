//! Flags for the snapshot location and for protecting the cluster's keys in a snapshot.
//!
//! Secrets are best passed in files, since every local user can read a command line.

use crate::credentials::{self, DEFAULT_PROFILE, Variable};
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_store_snapshot::s3::{Credentials, Identity, Location, Lookup};
use isopod_store_snapshot::{Protection, SnapshotLocation, default_directory};
use std::path::{Path, PathBuf};

/// Flags for the snapshot location.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct LocationFlags {
    /// Snapshot directory [default: <data-dir>/snapshots]
    #[arg(long, conflicts_with = "s3", value_name = "DIR", help_heading = "Snapshot location")]
    dir: Option<PathBuf>,
    /// Use an S3 or S3-compatible bucket instead of a directory
    #[arg(long, requires = "s3_bucket", help_heading = "Snapshot location")]
    s3: bool,
    /// S3 endpoint, as https://HOST[:PORT] [default: the AWS endpoint of the region]
    #[arg(long, requires = "s3", value_name = "URL", help_heading = "Snapshot location")]
    s3_endpoint: Option<String>,
    /// S3 bucket name; required with --s3
    #[arg(long, requires = "s3", value_name = "NAME", help_heading = "Snapshot location")]
    s3_bucket: Option<String>,
    /// Folder (key prefix) in the bucket [default: none]
    #[arg(long, requires = "s3", value_name = "NAME", help_heading = "Snapshot location")]
    s3_folder: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, requires = "s3", value_name = "NAME", help_heading = "Snapshot location")]
    s3_region: Option<String>,
    /// Bucket addressing style [default: path]
    #[arg(long, requires = "s3", value_name = "STYLE", help_heading = "Snapshot location")]
    s3_bucket_lookup: Option<LookupFlag>,
    /// Access key ID [default: $AWS_ACCESS_KEY_ID]
    #[arg(long, requires_all = ["s3", "s3_secret_key"])]
    #[arg(value_name = "KEY", help_heading = "Snapshot location")]
    s3_access_key: Option<String>,
    /// Secret access key; on the command line it is visible to other users of this machine [default:
    /// $AWS_SECRET_ACCESS_KEY]
    #[arg(long, requires = "s3_access_key", value_name = "KEY", help_heading = "Snapshot location")]
    s3_secret_key: Option<String>,
    /// AWS credentials file; the profile is $AWS_PROFILE or "default"
    #[arg(long, requires = "s3", conflicts_with = "s3_access_key")]
    #[arg(value_name = "FILE", help_heading = "Snapshot location")]
    s3_credentials_file: Option<PathBuf>,
    /// CA bundle that verifies the endpoint's certificate [default: the system's CAs]
    #[arg(long, requires = "s3", value_name = "FILE", help_heading = "Snapshot location")]
    s3_endpoint_ca: Option<PathBuf>,
    /// Allow an http:// endpoint
    #[arg(long, requires = "s3", help_heading = "Snapshot location")]
    s3_insecure: bool,
}

/// How the cluster's keys are protected in a snapshot.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct ProtectionFlags {
    /// File with a passphrase that encrypts the cluster's keys in the snapshot
    #[arg(long, value_name = "FILE", help_heading = "Cluster keys")]
    passphrase_file: Option<PathBuf>,
    /// How to store the cluster's keys when there is no passphrase [default: plain for a directory; a bucket needs this
    /// flag or --passphrase-file]
    #[arg(long, conflicts_with = "passphrase_file", value_name = "MODE", help_heading = "Cluster keys")]
    keys: Option<KeysFlag>,
}

/// How the keys are stored in a snapshot without a passphrase.
#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeysFlag {
    /// Store the keys unencrypted
    Plain,
    /// Omit the keys
    None,
}

/// The bucket addressing style.
#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LookupFlag {
    /// Path style, `https://ENDPOINT/BUCKET/…`, which all but a few providers support
    Path,
    /// Virtual-hosted style, `https://BUCKET.ENDPOINT/…`
    Dns,
}

impl From<LookupFlag> for Lookup {
    fn from(flag: LookupFlag) -> Self {
        match flag {
            LookupFlag::Path => Lookup::Path,
            LookupFlag::Dns => Lookup::Dns,
        }
    }
}

/// S3 settings, from the flags of either `isopod snapshot` or `isopod server`.
#[derive(Debug, Clone, Default)]
pub(super) struct Bucket {
    pub(super) endpoint: Option<String>,
    pub(super) bucket: String,
    pub(super) folder: Option<String>,
    pub(super) region: Option<String>,
    pub(super) lookup: Option<Lookup>,
    pub(super) endpoint_ca: Option<PathBuf>,
    pub(super) insecure: bool,
}

impl Bucket {
    pub(super) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    pub(super) fn place(self, identity: Identity) -> Result<SnapshotLocation> {
        let region = self.region().to_owned();
        let domain = credentials::aws_domain(&region);
        let read = |path: PathBuf| TlsFile::new("s3-endpoint-ca", &path).bundle();
        let location = Location {
            endpoint: self.endpoint.unwrap_or_else(|| format!("https://s3.{region}.{domain}")),
            bucket: self.bucket,
            folder: self.folder.unwrap_or_default(),
            lookup: self.lookup.unwrap_or_default(),
            credentials: identity,
            endpoint_ca: self.endpoint_ca.map(read).transpose()?,
            region,
        };
        Ok(SnapshotLocation::S3(location.checked(self.insecure)?))
    }
}

impl LocationFlags {
    /// Whether a location was given.
    pub(super) fn has_location(&self) -> bool {
        self.dir.is_some() || self.s3
    }

    /// The location that the flags select.
    pub(super) fn place(&self, data_dir: &Path) -> Result<SnapshotLocation> {
        if !self.s3 {
            let directory = self.dir.clone().unwrap_or_else(|| default_directory(data_dir));
            return Ok(SnapshotLocation::Directory(std::path::absolute(directory).context("--dir")?));
        }
        let bucket = Bucket {
            endpoint: self.s3_endpoint.clone(),
            bucket: self.s3_bucket.clone().unwrap_or_default(),
            folder: self.s3_folder.clone(),
            region: self.s3_region.clone(),
            lookup: self.s3_bucket_lookup.map(Lookup::from),
            endpoint_ca: self.s3_endpoint_ca.clone(),
            insecure: self.s3_insecure,
        };
        let identity = self.identity(&credentials::of_process, bucket.region())?;
        bucket.place(identity)
    }

    fn identity(&self, variable: Variable<'_>, region: &str) -> Result<Identity> {
        if let Some(path) = &self.s3_credentials_file {
            let profile = credentials::profile(variable);
            return credentials::from_file(path, profile.as_deref().unwrap_or(DEFAULT_PROFILE));
        }
        if let (Some(access_key), Some(secret)) = (&self.s3_access_key, &self.s3_secret_key) {
            let secret_key = secret.clone().into();
            return Ok(Credentials { access_key: access_key.clone(), secret_key, session_token: None }.into());
        }
        credentials::find(variable, region)?.context(
            "--s3 needs credentials: --s3-credentials-file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the \
             environment",
        )
    }
}

/// How the keys are protected in the snapshots of a location.
pub(super) fn protection(
    passphrase_file: Option<&Path>,
    keys: Option<KeysFlag>,
    place: &SnapshotLocation,
) -> Result<Protection> {
    match (passphrase_file, keys, place) {
        (Some(path), _, _) => Ok(Protection::by_passphrase(path)?),
        (None, Some(KeysFlag::None), _) => Ok(Protection::None),
        (None, Some(KeysFlag::Plain), _) | (None, None, SnapshotLocation::Directory(_)) => {
            Ok(Protection::Plain)
        }
        (None, None, SnapshotLocation::S3(_)) => bail!(
            "anyone who can read the bucket would get the cluster's keys: encrypt them with --passphrase-file, \
             omit them with --keys none, or pass --keys plain"
        ),
    }
}

impl ProtectionFlags {
    pub(super) fn protection(&self, place: &SnapshotLocation) -> Result<Protection> {
        protection(self.passphrase_file.as_deref(), self.keys, place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_store_snapshot::s3::profiles::keys as credentials;

    impl LocationFlags {
        fn credentials(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Credentials> {
            let variable = |name: &str| variable(name).as_deref().and_then(crate::credentials::non_empty);
            match self.identity(&variable, "us-east-1")? {
                Identity::Keys(keys) | Identity::File { copy: keys, .. } => Ok(keys),
                Identity::Role(role) => bail!("{role:?}"),
            }
        }
    }

    #[test]
    fn s3_credentials_come_from_a_file_the_environment_or_flags() {
        let text = "[other]\naws_access_key_id = no\n\n[default]\n# mine\naws_access_key_id = AK\n\
                    aws_secret_access_key=s=k\n[last]\naws_secret_access_key = no\n";
        let found = credentials(text, "default").expect("both are there");
        assert_eq!((found.access_key.as_str(), found.secret_key.reveal()), ("AK", "s=k"));
        credentials("[other]\naws_access_key_id = no\n", "default").expect_err("none");
        assert_eq!(
            credentials("aws_access_key_id=A\naws_secret_access_key=S", "default").expect("fine").access_key,
            "A"
        );
        let flags = LocationFlags { s3: true, s3_bucket: Some("bucket".into()), ..LocationFlags::default() };
        flags.credentials(|_| None).expect_err("nothing is set");
        let found = flags.credentials(|name| Some(name.to_owned())).expect("all are set");
        assert_eq!(found.access_key, "AWS_ACCESS_KEY_ID");
        assert_eq!(found.session_token.expect("too").reveal(), "AWS_SESSION_TOKEN");
        let key_flags =
            LocationFlags { s3_access_key: Some("A".into()), s3_secret_key: Some("S".into()), ..flags };
        assert_eq!(key_flags.credentials(|_| None).expect("the flags have keys").access_key, "A");
    }

    #[test]
    fn credentials_are_read_as_by_the_aws_sdk() {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(home.path().join(".aws")).expect("created");
        let text = "[default]\naws_access_key_id = no\n[profile b] # backups\r\nAWS_ACCESS_KEY_ID: 'A' # mine\r\n\
                    # aws_access_key_id = no\naws_secret_access_key = \"s#:k\"\n";
        std::fs::write(home.path().join(".aws/credentials"), text).expect("written");
        let variable = |name: &str| match name {
            "HOME" => Some(home.path().display().to_string()),
            "AWS_PROFILE" => Some("b".to_owned()),
            _ => Some(String::new()),
        };
        let found = LocationFlags::default().credentials(variable).expect("the profile");
        assert_eq!((found.access_key.as_str(), found.secret_key.reveal()), ("A", "s#:k"));
        let variable = |name: &str| Some(if name.ends_with("_TOKEN") { "" } else { "a" }.to_owned());
        assert!(
            LocationFlags::default().credentials(variable).expect("the variables").session_token.is_none()
        );
    }

    #[test]
    fn saving_to_a_bucket_requires_an_explicit_key_protection() {
        let directory = SnapshotLocation::Directory("/d".into());
        assert_eq!(protection(None, None, &directory).expect("fine"), Protection::Plain);
        let keys =
            Credentials { access_key: "A".into(), secret_key: "S".to_owned().into(), session_token: None };
        let bucket =
            Bucket { bucket: "bucket".into(), ..Bucket::default() }.place(keys.into()).expect("a place");
        assert_eq!(bucket.to_string(), "s3://bucket/");
        let error = protection(None, None, &bucket).expect_err("not said").to_string();
        assert!(error.contains("--passphrase-file"), "{error}");
        assert_eq!(protection(None, Some(KeysFlag::Plain), &bucket).expect("said"), Protection::Plain);
        assert_eq!(protection(None, Some(KeysFlag::None), &bucket).expect("said"), Protection::None);
    }
}
