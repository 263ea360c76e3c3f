//! Errors that make an admission policy or binding unusable for a request; `failurePolicy` decides the outcome.

use isopod_api::status::Status;

use crate::body::BoxError;

/// No served resource has a policy's `paramKind`.
#[derive(Debug, Clone, thiserror::Error)]
#[error("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")]
pub(in crate::admission) struct UnknownParamKind {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) kind: String,
}

/// Why a policy or binding cannot be applied to a request.
#[derive(Debug, thiserror::Error)]
pub(in crate::admission) enum PolicyError {
    /// The match criteria do not compile; holds the message of the cached error.
    #[error("{0}")]
    Criteria(String),
    #[error(transparent)]
    Api(#[from] Status),
    #[error(transparent)]
    ParamKind(UnknownParamKind),
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    ClusterScopedParamKind,
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    ClusterScopedRequest,
    #[error(transparent)]
    ParamSelector(BoxError),
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    ParamsNotFound,
}
