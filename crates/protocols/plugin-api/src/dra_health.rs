//! Device health of DRA drivers, `k8s.io/kubelet/pkg/apis/dra-health/v1alpha1`: an optional service next to
//! [`dra`](crate::dra). Version `v1` has the same messages.
//!
//! Fields are documented in the published `api.proto`.
#![allow(missing_docs, reason = "names are those of api.proto, which documents them")]

pub const WATCH_RESOURCES: &str = "/v1alpha1.DRAResourceHealth/NodeWatchResources";

/// Versions of the service, the newest first, each with the path of its call.
pub const VERSIONS: [(&str, &str); 2] = [
    ("v1.DRAResourceHealth", "/v1.DRAResourceHealth/NodeWatchResources"),
    ("v1alpha1.DRAResourceHealth", WATCH_RESOURCES),
];

#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct WatchRequest {}

/// All devices of the driver.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct WatchResponse {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<DeviceHealth>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct DeviceHealth {
    #[prost(message, optional, tag = "1")]
    pub device: Option<DeviceIdentifier>,
    #[prost(enumeration = "HealthStatus", tag = "2")]
    pub health: i32,
    #[prost(int64, tag = "3")]
    pub last_updated_time: i64,
    #[prost(int64, tag = "4")]
    pub health_check_timeout_seconds: i64,
    #[prost(string, tag = "5")]
    pub message: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct DeviceIdentifier {
    #[prost(string, tag = "1")]
    pub pool_name: String,
    #[prost(string, tag = "2")]
    pub device_name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ::prost::Enumeration)]
#[repr(i32)]
pub enum HealthStatus {
    Unknown = 0,
    Healthy = 1,
    Unhealthy = 2,
}
