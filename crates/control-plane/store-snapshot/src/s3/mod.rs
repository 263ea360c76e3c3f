//! A client for S3-compatible object storage, limited to one folder of one bucket.
//!
//! Every payload is signed, which protects its integrity. Large files use multipart upload.
//!
//! The `object_store` crate (0.14) cannot pass the tests in `odd_servers.rs`: it does not correct the region or the
//! clock after a refusal, and it takes a truncated listing without a continuation token for a complete one. It also
//! does not retry `RequestTimeout` with status 400, or resume a download if the server ignores the range. An
//! `HttpConnector` that compensates would have to sign requests and parse responses, which is most of this module.

mod client;
mod error;
mod identity;
pub mod profiles;
mod request;
mod route;
mod sign;
pub(crate) mod xml;

use crate::error::{Error as Refusal, refused};
use serde::{Deserialize, Serialize};
use std::fmt;

pub use client::Client;
#[cfg(test)]
pub(crate) use client::PART_BYTES;
pub use error::Error;
pub use identity::{Credentials, Identity, Role};

/// The bucket addressing style of URLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lookup {
    /// `https://ENDPOINT/BUCKET/…`, which everything but a few clouds understands
    #[default]
    Path,
    /// `https://BUCKET.ENDPOINT/…`
    Dns,
}

/// A folder of a bucket, and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Location {
    /// `https://HOST[:PORT][/PATH]`.
    pub endpoint: String,
    /// The bucket name.
    pub bucket: String,
    /// The key prefix, without leading or trailing slashes; empty for the bucket's root.
    pub folder: String,
    /// The bucket's region, which is part of the signature.
    pub region: String,
    /// The bucket addressing style.
    #[serde(default)]
    pub lookup: Lookup,
    /// What signs requests.
    pub credentials: Identity,
    /// PEM bundle of CAs that verify the endpoint's certificate. Defaults to the system roots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_ca: Option<isopod_pki::CaBundle>,
}

impl Location {
    /// Validates the location without network access. `insecure` allows plain HTTP.
    ///
    /// # Errors
    /// The error names the invalid flag.
    pub fn checked(mut self, insecure: bool) -> Result<Location, Refusal> {
        if !self.endpoint.contains("://") {
            self.endpoint = format!("https://{}", self.endpoint);
        }
        let Ok(url) = self.endpoint.parse::<http::Uri>() else {
            return refused(format!("--s3-endpoint: {:?} is not a valid URL", self.endpoint));
        };
        match url.scheme_str() {
            Some("https") => {}
            Some("http") if insecure => {}
            Some("http") => {
                return refused(
                    "--s3-endpoint: snapshots would be sent over plain HTTP; pass --s3-insecure to allow that",
                );
            }
            _ => return refused(format!("--s3-endpoint: {:?} is neither https nor http", self.endpoint)),
        }
        if url.query().is_some() || url.host().is_none() {
            return refused(format!("--s3-endpoint: {:?} is not https://HOST[:PORT][/PATH]", self.endpoint));
        }
        self.endpoint = self.endpoint.trim_end_matches('/').to_owned();
        // Ceph names the bucket of a tenant `TENANT:BUCKET`.
        let bucket_is_plain =
            self.bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte));
        if self.bucket.len() < 3 || self.bucket.len() > 255 || !bucket_is_plain || self.bucket.contains("..")
        {
            return refused(format!("--s3-bucket: {:?} is not a valid bucket name", self.bucket));
        }
        self.folder = self.folder.trim_matches('/').to_owned();
        let odd = |part: &str| part.is_empty() || part == "." || part == "..";
        if !self.folder.is_empty() && self.folder.split('/').any(odd) {
            return refused(format!(
                "--s3-folder: {:?} has a path segment that is empty, '.' or '..'",
                self.folder
            ));
        }
        let has_no_key = matches!(&self.credentials, Identity::Keys(keys) if keys.access_key.is_empty());
        if self.region.is_empty() || has_no_key {
            return refused("--s3-region and the access key must not be empty");
        }
        Ok(self)
    }

    /// The key of a file.
    fn key(&self, file: &str) -> String {
        if self.folder.is_empty() { file.to_owned() } else { format!("{}/{file}", self.folder) }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn location(endpoint: &str, bucket: &str, folder: &str) -> Location {
        Location {
            endpoint: endpoint.into(),
            bucket: bucket.into(),
            folder: folder.into(),
            region: "us-east-1".into(),
            lookup: Lookup::Path,
            credentials: Credentials {
                access_key: "AK".into(),
                secret_key: "sk".to_owned().into(),
                session_token: None,
            }
            .into(),
            endpoint_ca: None,
        }
    }

    #[test]
    fn invalid_s3_locations_are_refused_naming_the_flag() {
        let good = location("s3.example:9000", "bucket", "/a/b/").checked(false).expect("fine");
        assert_eq!((good.endpoint.as_str(), good.folder.as_str()), ("https://s3.example:9000", "a/b"));
        assert_eq!((good.key("f"), good.to_string()), ("a/b/f".to_owned(), "s3://bucket/a/b".to_owned()));
        location("http://s3.example", "bucket", "").checked(true).expect("meant");
        for (endpoint, bucket, folder, want) in [
            ("http://s3.example", "bucket", "", "--s3-insecure"),
            ("ftp://s3.example", "bucket", "", "--s3-endpoint"),
            ("https://s3.example/?query", "bucket", "", "--s3-endpoint"),
            ("https://s3 example", "bucket", "", "--s3-endpoint"),
            ("s3.example", "b", "", "--s3-bucket"),
            ("s3.example", "bu/cket", "", "--s3-bucket"),
            ("s3.example", "bucket", "a//b", "--s3-folder"),
            ("s3.example", "bucket", "../b", "--s3-folder"),
        ] {
            let error = location(endpoint, bucket, folder).checked(false).expect_err(want);
            assert!(error.to_string().contains(want), "{error}");
        }
    }
}
