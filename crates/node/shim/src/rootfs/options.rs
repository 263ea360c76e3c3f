//! The options of a mount in an OCI spec ("Linux mount options" in the runtime specification).

use nix::libc;
use nix::mount::MsFlags;

use crate::trees::Depth;

/// Parsed options.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options<'a> {
    /// Whether a bind mount is recursive; `None` for a new filesystem.
    pub(super) bind: Option<Depth>,
    pub(super) propagation: Option<MsFlags>,
    /// `MOUNT_ATTR_*` of the top mount.
    pub(super) attributes: u64,
    pub(super) recursive_readonly: bool,
    /// Options for the filesystem, which refuses those it does not know.
    pub(super) data: Vec<&'a str>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(options: &'a [String]) -> Self {
        let mut parsed = Self::default();
        for option in options {
            match option.as_str() {
                "bind" => parsed.bind = Some(Depth::Top),
                "rbind" => parsed.bind = Some(Depth::Recursive),
                "ro" => parsed.attributes |= libc::MOUNT_ATTR_RDONLY,
                "rw" => parsed.attributes &= !libc::MOUNT_ATTR_RDONLY,
                "rro" => parsed.recursive_readonly = true,
                "nosuid" => parsed.attributes |= libc::MOUNT_ATTR_NOSUID,
                "nodev" => parsed.attributes |= libc::MOUNT_ATTR_NODEV,
                "noexec" => parsed.attributes |= libc::MOUNT_ATTR_NOEXEC,
                "relatime" => parsed.attributes &= !libc::MOUNT_ATTR__ATIME,
                "strictatime" => parsed.attributes |= libc::MOUNT_ATTR_STRICTATIME,
                other => match propagation(other) {
                    Some(flags) => parsed.propagation = Some(flags),
                    None => parsed.data.push(other),
                },
            }
        }
        parsed
    }
}

/// The flags of `mount(2)` for a propagation type.
pub(super) fn propagation(name: &str) -> Option<MsFlags> {
    let (name, recursive) = match name.strip_prefix('r') {
        Some(name) => (name, MsFlags::MS_REC),
        None => (name, MsFlags::empty()),
    };
    match name {
        "private" => Some(MsFlags::MS_PRIVATE | recursive),
        "slave" => Some(MsFlags::MS_SLAVE | recursive),
        "shared" => Some(MsFlags::MS_SHARED | recursive),
        _ => None,
    }
}
