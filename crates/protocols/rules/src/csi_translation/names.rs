//! Names derived from a CSI driver and a volume handle. They match upstream's, because other components and CSI
//! sidecars look them up.

use sha2::{Digest, Sha256};

/// The prefix of CSI volume names in the node status.
const PLUGIN: &str = "kubernetes.io/csi/";

/// The name of a volume in `status.volumesAttached` and `status.volumesInUse` of nodes.
#[must_use]
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("{PLUGIN}{driver}^{handle}")
}

/// Splits a unique volume name into driver and handle. `None` if it is not a CSI volume.
#[must_use]
pub fn parse_unique_name(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PLUGIN)?.split_once('^')
}

/// The name of the VolumeAttachment that puts a volume on a node.
#[must_use]
pub fn attachment(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", digest(&[handle, driver, node].concat()))
}

/// The volume handle of a CSI ephemeral inline volume.
#[must_use]
pub fn inline_handle(uid: &str, volume: &str) -> String {
    format!("csi-{}", digest(&[uid, volume].concat()))
}

/// SHA-256 in hexadecimal digits, for names that may be part of a path.
#[must_use]
pub fn digest(text: &str) -> String {
    format!("{:x}", Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachment_and_volume_names_match_upstream() {
        // sha256 of "abc"
        let hash = "csi-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(attachment("b", "a", "c"), hash);
        assert_eq!(inline_handle("ab", "c"), hash);
        let name = unique_name("d.io", "h^1");
        assert_eq!(name, "kubernetes.io/csi/d.io^h^1");
        assert_eq!(parse_unique_name(&name), Some(("d.io", "h^1")));
        assert_eq!(parse_unique_name("kubernetes.io/nfs/x^y"), None);
    }
}
