//! Hashes that the kubelet stores on containers and static pods to detect changes.
//!
//! As upstream, a container's hash covers only name and image: the fields that an update may change and that require a
//! new container. FNV-1a is enough, because a collision can only affect the pod's own author.

use k8s_openapi::api::core::v1::Container;

/// FNV-1a over bytes.
#[must_use]
pub fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
}

/// A hash of the fields whose change restarts a running container.
#[must_use]
pub fn container(c: &Container) -> u64 {
    let mut bytes = c.name.clone().into_bytes();
    bytes.push(0);
    bytes.extend_from_slice(c.image.as_deref().unwrap_or_default().as_bytes());
    // Zero is reserved for "not recorded".
    fnv1a(&bytes).max(1)
}
