//! The hash that the kubelet stores on a container to detect changes.
//!
//! It covers only name and image: the fields that an update may change and that require a new container. It equals
//! upstream's since v1.31, so that either kubelet keeps the other's containers. FNV-1a is enough, because a collision
//! can only affect the pod's own author.

use std::fmt::Write as _;

use isopod_api::fnv::{fnv32a, fnv64a};
use isopod_api::view::core::Container;

/// A hash of the fields whose change restarts a running container: 32-bit FNV-1a over Go's dump of the bytes of a JSON
/// object.
#[must_use]
pub fn container(c: &Container) -> u64 {
    let json = isopod_api::json!({"image": c.image(), "name": c.name()});
    let mut dump = String::from("([]uint8)");
    for (at, byte) in json.to_string().bytes().enumerate() {
        dump.push(if at == 0 { '[' } else { ' ' });
        let _ = write!(dump, "{byte}");
    }
    dump.push(']');
    fnv32a(dump.as_bytes()).into()
}

/// Whether a container whose hash is `recorded` was made from another spec. Zero means that none was recorded.
#[must_use]
pub fn is_outdated(recorded: u64, c: &Container) -> bool {
    recorded != 0 && recorded != container(c) && recorded != legacy(c)
}

/// The hash that earlier releases of isopod recorded.
fn legacy(c: &Container) -> u64 {
    fnv64a(format!("{}\0{}", c.name(), c.image()).as_bytes()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;

    #[test]
    fn a_container_of_upstream_or_an_earlier_release_is_kept_until_its_image_changes() {
        let spec = |image: &str| {
            Container::default().with(Container::NAME, "test_container").with(Container::IMAGE, image)
        };
        let (old, new) = (spec("foo/image:v1"), spec("foo/image:v2"));
        assert_eq!(container(&old), 0x8e45_cbd0);
        for recorded in [container(&old), fnv64a(b"test_container\0foo/image:v1")] {
            assert!(!is_outdated(recorded, &old) && is_outdated(recorded, &new));
        }
        assert!(!is_outdated(0, &new));
    }
}
