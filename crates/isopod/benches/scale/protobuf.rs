//! The few fields of Kubernetes' protobuf messages that a simulated kubelet needs. Decoding skips all others.

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message;

/// The prefix of an object in its envelope.
pub(crate) const MAGIC: &[u8] = b"k8s\0";

/// Takes an object's message out of its envelope.
pub(crate) fn unwrap_envelope(encoded: &Bytes) -> Result<Bytes> {
    let envelope = encoded.strip_prefix(MAGIC).context("the object is not in protobuf")?;
    Ok(Envelope::decode(encoded.slice_ref(envelope))?.raw)
}

#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    type_meta: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
pub(crate) struct WatchEvent {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) kind: Bytes,
    #[prost(message, required, tag = "2")]
    pub(crate) object: RawExtension,
}

#[derive(Message)]
pub(crate) struct RawExtension {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) raw: Bytes,
}

/// An object of any kind.
#[derive(Message)]
pub(crate) struct Versioned {
    #[prost(message, required, tag = "1")]
    pub(crate) metadata: VersionMeta,
}

#[derive(Message)]
pub(crate) struct VersionMeta {
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) resource_version: Bytes,
}

#[derive(Message)]
pub(crate) struct ObjectMeta {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "3")]
    pub(crate) namespace: String,
    #[prost(string, tag = "5")]
    pub(crate) uid: String,
    #[prost(message, optional, tag = "9")]
    pub(crate) deletion_timestamp: Option<Time>,
}

#[derive(Message)]
pub(crate) struct Time {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(crate) nanos: i32,
}

/// Any message whose first field is a name.
#[derive(Message)]
pub(crate) struct Named {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

/// Any message whose first field is a `LocalObjectReference`.
#[derive(Message)]
pub(crate) struct Reference {
    #[prost(message, required, tag = "1")]
    pub(crate) object: Named,
}

#[derive(Message)]
pub(crate) struct Pod {
    #[prost(message, required, tag = "1")]
    pub(crate) metadata: ObjectMeta,
    #[prost(message, required, tag = "2")]
    pub(crate) spec: PodSpec,
    #[prost(message, required, tag = "3")]
    pub(crate) status: PodStatus,
}

#[derive(Message)]
pub(crate) struct PodSpec {
    #[prost(message, repeated, tag = "1")]
    pub(crate) volumes: Vec<Volume>,
    #[prost(string, tag = "3")]
    pub(crate) restart_policy: String,
}

#[derive(Message)]
pub(crate) struct PodStatus {
    #[prost(string, tag = "1")]
    pub(crate) phase: String,
}

#[derive(Message)]
pub(crate) struct Volume {
    #[prost(message, required, tag = "2")]
    pub(crate) source: VolumeSource,
}

#[derive(Message)]
pub(crate) struct VolumeSource {
    #[prost(message, optional, tag = "6")]
    pub(crate) secret: Option<Named>,
    #[prost(message, optional, tag = "19")]
    pub(crate) config_map: Option<Reference>,
    #[prost(message, optional, tag = "26")]
    pub(crate) projected: Option<Projected>,
}

#[derive(Message)]
pub(crate) struct Projected {
    #[prost(message, repeated, tag = "1")]
    pub(crate) sources: Vec<Projection>,
}

#[derive(Message)]
pub(crate) struct Projection {
    #[prost(message, optional, tag = "3")]
    pub(crate) config_map: Option<Reference>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) service_account_token: Option<Bytes>,
}

#[derive(Message)]
pub(crate) struct Node {
    #[prost(message, required, tag = "1")]
    pub(crate) metadata: ObjectMeta,
    #[prost(message, required, tag = "2")]
    pub(crate) spec: NodeSpec,
    #[prost(message, required, tag = "3")]
    pub(crate) status: NodeStatus,
}

#[derive(Message)]
pub(crate) struct NodeSpec {
    #[prost(message, repeated, tag = "5")]
    pub(crate) taints: Vec<Named>,
}

#[derive(Message)]
pub(crate) struct NodeStatus {
    #[prost(message, repeated, tag = "4")]
    pub(crate) conditions: Vec<Condition>,
}

#[derive(Message)]
pub(crate) struct Condition {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(string, tag = "2")]
    pub(crate) status: String,
}

#[derive(Message)]
pub(crate) struct Lease {
    /// Sent back unchanged, with its resource version and managed fields.
    #[prost(bytes = "vec", tag = "1")]
    metadata: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(crate) spec: LeaseSpec,
}

#[derive(Message)]
pub(crate) struct LeaseSpec {
    #[prost(string, tag = "1")]
    holder_identity: String,
    #[prost(int32, tag = "2")]
    lease_duration_seconds: i32,
    #[prost(message, optional, tag = "4")]
    pub(crate) renew_time: Option<Time>,
}

impl Lease {
    /// The body of a request.
    pub(crate) fn in_envelope(&self) -> Bytes {
        let kind = TypeMeta { api_version: "coordination.k8s.io/v1".into(), kind: "Lease".into() };
        let envelope = Envelope { type_meta: kind.encode_to_vec().into(), raw: self.encode_to_vec().into() };
        [MAGIC, &envelope.encode_to_vec()].concat().into()
    }
}
