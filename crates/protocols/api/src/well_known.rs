//! Keys of labels, annotations and taints that several components agree on.

/// KWOK's annotation of a simulated Node, which has no kubelet, pod network or disk. Also the key of its taint.
pub const FAKE_NODE: &str = "kwok.x-k8s.io/node";
