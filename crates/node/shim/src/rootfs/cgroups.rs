//! A mount of type `cgroup` on a cgroup v1 host, as runc makes it: a tmpfs with the container's own cgroup of each
//! hierarchy, and a symlink for each controller that shares a hierarchy.
//!
//! Deliberate difference: if the cgroups are read-only, so is the tmpfs. Otherwise a program could create a "cgroup" and
//! write "limits" there without an error, even with a read-only root filesystem. A container with CAP_SYS_ADMIN keeps it
//! writable, to mount hierarchies of its own.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::libc;
use nix::unistd::symlinkat;
use oci_spec::runtime::{Capability, Mount, Spec};

use super::mounts::{self, options_of};
use super::root::Root;
use super::sources::Sources;
use crate::error::{Context, Error};

/// Mounts the cgroups, which are given by the name of their hierarchy. Returns the tmpfs if it is to become read-only.
pub(super) fn mount_v1(
    root: &mut Root,
    sources: &Sources<'_>,
    spec: &Spec,
    wanted: &Mount,
    groups: &[(&str, PathBuf)],
) -> Result<Option<OwnedFd>, Error> {
    let top = wanted.destination();
    let what = || format!("mount cgroups at {}", top.display());
    let mut options = Vec::from(["nosuid", "noexec", "nodev", "mode=755"].map(str::to_owned));
    let label = spec.linux().as_ref().and_then(|linux| linux.mount_label().as_ref());
    options.extend(label.map(|label| format!("context={label}")));
    mounts::mount(root, sources, &entry("tmpfs", Path::new("tmpfs"), top, options), &[])?;
    let dir = root.open(top).what(what)?;
    let mut options = wanted.options().clone().unwrap_or_default();
    options.push("bind".to_owned());
    // The container may have no cgroup in a hierarchy that sets no limits.
    let existing = || groups.iter().filter(|(_, group)| group.exists()).collect::<Vec<_>>();
    for (name, group) in sources.namespace.on_node(existing).what(what)? {
        mounts::mount(root, sources, &entry("bind", group, &top.join(name), options.clone()), &[])?;
        link_controllers(&dir, name).what(what)?;
    }
    let is_readonly = options_of(wanted).attributes & libc::MOUNT_ATTR_RDONLY != 0;
    Ok((is_readonly && !can_mount(spec)).then_some(dir))
}

fn entry(kind: &str, source: &Path, destination: &Path, options: Vec<String>) -> Mount {
    let mut mount = Mount::default();
    mount.set_typ(Some(kind.to_owned()));
    mount.set_source(Some(source.to_owned()));
    mount.set_destination(destination.to_owned());
    mount.set_options(Some(options));
    mount
}

fn link_controllers(dir: &OwnedFd, hierarchy: &str) -> nix::Result<()> {
    for controller in hierarchy.split(',').filter(|controller| *controller != hierarchy) {
        symlinkat(hierarchy, dir, controller)?;
    }
    Ok(())
}

fn can_mount(spec: &Spec) -> bool {
    let all = spec.process().as_ref().and_then(|process| process.capabilities().as_ref());
    all.and_then(|all| all.bounding().as_ref()).is_some_and(|set| set.contains(&Capability::SysAdmin))
}

#[cfg(test)]
mod tests {
    use super::super::root::open_path;
    use super::*;

    #[test]
    fn controllers_that_share_a_hierarchy_are_symlinks_to_it() {
        let dir = tempfile::tempdir().unwrap();
        for hierarchy in ["cpu,cpuacct", "memory"] {
            link_controllers(&open_path(dir.path()).unwrap(), hierarchy).unwrap();
        }
        let links = ["cpu", "cpuacct", "memory"].map(|name| std::fs::read_link(dir.path().join(name)).ok());
        assert_eq!(links, [Some("cpu,cpuacct".into()), Some("cpu,cpuacct".into()), None]);
    }
}
