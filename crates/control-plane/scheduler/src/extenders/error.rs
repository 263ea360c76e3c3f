//! Errors in configuring and calling scheduler extenders.

use std::time::Duration;

use isopod_http_connection::client;

/// Why a call to an extender failed. Unless the extender is ignorable, the message goes into the pod's event.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Url(#[from] client::UrlError),
    #[error(transparent)]
    Transport(#[from] client::Error),
    #[error("{verb} with extender at URL {url}/{verb}: no answer within {timeout:?}")]
    Timeout { url: String, verb: String, timeout: Duration },
    #[error("failed {verb} with extender at URL {url}/{verb}, code {code}")]
    Status { url: String, verb: String, code: u16 },
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
    /// The `Error` field of the extender's response.
    #[error("{0}")]
    Reported(String),
    #[error("extender {url:?} claims a filtered node {node:?} which is not found in the input node list")]
    UnknownFilteredNode { url: String, node: String },
    #[error("node {node:?} not found")]
    UnknownNode { node: String },
    #[error(
        "extender: {url} claims to preempt pod (UID: {uid}) on node: {node}, but the pod is not found on that node"
    )]
    UnknownVictim { url: String, uid: String, node: String },
    #[error("expected at least one victim pod on node {node:?}")]
    NoVictims { node: String },
}

/// Why `extenders` in the configuration is invalid. The first field is the index of the extender.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ValidationError {
    #[error("extenders[{0}].weight: must have a positive weight applied to it")]
    Weight(usize),
    #[error("extenders[{0}].urlPrefix: {1:?} is not a valid URL")]
    Url(usize, String),
    #[error("extenders[{0}].httpTimeout: {1}")]
    Timeout(usize, isopod_api::duration::ParseError),
    #[error("extenders[{0}].managedResources: {1:?} is an invalid extended resource name")]
    ResourceName(usize, String),
    #[error("extenders[{0}].managedResources: duplicate extender managed resource name {1:?}")]
    DuplicateResource(usize, String),
    #[error("extenders: found {count} extenders implementing bind, only one extender can implement bind")]
    MultipleBinders { count: usize },
}

/// The HTTP client of an extender could not be created.
#[derive(Debug, thiserror::Error)]
#[error("extender {url:?}: {source}")]
pub(crate) struct SetupError {
    pub(super) url: String,
    pub(super) source: ClientError,
}

/// Why an extender's URL, TLS settings or timeout cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    #[error(transparent)]
    Url(#[from] http::uri::InvalidUri),
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    #[error("{}: {source}", path.display())]
    Read { path: std::path::PathBuf, source: std::io::Error },
    #[error(transparent)]
    Ca(#[from] isopod_pki::Error),
    #[error(transparent)]
    Credentials(#[from] serde_json::Error),
    #[error(transparent)]
    Timeout(#[from] isopod_api::duration::ParseError),
    #[error("{0}")]
    Tls(Box<dyn std::error::Error + Send + Sync>),
}
