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

/// Whether a container whose hash is `recorded` was made from another spec, by isopod or by upstream's kubelet.
#[must_use]
pub fn is_outdated(recorded: u64, c: &Container) -> bool {
    recorded != 0 && recorded != container(c) && recorded != u64::from(upstream(c))
}

/// Upstream's hash since v1.31: 32-bit FNV-1a over Go's dump of the bytes of a JSON object.
fn upstream(c: &Container) -> u32 {
    let json = isopod_api::json!({"image": c.image.as_deref().unwrap_or_default(), "name": c.name.as_str()});
    let bytes: Vec<String> = json.to_string().bytes().map(|byte| byte.to_string()).collect();
    let dump = format!("([]uint8)[{}]", bytes.join(" "));
    dump.bytes().fold(0x811c_9dc5, |h: u32, b| (h ^ u32::from(b)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_of_upstreams_kubelet_is_kept_until_its_image_changes() {
        let spec = |image: &str| Container {
            name: "test_container".into(),
            image: Some(image.into()),
            ..Container::default()
        };
        let (old, new) = (spec("foo/image:v1"), spec("foo/image:v2"));
        for recorded in [0x8e45_cbd0, container(&old)] {
            assert!(!is_outdated(recorded, &old) && is_outdated(recorded, &new));
        }
        assert!(!is_outdated(0, &new));
    }
}
