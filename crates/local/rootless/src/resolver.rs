//! The `/etc/resolv.conf` of a rootless node, from which the host's loopback nameservers are out of reach.

use crate::{ROOTLESS_RUN_DIR, mounts, pasta};
use anyhow::{Context, Result};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const FILE: &str = "/etc/resolv.conf";
/// Symlinks to follow from it.
const LINKS_MAX: usize = 8;

/// The file's text, before the namespaces are entered.
pub(super) fn read_host() -> String {
    fs::read_to_string(FILE).unwrap_or_default()
}

/// In the namespaces: replaces the file, unless the host's works there and so can be followed as it changes.
pub(super) fn install(host: &str) -> Result<()> {
    let (own, text) = (Path::new(ROOTLESS_RUN_DIR).join("resolv.conf"), for_node(host));
    // In place, since it may be mounted.
    fs::write(&own, &text).with_context(|| format!("failed to write {}", own.display()))?;
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    if read_host() == text || identity(Path::new(FILE)) == identity(&own) {
        return Ok(());
    }
    let mut target = PathBuf::from(FILE);
    for _ in 0..LINKS_MAX {
        let Ok(next) = fs::read_link(&target) else { break };
        target = target.with_file_name(next);
    }
    if target.exists() {
        return mounts::bind(&own, &target);
    }
    // The symlink leads into the host's /run, as with systemd-resolved.
    fs::create_dir_all(target.parent().unwrap_or(&target))
        .and_then(|()| std::os::unix::fs::symlink(&own, &target))
        .with_context(|| format!("failed to create {}", target.display()))
}

/// Leaves out the nameservers on loopback and on IPv6. pasta can stand in for the first IPv4 one only.
fn for_node(host: &str) -> String {
    let (mut text, mut is_first) = (String::new(), true);
    for line in host.split_inclusive('\n') {
        let mut words = line.split_whitespace();
        if words.next() != Some("nameserver") {
            text += line;
        } else if let Some(address) = words.next().and_then(|word| word.parse::<Ipv4Addr>().ok()) {
            if !address.is_loopback() && !address.is_unspecified() {
                text += line;
            } else if is_first {
                text += &format!("nameserver {}\n", pasta::NAMESERVER);
            }
            is_first = false;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_nameservers_are_replaced_or_left_out() {
        for (host, want) in [
            ("nameserver 127.0.0.53\noptions edns0\n", "nameserver 10.41.0.3\noptions edns0\n"),
            ("nameserver ::1\nnameserver 127.0.0.1\nnameserver 127.0.1.1", "nameserver 10.41.0.3\n"),
            ("nameserver 192.0.2.1\nnameserver 127.0.0.1\n", "nameserver 192.0.2.1\n"),
            ("# a\nsearch lan\nnameserver 192.0.2.1", "# a\nsearch lan\nnameserver 192.0.2.1"),
            ("", ""),
        ] {
            assert_eq!(for_node(host), want);
        }
    }
}
