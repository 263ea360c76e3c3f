//! The kubelet's Pods API, `k8s.io/kubelet/pkg/apis/pods/v1alpha1`. A pod is a `v1.Pod` in protobuf, without envelope.
//!
//! Fields are documented in the published `api.proto`.
#![allow(missing_docs, reason = "names are those of api.proto, which documents them")]

pub const LIST_PODS: &str = "/v1alpha1.Pods/ListPods";
pub const GET_POD: &str = "/v1alpha1.Pods/GetPod";
pub const WATCH_PODS: &str = "/v1alpha1.Pods/WatchPods";

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ListPodsResponse {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub pods: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct GetPodRequest {
    #[prost(string, tag = "1")]
    pub pod_uid: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct GetPodResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub pod: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct WatchPodsEvent {
    #[prost(enumeration = "EventType", tag = "1")]
    pub event_type: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub pod: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ::prost::Enumeration)]
#[repr(i32)]
pub enum EventType {
    Unspecified = 0,
    Added = 1,
    Modified = 2,
    Deleted = 3,
    InitialSyncComplete = 4,
}
