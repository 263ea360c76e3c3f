//! Sandbox and container state that persists across server restarts.
//!
//! Each has a directory under `<root>/sandboxes` or `<root>/containers` with its CRI configuration (`config.pb`) and a
//! record (`record.json`, replaced atomically). Records survive a process crash. They are fsynced only once a container
//! has exited by itself, so that it does not run again after a power failure.
//!
//! A container's environment values, and the command arguments expanded from them, may be secret. They are kept only in
//! a bundle on tmpfs (`<state>/c/<id>`), which is lost on reboot like the container itself; the configuration on disk
//! omits them. For a container from before a reboot, only the on-disk configuration remains.

use std::path::{Path, PathBuf};

use isopod_cri::v1::ContainerConfig;
use isopod_files::atomic::{self, Options};
use isopod_files::checksummed::{json, protobuf};
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::Exit;

/// Format of the records.
const VERSION: u32 = 1;
/// The files that [`load`] reads.
pub(crate) const FILES: [&str; 2] = ["record.json", "config.pb"];
/// The exit code of a container whose exit nobody has seen, as in containerd.
const UNKNOWN_EXIT_CODE: i32 = 255;
/// The kernel writes a file out after 30 seconds, so a record of less than this age is not on the disk yet, as a rule.
const NEW_NANOS: i64 = 20_000_000_000;

/// A sandbox.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SandboxRecord {
    pub(crate) id: String,
    pub(crate) created_at: i64,
    pub(crate) ready: bool,
    pub(crate) runtime_handler: String,
    pub(crate) netns: Option<String>,
    pub(crate) ips: Vec<String>,
    pub(crate) shim_pid: i32,
    pub(crate) pause_pid: Option<i32>,
    /// Whether the pod network was torn down.
    pub(crate) detached: bool,
    /// The pod's unique SELinux level; empty if labelling is off.
    #[serde(default)]
    pub(crate) level: String,
    /// Whether the shim prepares root filesystems itself. One of an earlier version leaves that to libcontainer.
    #[serde(default)]
    pub(crate) shim_prepares_rootfs: bool,
    /// Whether the shim mounts cgroup v1 hierarchies and looks up `HOME`, as runc does. Earlier ones need both in the spec.
    #[serde(default)]
    pub(crate) shim_completes_spec: bool,
}

/// A container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ContainerRecord {
    pub(crate) id: String,
    pub(crate) sandbox_id: String,
    pub(crate) image_id: String,
    pub(crate) image_ref: String,
    /// The image name to display.
    #[serde(default)]
    pub(crate) image_name: String,
    pub(crate) created_at: i64,
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    pub(crate) pid: i32,
    pub(crate) exit_code: i32,
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) cgroup: String,
    pub(crate) log_path: String,
    pub(crate) stop_signal: i32,
    /// Whether this process has sent the stop signal, or is sending it.
    #[serde(skip)]
    pub(crate) stop_signal_sent: bool,
    pub(crate) uid: u32,
    /// The host UID of that user, if the pod has a user namespace.
    #[serde(default)]
    pub(crate) node_uid: Option<u32>,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
    pub(crate) shared_pids: bool,
}

impl ContainerRecord {
    pub(crate) fn is_running(&self) -> bool {
        self.started_at > 0 && self.finished_at == 0
    }

    /// Whether it [is new](is_new). The record of an exit may have been synced.
    pub(crate) fn is_new(&self, now: i64) -> bool {
        self.finished_at == 0 && is_new(self.created_at, now)
    }

    /// Records the start. Returns false if it was known.
    pub(crate) fn start(&mut self, pid: i32, at: i64) -> bool {
        if self.started_at != 0 {
            return false;
        }
        // For a container that exits immediately, the shim reports the exit first; both times come from the same clock.
        self.started_at = if self.finished_at > 0 { at.min(self.finished_at) } else { at };
        self.pid = pid;
        true
    }

    /// Records the exit. Returns false if it was known.
    pub(crate) fn finish(&mut self, exit: &Exit, message: &str) -> bool {
        let reason = match (exit.oom_killed, exit.code) {
            (true, _) => "OOMKilled",
            (false, 0) => "Completed",
            (false, _) => "Error",
        };
        self.end(exit.at_nanos, exit.code, reason, message)
    }

    /// Records that the container has ended unseen, as in a reboot. Returns false if its exit was known.
    pub(crate) fn mark_lost(&mut self, at: i64) -> bool {
        self.end(at, UNKNOWN_EXIT_CODE, "Unknown", "")
    }

    fn end(&mut self, at: i64, code: i32, reason: &str, message: &str) -> bool {
        if self.finished_at != 0 {
            return false;
        }
        (self.finished_at, self.exit_code) = (at.max(self.started_at), code);
        (self.reason, self.message) = (reason.to_owned(), message.to_owned());
        true
    }
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    record: T,
}

/// Writes a record, unless it is unchanged.
pub(crate) fn save<T: Serialize>(dir: &Path, record: &T) -> Result<(), Error> {
    save_with(dir, record, |path, bytes| atomic::write(path, bytes, Options::VOLATILE))
}

/// Whether a sandbox or container is so new that a power failure would lose its configuration anyway.
pub(crate) fn is_new(created_at: i64, now: i64) -> bool {
    (0..NEW_NANOS).contains(&now.saturating_sub(created_at))
}

/// Like [`save`] for a record that [is new](is_new). A power failure may leave it empty, and recovery then removes it.
pub(crate) fn save_new<T: Serialize>(dir: &Path, record: &T) -> Result<(), Error> {
    save_with(dir, record, atomic::write_lazily)
}

fn save_with<T: Serialize>(
    dir: &Path,
    record: &T,
    write: fn(&Path, &[u8]) -> std::io::Result<()>,
) -> Result<(), Error> {
    let bytes = json::to_vec(&Versioned { version: VERSION, record }).map_err(Error::invalid)?;
    let path = dir.join("record.json");
    if atomic::holds(&path, &bytes) {
        return Ok(());
    }
    write(&path, &bytes).what(|| format!("write {}", path.display()))
}

/// Makes a record and its configuration survive a power failure, unless they have been removed.
pub(crate) fn sync(dir: &Path) -> Result<(), Error> {
    let files = FILES.map(|name| dir.join(name));
    for path in files.iter().map(PathBuf::as_path).chain(dir.ancestors().take(2)) {
        match std::fs::File::open(path).and_then(|file| file.sync_all()) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => break,
            synced => synced.what(|| format!("sync {}", path.display()))?,
        }
    }
    Ok(())
}

/// Writes a configuration.
pub(crate) fn save_config(dir: &Path, config: &impl Message) -> Result<(), Error> {
    let path = dir.join("config.pb");
    std::fs::write(&path, protobuf::with_checksum(&config.encode_to_vec()))
        .what(|| format!("write {}", path.display()))
}

/// Reads a record and its configuration.
pub(crate) fn load<T: DeserializeOwned, C: Message + Default>(dir: &Path) -> Result<(T, C), Error> {
    let path = dir.join("record.json");
    let bytes = std::fs::read(&path).what(|| format!("read {}", path.display()))?;
    let record: Versioned<T> =
        json::from_slice(&bytes).map_err(|e| Error::Invalid(format!("{}: {e}", path.display())))?;
    if record.version > VERSION {
        return Err(Error::Invalid(format!(
            "{} has format version {}, the newest supported is {VERSION}",
            path.display(),
            record.version
        )));
    }
    Ok((record.record, load_config(dir)?))
}

fn load_config<C: Message + Default>(dir: &Path) -> Result<C, Error> {
    let path = dir.join("config.pb");
    let bytes = std::fs::read(&path).what(|| format!("read {}", path.display()))?;
    let invalid = |e: &dyn std::fmt::Display| Error::Invalid(format!("{}: {e}", path.display()));
    C::decode(protobuf::verified(&bytes).map_err(|e| invalid(&e))?).map_err(|e| invalid(&e))
}

/// Writes a container's configuration: in full to its bundle, and without potential secrets to its directory on disk.
pub(crate) fn save_container(dir: &Path, bundle: &Path, config: &ContainerConfig) -> Result<(), Error> {
    save_config(bundle, config)?;
    save_config(dir, &without_secrets(config))
}

/// Reads a container's record and the most complete configuration that remains.
pub(crate) fn load_container(dir: &Path, bundle: &Path) -> Result<(ContainerRecord, ContainerConfig), Error> {
    let (record, on_disk) = load(dir)?;
    Ok((record, load_config(bundle).unwrap_or(on_disk)))
}

fn without_secrets(config: &ContainerConfig) -> ContainerConfig {
    ContainerConfig { envs: Vec::new(), command: Vec::new(), args: Vec::new(), ..config.clone() }
}

/// The bundle directory, which is kept on tmpfs.
pub(crate) fn bundles(state: &Path) -> PathBuf {
    state.join("c")
}

/// Creates the bundle directory, and mounts a tmpfs there unless the state directory is on one.
pub(crate) fn make_bundles(state: &Path) -> Result<(), Error> {
    let dir = bundles(state);
    let what = || format!("set up a tmpfs at {}", dir.display());
    std::fs::create_dir_all(&dir).what(what)?;
    if statfs(&dir).what(what)?.filesystem_type() != TMPFS_MAGIC {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("isopod"), &dir, Some("tmpfs"), flags, Some("mode=0700")).what(what)?;
    }
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    std::fs::set_permissions(&dir, mode).what(what)
}

/// Moves secrets that an earlier release stored on disk into the bundle. A symlink remains, since a running container's
/// shim uses the old path.
pub(crate) fn move_secrets(dir: &Path, bundle: &Path) -> Result<(), Error> {
    let old = dir.join("config.json");
    if !std::fs::symlink_metadata(&old).is_ok_and(|metadata| metadata.is_file()) {
        return Ok(());
    }
    let what = || format!("move {} to tmpfs", old.display());
    std::fs::create_dir_all(bundle).what(what)?;
    let new = bundle.join("config.json");
    std::fs::copy(&old, &new).what(what)?;
    std::fs::remove_file(&old).what(what)?;
    std::os::unix::fs::symlink(&new, &old).what(what)?;
    let (_, config): (ContainerRecord, ContainerConfig) = load(dir)?;
    save_container(dir, bundle, &config)
}

/// The images that a container uses.
pub(crate) struct ContainerImages {
    /// The IDs or references of its root filesystem and its image volumes.
    pub(crate) ids: Vec<String>,
    /// The name of its root filesystem's image, which another image may have by now.
    pub(crate) name: String,
    /// Whether it has exited, and so has no root filesystem any more.
    pub(crate) has_ended: bool,
}

/// The images of the containers of the runtime in `root`, which may be another node's, or be deleted meanwhile.
pub(crate) fn containers_images(root: &Path) -> Result<Vec<ContainerImages>, Error> {
    let dirs = match directories(&root.join("containers")) {
        Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };
    let images = |dir: PathBuf| {
        // In a node from an imported snapshot these could be anything, such as a FIFO.
        let is_file = |name| std::fs::symlink_metadata(dir.join(name)).is_ok_and(|found| found.is_file());
        if !is_file("record.json") || !is_file("config.pb") {
            return None;
        }
        // An unreadable record has no running container.
        let (record, config) = load::<ContainerRecord, ContainerConfig>(&dir).ok()?;
        let volumes = config.mounts.into_iter().filter_map(|mount| Some(mount.image?.image));
        Some(ContainerImages {
            ids: volumes.chain([record.image_id]).collect(),
            name: record.image_name,
            has_ended: record.finished_at > 0,
        })
    };
    Ok(dirs.into_iter().filter_map(images).collect())
}

/// The directories below `dir`.
pub(crate) fn directories(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).what(|| format!("list {}", dir.display()))? {
        let entry = entry.what(|| format!("list {}", dir.display()))?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_cri::v1::KeyValue;

    fn holds(dir: &Path, text: &str) -> bool {
        std::fs::read_dir(dir).unwrap().any(|entry| {
            let bytes = std::fs::read(entry.unwrap().path()).unwrap_or_default();
            bytes.windows(text.len()).any(|part| part == text.as_bytes())
        })
    }

    #[test]
    fn secrets_left_on_disk_by_an_earlier_version_move_to_tmpfs() {
        let tmp = tempfile::tempdir().unwrap();
        let (dir, bundle) = (tmp.path().join("dir"), tmp.path().join("bundle"));
        std::fs::create_dir(&dir).unwrap();
        let config = ContainerConfig {
            envs: vec![KeyValue { key: "PASSWORD".into(), value: b"hunter2".to_vec() }],
            working_dir: "/work".into(),
            ..ContainerConfig::default()
        };
        save(&dir, &ContainerRecord::default()).unwrap();
        save_config(&dir, &config).unwrap();
        std::fs::write(dir.join("config.json"), "{\"env\": \"hunter2\"}").unwrap();
        for _ in 0..2 {
            move_secrets(&dir, &bundle).unwrap();
        }
        // The symlink would lead to both files, so it is removed before the search.
        assert_eq!(std::fs::read_link(dir.join("config.json")).unwrap(), bundle.join("config.json"));
        std::fs::remove_file(dir.join("config.json")).unwrap();
        assert!(!holds(&dir, "hunter2") && holds(&bundle, "hunter2"));
        assert_eq!(load_container(&dir, &bundle).unwrap().1, config);
        // After a reboot.
        std::fs::remove_dir_all(&bundle).unwrap();
        let (_, left) = load_container(&dir, &bundle).unwrap();
        assert_eq!((left.working_dir.as_str(), left.envs.len()), ("/work", 0));
    }

    #[test]
    fn only_a_changed_record_is_written() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().unwrap();
        let saved = |pid| {
            save(dir.path(), &ContainerRecord { pid, ..ContainerRecord::default() }).unwrap();
            // It stays open, so that its inode is not used again.
            std::fs::File::open(dir.path().join(FILES[0])).unwrap()
        };
        let [first, same, other] = [1, 1, 2].map(saved).map(|file| file.metadata().unwrap().ino());
        assert!(first == same && same != other);
    }

    #[test]
    fn a_record_that_may_be_on_the_disk_is_not_new() {
        let running = ContainerRecord { created_at: 10, started_at: 11, ..ContainerRecord::default() };
        // After the clock was set back, at the start, and when a later release rewrites it.
        assert_eq!([9, 11, 10 + NEW_NANOS].map(|now| running.is_new(now)), [false, true, false]);
        assert!(!ContainerRecord { finished_at: 12, ..running }.is_new(12));
    }
}
