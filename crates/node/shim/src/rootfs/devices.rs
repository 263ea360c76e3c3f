//! Device nodes and the symlinks of `/dev` ("Default Devices" in the OCI runtime specification).

use std::path::Path;

use nix::fcntl::{AtFlags, OFlag, openat};
use nix::libc;
use nix::sys::stat::{Mode, SFlag, fstat, makedev, mknodat};
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchownat, symlinkat, unlinkat};
use oci_spec::runtime::{LinuxDevice, LinuxDeviceType};

use super::root::{Kind, Root, clone_file, open_path};
use crate::error::{Context, Error};
use crate::mount_namespace::MountNamespace;

/// The character devices of every container, with major and minor number.
const DEFAULT: [(&str, u64, u64); 6] = [
    ("/dev/null", 1, 3),
    ("/dev/zero", 1, 5),
    ("/dev/full", 1, 7),
    ("/dev/random", 1, 8),
    ("/dev/urandom", 1, 9),
    ("/dev/tty", 5, 0),
];

const LINKS: [(&str, &str); 5] = [
    ("ptmx", "pts/ptmx"),
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];

struct Node<'a> {
    path: &'a Path,
    kind: SFlag,
    number: libc::dev_t,
    mode: u32,
    uid: u32,
    gid: u32,
}

/// Creates the spec's devices and the default ones. A volume at `/dev` is left as it is.
pub(super) fn create(
    root: &Root,
    namespace: &MountNamespace,
    devices: &[LinuxDevice],
    dev_is_volume: bool,
) -> Result<(), Error> {
    let default = DEFAULT.map(|(path, major, minor)| Node {
        path: Path::new(path),
        kind: SFlag::S_IFCHR,
        number: makedev(major, minor),
        mode: 0o666,
        uid: 0,
        gid: 0,
    });
    let default = default.into_iter().filter(|node| devices.iter().all(|device| device.path() != node.path));
    for node in devices.iter().map(Node::of).chain(default) {
        let is_skipped =
            node.path == Path::new("/dev/ptmx") || dev_is_volume && node.path.starts_with("/dev");
        if !is_skipped {
            node.create(root, namespace).what(|| format!("create the device {}", node.path.display()))?;
        }
    }
    if dev_is_volume {
        return Ok(());
    }
    create_links(root, namespace).what(|| "create the symlinks in /dev".to_owned())
}

fn create_links(root: &Root, namespace: &MountNamespace) -> nix::Result<()> {
    let dev = root.open(Path::new("/dev"))?;
    match unlinkat(&dev, "ptmx", UnlinkatFlags::NoRemoveDir) {
        // EBUSY: a volume is mounted there.
        Ok(()) | Err(nix::Error::ENOENT | nix::Error::EBUSY) => {}
        Err(e) => return Err(e),
    }
    let core = namespace.on_node(|| Path::new("/proc/kcore").exists())?.then_some(("core", "/proc/kcore"));
    for (name, target) in LINKS.into_iter().chain(core) {
        match symlinkat(target, &dev, name) {
            Ok(()) | Err(nix::Error::EEXIST) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

impl<'a> Node<'a> {
    fn of(device: &'a LinuxDevice) -> Self {
        Self {
            path: device.path(),
            kind: match device.typ() {
                LinuxDeviceType::B => SFlag::S_IFBLK,
                LinuxDeviceType::P => SFlag::S_IFIFO,
                LinuxDeviceType::A | LinuxDeviceType::C | LinuxDeviceType::U => SFlag::S_IFCHR,
            },
            number: makedev(device.major().unsigned_abs(), device.minor().unsigned_abs()),
            mode: device.file_mode().unwrap_or(0o666),
            uid: device.uid().unwrap_or(0),
            gid: device.gid().unwrap_or(0),
        }
    }

    fn create(&self, root: &Root, namespace: &MountNamespace) -> nix::Result<()> {
        let (above, name) = self.path.parent().zip(self.path.file_name()).ok_or(nix::Error::EINVAL)?;
        let dir = root.create(above, Kind::Directory)?;
        match mknodat(&dir, name, self.kind, Mode::from_bits_truncate(self.mode), self.number) {
            Ok(()) => {}
            // A volume has it already.
            Err(nix::Error::EEXIST) => return Ok(()),
            // In a user namespace the host's node is bound instead, and keeps its owner.
            Err(nix::Error::EPERM) => {
                let tree = namespace.on_node(|| clone_file(&open_path(self.path)?))??;
                return root.attach(&tree, &root.create(self.path, Kind::File)?);
            }
            Err(e) => return Err(e),
        }
        // In a volume, another container could have replaced it since.
        let node = openat(&dir, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?;
        let found = fstat(&node)?;
        if (found.st_mode & libc::S_IFMT, found.st_rdev) != (self.kind.bits(), self.number) {
            return Err(nix::Error::ESTALE);
        }
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        fchownat(&node, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH)
    }
}
