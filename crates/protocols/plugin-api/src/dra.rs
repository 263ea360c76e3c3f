//! The node service of DRA drivers, `k8s.io/kubelet/pkg/apis/dra/v1`. Version `v1beta1` has the same messages.
//!
//! Fields are documented in the published `api.proto`.
#![allow(missing_docs, reason = "names are those of api.proto, which documents them")]

use std::collections::HashMap;

/// Versions of the service, the newest first, each with the paths of its two calls.
pub const VERSIONS: [(&str, &str, &str); 2] = [
    (
        "v1.DRAPlugin",
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    ),
    (
        "v1beta1.DRAPlugin",
        "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    ),
];

/// The claims to prepare or unprepare.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ClaimsRequest {
    #[prost(message, repeated, tag = "1")]
    pub claims: Vec<Claim>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct PrepareResponse {
    /// By uid of the claim.
    #[prost(map = "string, message", tag = "1")]
    pub claims: HashMap<String, PrepareResult>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct PrepareResult {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Device {
    #[prost(string, repeated, tag = "1")]
    pub request_names: Vec<String>,
    #[prost(string, tag = "2")]
    pub pool_name: String,
    #[prost(string, tag = "3")]
    pub device_name: String,
    #[prost(string, repeated, tag = "4")]
    pub cdi_device_ids: Vec<String>,
    #[prost(string, optional, tag = "5")]
    pub share_id: Option<String>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct UnprepareResponse {
    /// By uid of the claim.
    #[prost(map = "string, message", tag = "1")]
    pub claims: HashMap<String, UnprepareResult>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct UnprepareResult {
    #[prost(string, tag = "1")]
    pub error: String,
}
