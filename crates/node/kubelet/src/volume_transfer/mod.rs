//! Reads, receives, copies and hashes the volumes of the built-in provisioner, for backups, moves, clones and snapshots.
//!
//! Invariant: a volume gets its name only once it is whole and on disk, and never replaces a directory of that name.

mod capture;
pub(crate) mod freezer;
mod hooks;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_client::Clock;
use isopod_cri::RuntimeService;
use isopod_dir_tree::transfer::{HardLinks, Hashes, Incoming, KnownFiles, Receiver, Sender, Tree};
use isopod_host::disk::Disk;
use isopod_local_volume::messages::{
    CopyOptions, DEFAULT_FREEZE_SECONDS_MAX, ReadOptions, ReadReport, ReceiveOptions, ReplaceOptions, State,
    StateOptions, Writers,
};
use isopod_local_volume::pipe;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::pods::Pods;
use crate::volumes;
use crate::volumes::local::{self, incoming_directory};
use crate::volumes::{local_mount, mounts};
use capture::{await_unmounts, capture};

/// The file in the staging directory that names the frozen cgroups.
const NOTE: &str = "frozen";
/// A pod that was deleted without a grace period has its volumes for a few more seconds.
const UNMOUNT_TIME_MAX: Duration = Duration::from_secs(15);

/// The dependencies of volume transfers.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) volumes: Arc<volumes::Context>,
}

/// The parent of the copies that are made while pods are frozen. It is on the volumes' file system, for reflinks.
fn staging_directory(root: &Path) -> PathBuf {
    root.join(".staging")
}

/// Thaws and removes what a crash has left.
pub(crate) fn recover(root: &Path) {
    let staging = staging_directory(root);
    let Ok(entries) = fs::read_dir(&staging) else { return };
    freezer::thaw_noted(&staging.join(NOTE));
    let _ = fs::remove_file(staging.join(NOTE));
    let left: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    tokio::task::spawn_blocking(move || {
        for error in left.iter().filter_map(|path| mounts::remove_tree(path).err()) {
            tracing::warn!(%error, "failed to remove the files of an interrupted backup");
        }
    });
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    crate::blocking::run(work).await
}

fn existing(root: &Path, name: &str) -> io::Result<PathBuf> {
    let path = local::directory(root, name)?;
    Disk::of(root).require()?;
    match path.try_exists()? {
        true => Ok(path),
        false => Err(io::Error::new(io::ErrorKind::NotFound, format!("{} is missing", path.display()))),
    }
}

/// Begins or continues to receive a volume that does not exist.
fn open_incoming(
    root: &Path,
    name: &str,
    transfer: &str,
    capacity_bytes: Option<u64>,
) -> io::Result<Incoming> {
    let path = local::directory(root, name)?;
    if path.try_exists()? {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} exists", path.display())));
    }
    local::receive(root, name, transfer, capacity_bytes)
}

pub(crate) async fn state(cx: &Context, name: &str, options: StateOptions) -> io::Result<State> {
    let (root, name) = (cx.config.local_volume_dir.clone(), name.to_owned());
    blocking(move || {
        let (path, incoming) = (local::directory(&root, &name)?, incoming_directory(&root, &name));
        // A volume on a disk that is not mounted must not pass for a lost or unused one.
        Disk::of(&root).require()?;
        let mut state = State { exists: path.try_exists()?, ..State::default() };
        state.was_mounted = local::claim_file(&root, &name).try_exists()?;
        state.available_bytes = local::available_bytes(&root);
        if state.exists && options.measures {
            state.used_bytes = isopod_dir_tree::held(&path)?.bytes.unsigned_abs();
        }
        if let Some(transfer) = options.transfer.filter(|_| incoming.exists()) {
            state.durable_items = Incoming::open(&incoming, &transfer)?.durable_items();
        }
        Ok(state)
    })
    .await
}

/// Removes a volume, but not while it is captured for frozen pods.
pub(crate) async fn remove(cx: &Context, name: &str) -> io::Result<()> {
    let (root, name) = (cx.config.local_volume_dir.clone(), name.to_owned());
    local::directory(&root, &name)?;
    let lock = cx.volumes.local_locks.lock(&name).await;
    blocking(move || {
        let _lock = lock;
        local::remove(&root, &name)
    })
    .await
}

/// Returns the new path of the old files, or nothing.
pub(crate) async fn replace(cx: &Context, name: &str, options: ReplaceOptions) -> io::Result<String> {
    let (root, data_dir) = (cx.config.local_volume_dir.clone(), cx.config.data_dir.clone());
    let path = local::directory(&root, name)?;
    // The check under the lock reports a mount that stays.
    let _ = await_unmounts(cx, std::slice::from_ref(&path), UNMOUNT_TIME_MAX).await;
    let aside = root.join(format!(".replaced-{}", cx.clock.now().strftime("%Y%m%dT%H%M%S%.3fZ"))).join(name);
    let (lock, record) = (cx.volumes.local_locks.lock(name).await, local::claim_file(&root, name));
    blocking(move || {
        let _lock = lock;
        let new = options.with.map(|other| existing(&root, &other)).transpose()?;
        let has_old = path.try_exists()?;
        if has_old {
            if new.iter().chain([&path]).any(|path| local_mount::is_used_by_pods(&data_dir, path)) {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, "a pod has the volume mounted"));
            }
            fs::DirBuilder::new().mode(0o700).create(aside.parent().unwrap_or(&root))?;
            fs::rename(&path, &aside)?;
        }
        match new {
            Some(new) => fs::rename(new, &path)?,
            // A copy that arrives later must not count as mounted.
            None if record.try_exists()? => fs::remove_file(record)?,
            None => {}
        }
        File::open(&root)?.sync_all()?;
        Ok(if has_old { aside.display().to_string() } else { String::new() })
    })
    .await
}

/// Captures the volumes, and then sends them to `to` in the background.
pub(crate) async fn read(
    cx: &Arc<Context>,
    name: &str,
    options: ReadOptions,
    mut known: pipe::Reader,
    to: pipe::Writer,
) -> io::Result<ReadReport> {
    let (root, mut names) = (cx.config.local_volume_dir.clone(), options.with);
    names.insert(0, name.to_owned());
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a volume is named twice"));
    }
    let volumes = blocking(move || {
        let knows_nothing = known.is_at_end()?;
        let mut next =
            || if knows_nothing { Ok(KnownFiles::default()) } else { KnownFiles::read(&mut known) };
        names.iter().map(|name| Ok((existing(&root, name)?, next()?))).collect()
    });
    let links = if options.repeats_hard_links { HardLinks::Repeated } else { HardLinks::Linked };
    let (captures, report) = capture(cx, volumes.await?, options.writers, links).await?;
    tokio::task::spawn_blocking(move || {
        let mut sender = Sender::new(to);
        // The receiver has been told, unless it is gone.
        if let Err(error) = captures.into_iter().try_for_each(|capture| sender.tree(&capture)) {
            tracing::debug!(%error, "failed to send a local volume");
        }
    });
    Ok(report)
}

pub(crate) async fn receive(
    cx: &Context,
    name: &str,
    options: ReceiveOptions,
    from: pipe::Reader,
) -> io::Result<Vec<u8>> {
    let (root, name) = (cx.config.local_volume_dir.clone(), name.to_owned());
    blocking(move || {
        let mut incoming = open_incoming(&root, &name, &options.transfer, options.capacity_bytes)?;
        let known = incoming.receive(&mut Receiver::new(from), &mut |_| {})?;
        let commits = options.commits && incoming.is_whole();
        if commits {
            incoming.commit(&local::directory(&root, &name)?)?;
        }
        let mut response = vec![u8::from(commits)];
        known.write(&mut response)?;
        Ok(response)
    })
    .await
}

/// Copies while the pods run, and freezes them only if they have written meanwhile.
pub(crate) async fn copy(cx: &Arc<Context>, name: &str, options: CopyOptions) -> io::Result<()> {
    let (root, name) = (cx.config.local_volume_dir.clone(), name.to_owned());
    let to = local::directory(&root, &options.to)?;
    let opened = blocking(move || {
        let incoming = open_incoming(&root, &options.to, &name, options.capacity_bytes)?;
        Ok((incoming, existing(&root, &name)?))
    });
    let (mut incoming, from) = match opened.await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        opened => opened?,
    };
    let mut known = KnownFiles::default();
    for writers in
        [Writers::Running, Writers::Frozen { seconds_max: DEFAULT_FREEZE_SECONDS_MAX, runs_hooks: false }]
    {
        let (captures, _) = capture(cx, vec![(from.clone(), known)], writers, HardLinks::Linked).await?;
        (known, incoming) = blocking(move || Ok((incoming.copy(&captures[0])?, incoming))).await?;
        if incoming.is_whole() {
            break;
        }
    }
    blocking(move || incoming.commit(&to)).await
}

pub(crate) async fn digest(cx: &Context, name: &str, mut hashes: pipe::Reader) -> io::Result<Vec<u8>> {
    let (root, name, now) = (cx.config.local_volume_dir.clone(), name.to_owned(), cx.clock.now());
    blocking(move || {
        let incoming = Incoming::tree_in(&incoming_directory(&root, &name));
        let tree = match existing(&root, &name) {
            // No pod writes there, so each change shows at once.
            Err(error) if error.kind() == io::ErrorKind::NotFound && incoming.exists() => {
                nix::unistd::syncfs(File::open(&incoming)?)?;
                Tree::settled(&incoming, HardLinks::Linked)?
            }
            path => Tree::open(&path?, HardLinks::Linked, (now.as_second(), 0))?,
        };
        let (mut hashes, mut response) = (Hashes::read(&mut hashes)?, Vec::new());
        response.write_all(&hashes.digest(&tree)?)?;
        hashes.write(&mut response)?;
        Ok(response)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_host::cgroups::freezer::{CONTROL_V1, CONTROL_V2};

    #[tokio::test]
    async fn a_start_thaws_the_cgroups_that_a_crash_has_left_frozen() {
        let root = tempfile::tempdir().unwrap();
        let controls = [CONTROL_V1, CONTROL_V2].map(|name| root.path().join(name));
        controls.iter().for_each(|control| fs::write(control, "1").unwrap());
        let note = staging_directory(root.path()).join(NOTE);
        fs::create_dir(staging_directory(root.path())).unwrap();
        fs::write(&note, format!("{}\n{}\n", controls[0].display(), controls[1].display())).unwrap();
        recover(root.path());
        assert_eq!(controls.map(|control| fs::read_to_string(control).unwrap()), ["THAWED", "0"]);
        assert!(!note.exists());
    }
}
