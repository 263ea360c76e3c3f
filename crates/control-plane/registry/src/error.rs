//! The errors of the distribution API.

use std::io;

use http::StatusCode;

/// Why a request failed. The message goes to the client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the repository has no such blob")]
    BlobUnknown,
    #[error("the upload does not exist, or has expired")]
    UploadUnknown,
    #[error("{0}")]
    UploadInvalid(&'static str),
    #[error("the range does not continue the upload, or is outside the blob")]
    Range,
    #[error("{0}")]
    DigestInvalid(&'static str),
    #[error("the repository lacks {0}, which the manifest refers to")]
    ManifestBlobUnknown(String),
    #[error("invalid manifest: {0}")]
    ManifestInvalid(String),
    #[error("the repository has no such manifest")]
    ManifestUnknown,
    #[error("the manifest is damaged on the registry's disk: push the image again")]
    ManifestDamaged,
    #[error("invalid repository name")]
    NameInvalid,
    #[error("the repository does not exist")]
    NameUnknown,
    #[error("the content has more than {0} bytes")]
    TooLarge(u64),
    #[error("log in with a Kubernetes token as the password")]
    Unauthorized,
    #[error("{0}")]
    Denied(String),
    #[error("the method is not supported here")]
    Method,
    #[error("the path is not part of the distribution API")]
    Path,
    #[error("{0}: delete images, or run `isopod registry prune` on the server")]
    NoRoom(&'static str),
    #[error("too many uploads of this namespace are in progress")]
    TooManyUploads,
    #[error("the API server cannot check the credentials")]
    Unavailable,
    #[error("failed to record the tag's new build in the cluster: {0}")]
    Unrecorded(Box<dyn std::error::Error + Send + Sync>),
    #[error("failed to access the registry's storage: {0}")]
    Storage(#[from] io::Error),
}

impl Error {
    /// The status, and the specification's error code.
    pub(crate) fn code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BlobUnknown => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Self::UploadUnknown => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Self::UploadInvalid(_) => (StatusCode::BAD_REQUEST, "BLOB_UPLOAD_INVALID"),
            Self::Range => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
            Self::DigestInvalid(_) => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            Self::ManifestBlobUnknown(_) => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Self::ManifestInvalid(_) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Self::ManifestUnknown | Self::ManifestDamaged => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Self::NameInvalid => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Self::NameUnknown => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Self::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID"),
            Self::Unauthorized => (StatusCode::UNAUTHORIZED, "UNAUTHORIZED"),
            // Clients would repeat a push after a server error.
            Self::Denied(_) | Self::NoRoom(_) => (StatusCode::FORBIDDEN, "DENIED"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Self::Path => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Self::TooManyUploads => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Self::Unavailable | Self::Unrecorded(_) => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            Self::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        }
    }
}
