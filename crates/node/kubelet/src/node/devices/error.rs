//! Errors of device plugins and DRA drivers. Messages include their causes, because they are shown in pod events.

use crate::node::placement::Rejection;

/// Why devices could not be allocated, prepared or released.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )]
    Unavailable { resource: String, requested: usize, available: usize },
    #[error("the device plugin of {0} is not connected")]
    PluginNotConnected(String),
    #[error("previously allocated devices are no longer healthy; cannot allocate unhealthy devices {0}")]
    NoLongerHealthy(String),
    #[error("{}", .0.message)]
    Allocate(Rejection),
    #[error("no containers return in allocation response for {resource}")]
    EmptyAllocation { resource: String },
    #[error("device plugin PreStartContainer rpc failed with err: {0}")]
    PreStart(#[source] isopod_plugin_api::Error),
    #[error("failed to decode the checkpointed allocation of {resource}: {source}")]
    DecodeAllocation { resource: String, source: prost::DecodeError },
    #[error("fetch ResourceClaim {name}: {source}")]
    GetClaim { name: String, source: Box<kube::Error> },
    #[error("ResourceClaim {namespace}/{name} was not created for Pod {namespace}/{pod} (Pod is not owner)")]
    ClaimNotOwned { namespace: String, name: String, pod: String },
    #[error("pod {pod} ({pod_uid}) is not allowed to use ResourceClaim {name} ({claim_uid})")]
    ClaimNotReserved { pod: String, pod_uid: String, name: String, claim_uid: String },
    #[error("ResourceClaim {0}: not allocated")]
    ClaimNotAllocated(String),
    #[error(
        "old ResourceClaim with same name {name} and different UID {old_uid} still exists (previous pod force-deleted?!)"
    )]
    ClaimReplaced { name: String, old_uid: String },
    #[error("the container refers to resource claims that the pod does not have")]
    UnknownClaim,
    #[error("the devices of ResourceClaim {0} are not prepared")]
    ClaimNotPrepared(String),
    #[error("prepare dynamic resources: {0}")]
    Prepare(#[source] Box<Self>),
    #[error("unprepare dynamic resources: {0}")]
    Unprepare(#[source] Box<Self>),
    #[error("DRA driver {0} is not registered")]
    DriverNotRegistered(String),
    #[error("{method}: {source}")]
    DriverCall { method: &'static str, source: isopod_plugin_api::Error },
    #[error("{method} skipped ResourceClaim {name}")]
    ClaimSkipped { method: &'static str, name: String },
    /// The driver reported this error for one claim.
    #[error("{method} failed for ResourceClaim {name}: {message}")]
    ClaimFailed { method: &'static str, name: String, message: String },
    /// The pod status does not name the claim generated from a template yet.
    #[error(transparent)]
    ClaimName(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Rpc(#[from] isopod_plugin_api::Error),
    #[error(transparent)]
    EncodeCheckpoint(serde_json::Error),
    #[error(transparent)]
    WriteCheckpoint(isopod_pki::Error),
}
