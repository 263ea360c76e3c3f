//! SELinux labels that isolate pods from each other and from the host.
//!
//! As in other runtimes, container processes and their files get the contexts that the host's policy defines for
//! containers, with two MCS categories unique to the pod. `seLinuxOptions` overrides individual parts of these
//! contexts.
//!
//! Containers are labeled only if the policy allows the transition, which requires isopod to run in a container runtime
//! context. Otherwise they inherit isopod's context.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};

use isopod_cri::v1::SeLinuxOption;
use isopod_dir_tree::Walk;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, openat2};
use nix::libc;
use nix::sys::stat::{Mode, fstat};
use serde_json::{Value, json};

use crate::Error;
use crate::attributes;
use isopod_shim::error::Context;

const ATTRIBUTE: &str = "security.selinux";
/// The number of MCS categories in the usual policies.
const CATEGORIES: u32 = 1024;
/// The number of pairs of distinct categories.
const PAIRS: u32 = CATEGORIES * (CATEGORIES - 1) / 2;

/// System directories, which are never relabelled even as a volume: the host would not boot with a pod's label on them.
const OF_SYSTEM: &[&str] = &[
    "/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/media", "/opt", "/proc", "/root",
    "/run", "/sbin", "/srv", "/sys", "/tmp", "/usr", "/var", "/var/lib", "/var/log",
];

/// The policy's container contexts: `user:role:type`, plus `:level` if it has levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    process: String,
    files: String,
    layers: String,
}

/// The SELinux labels of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Labels {
    /// The process label; `None` if unconfined.
    pub(crate) process: Option<String>,
    pub(crate) files: String,
    /// The label of image layers, which many containers read.
    pub(crate) layers: String,
}

/// The host's SELinux support for containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Off,
    Labels(Policy),
    /// The policy has no container contexts, or does not let this process start containers.
    Refuses(&'static str),
}

impl State {
    pub(crate) fn of_machine() -> Self {
        Self::read(Path::new("/"))
    }

    fn read(root: &Path) -> Self {
        let kernel = root.join("sys/fs/selinux");
        let Ok(enforces) = std::fs::read_to_string(kernel.join("enforce")) else { return Self::Off };
        let Some(policy) = Policy::read(&root.join("etc/selinux")) else {
            return Self::Refuses("the policy has no contexts for containers");
        };
        if enforces.trim() == "0" || policy.is_allowed(root, &kernel).unwrap_or(false) {
            return Self::Labels(policy);
        }
        Self::Refuses("the policy does not allow isopod to start labeled containers")
    }
}

impl Policy {
    fn read(etc: &Path) -> Option<Self> {
        let kind = value(&std::fs::read_to_string(etc.join("config")).ok()?, "SELINUXTYPE")?;
        let contexts = std::fs::read_to_string(etc.join(kind).join("contexts/lxc_contexts")).ok()?;
        let files = value(&contexts, "file")?;
        let layers = value(&contexts, "ro_file").unwrap_or_else(|| files.clone());
        Some(Self { process: value(&contexts, "process")?, files, layers })
    }

    /// Asks the kernel whether this process may start a container process, and whether that may write to its log.
    fn is_allowed(&self, root: &Path, kernel: &Path) -> Option<bool> {
        let own = std::fs::read_to_string(root.join("proc/self/attr/current")).ok()?;
        let own = own.trim_end_matches(['\0', '\n']);
        let container = &*self.process;
        let accesses = [(own, container, "process", "transition"), (container, own, "fifo_file", "write")];
        for (subject, object, class, permission) in accesses {
            let number = |path: PathBuf| std::fs::read_to_string(path).ok()?.trim().parse::<u32>().ok();
            let class = kernel.join("class").join(class);
            let bit = number(class.join("perms").join(permission))?.checked_sub(1)?;
            let mut access = File::options().read(true).write(true).open(kernel.join("access")).ok()?;
            access
                .write_all(format!("{subject} {object} {}", number(class.join("index"))?).as_bytes())
                .ok()?;
            let mut answer = [0; 256];
            let length = access.read(&mut answer).ok()?;
            // The first field is the allowed access, and the last whether the subject's domain is permissive.
            let numbers = std::str::from_utf8(&answer[..length]).ok()?.split_whitespace();
            let numbers: Vec<u32> = numbers.filter_map(|n| u32::from_str_radix(n, 16).ok()).collect();
            let [allowed, .., flags] = numbers[..] else { return None };
            if allowed & 1u32.checked_shl(bit)? == 0 && flags & 1 == 0 {
                return Some(false);
            }
        }
        Some(true)
    }

    /// The labels for a container with these options, in a pod with this level.
    pub(crate) fn labels(
        &self,
        options: Option<&SeLinuxOption>,
        level: &str,
        privileged: bool,
    ) -> Result<Labels, Error> {
        let none = SeLinuxOption::default();
        let options = options.unwrap_or(&none);
        for (name, part, more) in [
            ("user", &options.user, ""),
            ("role", &options.role, ""),
            ("type", &options.r#type, ""),
            ("level", &options.level, ":,"),
        ] {
            // Labels become mount options, so a quote could inject further options.
            if !part.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c) || more.contains(c)) {
                return Err(Error::Invalid(format!("the format of '{name}' {part:?} is not correct")));
            }
        }
        Ok(Labels {
            process: (!privileged).then(|| {
                context(&self.process, [&options.user, &options.role, &options.r#type, &options.level], level)
            }),
            // The role and type apply only to processes.
            files: context(&self.files, [&options.user, "", "", &options.level], level),
            layers: self.layers.clone(),
        })
    }
}

impl Labels {
    /// Adds the labels to an OCI spec, for the built-in runtime (`by_us`) or an external one.
    pub(crate) fn apply(&self, spec: &mut Value, by_us: bool) {
        if let Some(label) = &self.process {
            spec["process"]["selinuxLabel"] = json!(label);
        }
        if !by_us {
            spec["linux"]["mountLabel"] = json!(self.files);
            return;
        }
        // The built-in runtime has no `mountLabel`: the filesystems that take a label get it as an option.
        for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
            if let (Some("tmpfs" | "devpts"), Some(options)) =
                (mount["type"].clone().as_str(), mount["options"].as_array_mut())
            {
                options.push(json!(format!("context={}", self.files)));
            }
        }
    }
}

/// The policy's context with the requested parts replaced, in a pod with this level.
fn context(of_policy: &str, overrides: [&str; 4], of_pod: &str) -> String {
    let parts = of_policy.splitn(4, ':').zip(overrides).enumerate().map(|(i, (own, part))| match part {
        "" if i == 3 && !of_pod.is_empty() => of_pod,
        "" => own,
        part => part,
    });
    parts.collect::<Vec<_>>().join(":")
}

/// The value of `NAME = "VALUE"`, with quotes or without.
fn value(text: &str, name: &str) -> Option<String> {
    let (_, found) =
        text.lines().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == name)?;
    Some(found.trim().trim_matches('"').to_owned())
}

/// Maps a number to a level with a pair of categories, wrapping around after the last pair.
pub(crate) fn level(number: u32) -> String {
    let (mut low, mut high) = (number % PAIRS, 1);
    while low >= high {
        low -= high;
        high += 1;
    }
    format!("s0:c{low},c{high}")
}

/// The `mount(2)` option that gives all files of a filesystem the container's label.
pub(crate) fn mount_option(labels: Option<&Labels>) -> String {
    labels.map(|labels| format!(",context=\"{}\"", labels.files)).unwrap_or_default()
}

/// Relabels a volume recursively. The root comes last, so its label shows that the work is complete. Symlinks are not
/// followed, and filesystems without label support are skipped.
pub(crate) fn relabel(root: &Path, label: &str) -> Result<(), Error> {
    let what = || format!("label {}", root.display());
    if attributes::get(root, ATTRIBUTE).what(what)?.is_some_and(|own| is_label(&own, label)) {
        return Ok(());
    }
    if is_of_system(root) {
        return Err(Error::Invalid(format!("SELinux relabeling of {} is not allowed", root.display())));
    }
    let root = open(root, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).what(what)?;
    if fstat(&root).what(what)?.st_mode & libc::S_IFMT == libc::S_IFDIR {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let mut walk = Walk::new(openat(&root, ".", flags, Mode::empty()).what(what)?).what(what)?;
        while let Some(name) = walk.next() {
            let name = name.what(what)?;
            let how = OpenHow::new()
                .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
                .resolve(ResolveFlag::RESOLVE_NO_XDEV);
            // Deleted in the meantime, or another mount.
            let Ok(found) = openat2(walk.directory().what(what)?, name.as_c_str(), how) else { continue };
            if !set(found.as_fd(), label).what(what)? {
                return Ok(());
            }
            if fstat(&found).what(what)?.st_mode & libc::S_IFMT == libc::S_IFDIR {
                let _ = walk.enter(&name);
            }
        }
    }
    set(root.as_fd(), label).what(what).map(drop)
}

fn is_of_system(path: &Path) -> bool {
    OF_SYSTEM.iter().any(|of_system| path == Path::new(of_system))
}

fn is_label(value: &[u8], label: &str) -> bool {
    value.strip_suffix(&[0]).unwrap_or(value) == label.as_bytes()
}

/// Labels an open file. Returns whether its filesystem supports labels.
fn set(file: BorrowedFd<'_>, label: &str) -> std::io::Result<bool> {
    // The magic link resolves to the open file, even if that is a symlink.
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    match attributes::set_at(&path, ATTRIBUTE, label.as_bytes()) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOTSUP | libc::EROFS)) => Ok(false),
        other => other.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> Policy {
        Policy {
            process: "system_u:system_r:container_t:s0".into(),
            files: "system_u:object_r:container_file_t:s0".into(),
            layers: "system_u:object_r:container_ro_file_t:s0".into(),
        }
    }

    #[test]
    fn pod_selinux_options_override_the_policy_defaults() {
        let labels = |options: Option<&SeLinuxOption>, privileged| {
            let labels = policy().labels(options, "s0:c1,c2", privileged).unwrap();
            (labels.process.unwrap_or_default(), labels.files)
        };
        let (process, files) = labels(None, false);
        assert_eq!(process, "system_u:system_r:container_t:s0:c1,c2");
        assert_eq!(files, "system_u:object_r:container_file_t:s0:c1,c2");
        let options = SeLinuxOption {
            user: "u".into(),
            role: "r".into(),
            r#type: "spc_t".into(),
            level: "s0:c7".into(),
        };
        let own = ("u:r:spc_t:s0:c7".to_owned(), "u:object_r:container_file_t:s0:c7".to_owned());
        assert_eq!(labels(Some(&options), false), own);
        assert_eq!(labels(Some(&options), true), (String::new(), own.1));
        assert_eq!(context("u:r:t", [""; 4], "s0:c1,c2"), "u:r:t", "a policy without levels");

        let other = SeLinuxOption { level: "s0\",lowerdir=\"/".into(), ..options };
        let refused = policy().labels(Some(&other), "", false).unwrap_err().to_string();
        assert!(refused.starts_with("the format of 'level'"), "{refused}");
    }

    #[test]
    fn labels_are_written_to_the_spec_for_builtin_and_external_runtimes() {
        let labels = Labels { process: Some("p".into()), files: "f:s0:c1,c2".into(), ..Labels::default() };
        let apply = |labels: &Labels, by_us| {
            let mount = |kind: &str| json!({"type": kind, "options": ["ro"]});
            let mounts = ["proc", "tmpfs", "bind"].map(mount);
            let mut spec = json!({"process": {}, "linux": {}, "mounts": mounts});
            labels.apply(&mut spec, by_us);
            spec
        };
        let ours = apply(&labels, true);
        assert_eq!(ours["process"], json!({"selinuxLabel": "p"}));
        let options: Vec<&Value> = ours["mounts"].as_array().unwrap().iter().map(|m| &m["options"]).collect();
        assert_eq!(options, [&json!(["ro"]), &json!(["ro", "context=f:s0:c1,c2"]), &json!(["ro"])]);
        assert_eq!(ours["linux"], json!({}));
        let other = apply(&Labels { process: None, ..labels }, false);
        assert_eq!((&other["process"], &other["linux"]), (&json!({}), &json!({"mountLabel": "f:s0:c1,c2"})));
        assert_eq!(other["mounts"][1]["options"], json!(["ro"]));
    }

    #[test]
    fn mcs_levels_are_distinct_category_pairs() {
        let all: std::collections::BTreeSet<String> = (0..PAIRS).map(level).collect();
        assert_eq!(all.len(), PAIRS as usize);
        assert_eq!(
            (level(0), level(1), level(PAIRS - 1)),
            ("s0:c0,c1".to_owned(), "s0:c0,c2".to_owned(), "s0:c1022,c1023".to_owned())
        );
        assert_eq!(level(PAIRS), level(0));
    }

    #[test]
    fn labeling_is_enabled_only_if_the_host_policy_allows_it() {
        let tmp = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = tmp.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        assert_eq!(State::read(tmp.path()), State::Off);
        write("sys/fs/selinux/enforce", "0");
        assert!(matches!(State::read(tmp.path()), State::Refuses(_)));
        write("etc/selinux/config", "# SELINUXTYPE= can be\nSELINUX=enforcing\nSELINUXTYPE=targeted\n");
        let contexts = [
            "process = \"system_u:system_r:container_t:s0\"",
            "file = \"system_u:object_r:container_file_t:s0\"",
            "ro_file=\"system_u:object_r:container_ro_file_t:s0\"",
        ];
        write("etc/selinux/targeted/contexts/lxc_contexts", &contexts.join("\n"));
        assert_eq!(State::read(tmp.path()), State::Labels(policy()));
        write("sys/fs/selinux/enforce", "1");
        assert!(matches!(State::read(tmp.path()), State::Refuses(_)), "nobody answers");
    }

    /// Without an LSM, any kernel lets root set the attribute.
    #[test]
    fn relabel_covers_the_whole_volume_and_follows_no_symlink() {
        let tmp = tempfile::tempdir().unwrap();
        let (volume, outside) = (tmp.path().join("volume"), tmp.path().join("outside"));
        std::fs::create_dir_all(volume.join("a/b")).unwrap();
        std::fs::write(volume.join("a/b/f"), "").unwrap();
        std::fs::write(&outside, "").unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        let label = "system_u:object_r:container_file_t:s0:c1,c2";
        relabel(&volume, label).unwrap();
        let of = |path: &Path| attributes::get(path, ATTRIBUTE).unwrap().map(|own| is_label(&own, label));
        for path in ["", "a", "a/b", "a/b/f", "link"] {
            assert_eq!(of(&volume.join(path)), Some(true), "{path}");
        }
        assert_ne!(of(&outside), Some(true));
        assert!(is_of_system(Path::new("/usr/")) && !is_of_system(Path::new("/data")));
    }
}
