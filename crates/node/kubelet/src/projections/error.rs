//! Why a `clusterTrustBundle` or `podCertificate` source has no content. Messages are shown in `FailedMount` events.

use isopod_api::release::Release;

/// Why a source has no content, worded as upstream where it has the same error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("this source needs {kind}s of certificates.k8s.io/v1, which Kubernetes {release} does not have")]
    NotServed { kind: &'static str, release: Release },
    #[error("this source needs the feature gate {0}")]
    GateIsOff(&'static str),
    #[error("ClusterTrustBundle projection requires either name or signerName to be set")]
    NoBundleNamed,
    #[error("failed to list ClusterTrustBundles: {0}")]
    ListBundles(String),
    #[error("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {0:?} not found")]
    BundleNotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoBundleMatches,
    #[error("unknown key type {0:?}")]
    UnknownKeyType(String),
    #[error("credential bundle is not issued yet")]
    NotIssued,
    /// With the reason why the last attempt failed.
    #[error("credential bundle is not issued yet: {0}")]
    NotRequested(String),
    #[error("PodCertificateRequest was permanently denied: reason={reason:?} message={message:?}")]
    Denied { reason: String, message: String },
    #[error("PodCertificateRequest was permanently failed: reason={reason:?} message={message:?}")]
    Failed { reason: String, message: String },
}
