//! Performs one mount of an OCI spec. Flags and propagation are set while the mount is detached, so it is never visible
//! without them.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::libc;
use nix::mount::MsFlags;
use nix::sys::statfs::{PROC_SUPER_MAGIC, fstatfs};
use oci_spec::runtime::{LinuxNamespaceType, Mount};

use super::options::Options;
use super::restricted;
use super::root::{Kind, Root, is_dir};
use super::sources::Sources;
use crate::error::{Context, Error};
use crate::trees::{self, Depth};

/// Where the host has cgroup v2.
const CGROUP_V2: &str = "/sys/fs/cgroup";

/// Files in procfs that a volume may cover, as runc allows for LXCFS. Covering others could redirect what the runtime
/// writes there, such as the AppArmor profile.
const COVERABLE_IN_PROC: &[&str] = &[
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "slabinfo",
    "stat",
    "swaps",
    "sys/crypto/fips_enabled",
    "sys/kernel/ns_last_pid",
    "uptime",
];

pub(super) fn is_bind(mount: &Mount) -> bool {
    options_of(mount).bind.is_some()
}

pub(super) fn options_of(mount: &Mount) -> Options<'_> {
    Options::parse(mount.options().as_deref().unwrap_or_default())
}

/// Makes a mount, and its mount point if that is missing. `namespaces` are those that the container does not share with
/// the node.
pub(super) fn mount(
    root: &mut Root,
    sources: &Sources<'_>,
    mount: &Mount,
    namespaces: &[LinuxNamespaceType],
) -> Result<(), Error> {
    let options = options_of(mount);
    let (destination, what) = (mount.destination(), || describe(mount));
    if let (Some(_), Some(unknown)) = (options.bind, options.data.first()) {
        return Err(Error::Invalid(format!("{}: unknown option {unknown:?}", what())));
    }
    let filesystem = mount.typ().as_deref().unwrap_or_default();
    let open = || detached(sources, mount, namespaces);
    let tree = sources.namespace.on_node(open).what(what)??;
    let kind = if is_dir(&tree).what(what)? { Kind::Directory } else { Kind::File };
    let target = root
        .create(destination, kind)
        .what(|| format!("create the mount point {}", destination.display()))?;
    let resolved = root.path_of(&target).what(what)?;
    let is_proc = fstatfs(&tree).what(what)?.filesystem_type() == PROC_SUPER_MAGIC;
    let refusal = match resolved.strip_prefix("/proc").map(Path::to_str) {
        _ if matches!(filesystem, "proc" | "sysfs") && resolved != *destination => {
            Some("is behind a symlink")
        }
        _ if resolved == Path::new("/") => Some("is the root directory"),
        _ if is_dir(&target).what(what)? != (kind == Kind::Directory) => Some(match kind {
            Kind::Directory => "is not a directory",
            Kind::File => "is a directory, and the source is not a directory",
        }),
        Ok(Some("")) => (!is_proc).then_some("is /proc, and the source is not of type proc"),
        Ok(name) if !name.is_some_and(|name| COVERABLE_IN_PROC.contains(&name)) => Some("is inside /proc"),
        Ok(_) | Err(_) => None,
    };
    if let Some(reason) = refusal {
        return Err(Error::Invalid(format!("{}: the mount point {reason}", what())));
    }
    match root.attach(&tree, &target) {
        Err(nix::Error::ELOOP) => root.attach(&sources.namespace.on_node_copy(open).what(what)??, &target),
        attached => attached,
    }
    .what(what)?;
    root.has_shared_volume |= options.propagation.is_some_and(|flags| flags.contains(MsFlags::MS_SHARED));
    Ok(())
}

fn source_of(mount: &Mount) -> &Path {
    mount.source().as_deref().unwrap_or(Path::new("none"))
}

fn describe(mount: &Mount) -> String {
    format!("mount {} at {}", source_of(mount).display(), mount.destination().display())
}

/// The mount, not yet attached. It needs the node's mounts also for a new procfs or sysfs, which the kernel grants in a
/// user namespace only beside a visible one.
fn detached(
    sources: &Sources<'_>,
    mount: &Mount,
    namespaces: &[LinuxNamespaceType],
) -> Result<OwnedFd, Error> {
    let (source, options, what) = (source_of(mount), options_of(mount), || describe(mount));
    let filesystem = mount.typ().as_deref().unwrap_or_default();
    match (options.bind, filesystem) {
        (Some(depth), _) => bind(sources, &sources.open(source, what)?, depth, &options),
        // `cgroups.rs` mounts cgroup v1.
        (None, "cgroup") if namespaces.contains(&LinuxNamespaceType::Cgroup) => {
            create("cgroup2", source, &options)
        }
        (None, "cgroup") => {
            let private = Some(MsFlags::MS_PRIVATE | MsFlags::MS_REC);
            bind(
                sources,
                &sources.open(Path::new(CGROUP_V2), what)?,
                Depth::Recursive,
                &Options { propagation: private, ..options_of(mount) },
            )
        }
        (None, _) => match create(filesystem, source, &options) {
            Err(nix::Error::EPERM) if isopod_host::userns::current().is_some() => {
                let has_pid_namespace = namespaces.contains(&LinuxNamespaceType::Pid);
                let again =
                    |attributes| create(filesystem, source, &Options { attributes, ..options_of(mount) });
                restricted::substitute(filesystem, options.attributes, has_pid_namespace, &again)
            }
            created => created,
        },
    }
    .what(what)
}

fn bind(
    sources: &Sources<'_>,
    source: &OwnedFd,
    depth: Depth,
    options: &Options<'_>,
) -> nix::Result<OwnedFd> {
    let tree = sources.clone_mounts(source, depth)?;
    // A cloned mount is a peer of its source until its propagation is changed.
    trees::set_propagation(&tree, options.propagation.unwrap_or(MsFlags::MS_SLAVE | MsFlags::MS_REC))?;
    trees::set_attributes(&tree, options.attributes, Depth::Top)?;
    if options.recursive_readonly {
        trees::set_attributes(&tree, libc::MOUNT_ATTR_RDONLY, Depth::Recursive)?;
    }
    Ok(tree)
}

fn create(filesystem: &str, source: &Path, options: &Options<'_>) -> nix::Result<OwnedFd> {
    let source = format!("source={}", source.display());
    let data: Vec<&str> = std::iter::once(source.as_str()).chain(options.data.iter().copied()).collect();
    let readonly = if options.recursive_readonly { libc::MOUNT_ATTR_RDONLY } else { 0 };
    let tree = trees::new_filesystem(filesystem, &data, options.attributes | readonly)?;
    options.propagation.map_or(Ok(()), |flags| trees::set_propagation(&tree, flags))?;
    Ok(tree)
}
