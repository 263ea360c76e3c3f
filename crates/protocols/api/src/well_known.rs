//! Other projects' labels, annotations and taints that several components agree on. isopod's own are in
//! [`keys`](crate::keys).

/// KWOK's annotation of a simulated Node, which has no kubelet, pod network or disk. Also the key of its taint.
pub const FAKE_NODE: &str = "kwok.x-k8s.io/node";

/// The label that names who manages an EndpointSlice.
pub const ENDPOINT_SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Its value on the slices of a Service with a selector.
pub const ENDPOINT_SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";
/// The label that names the Service of an EndpointSlice.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
