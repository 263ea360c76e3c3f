//! Restores a whole cluster into the data directory of a stopped server: the registry and the volumes, and then
//! the store.
//!
//! No server starts until all are there, and an interrupted restore continues when it is run again.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use isopod_backup_repository::{Backup, Repository, Saved, TreePath};
use isopod_cli::output::{list, size};
use isopod_installation::data_dir;
use isopod_installation::node::hostname;
use isopod_installation::node_record::NodeRecord;
use isopod_kubelet::{available_local_volume_bytes, local_volume_directory, receive_local_volume};
use isopod_local_volume::moves::capacity_bytes;
use isopod_rules::local_volumes::LOCAL_VOLUME_DIR;
use isopod_snapshot_commands::restored::{REVIVED_CAS, prepare_start};
use isopod_store_snapshot::{Request, SnapshotFile};

use super::contents::{Entry, Manifest, SNAPSHOT, Work, extract};
use super::first_start::Restored;
use super::restore::Flags;
use super::{addons, registry};

/// `backups` are all of the repository.
pub(super) fn restore(
    repository: &Repository,
    backup: &Backup,
    backups: &[Backup],
    flags: &Flags,
    data_dir: &Path,
) -> Result<()> {
    ensure!(
        !backup.damaged.contains(&TreePath::Cluster),
        "the repository is damaged, and backup {} has lost data of the cluster: choose a whole backup \
         from `isopod backup list`",
        backup.name
    );
    let (manifest, root) = (Manifest::read(repository, backup)?, data_dir.join(LOCAL_VOLUME_DIR));
    let own = NodeRecord::node_name(data_dir)?.unwrap_or_else(|| manifest.server.clone());
    let is_restored_here = |entry: &&Entry| !flags.volumes_later && (!flags.keep_nodes || entry.node == own);
    let entries: Vec<&Entry> = manifest.volumes.iter().filter(is_restored_here).collect();
    flags.require_volumes(backup, &entries)?;
    let saved: Vec<_> = entries.iter().filter_map(|entry| Some((*entry, entry.saved(backup)?))).collect();
    let names = |is_unused| {
        let wanted = entries
            .iter()
            .filter(|entry| if is_unused { entry.is_unused } else { entry.saved(backup).is_some() });
        wanted.map(|entry| entry.name.clone()).collect()
    };
    let plan = Restored {
        backup: backup.name.clone(),
        time: Some(backup.time),
        volumes: names(false),
        unused_volumes: names(true),
        pods: Vec::new(),
        departed: if flags.keep_nodes { vec![own.clone()] } else { manifest.nodes.clone() },
    };
    let is_continued =
        Restored::unfinished(data_dir)?.is_some_and(|begun| Restored { time: plan.time, ..begun } == plan);
    if !is_continued {
        require_space(
            repository,
            backup,
            &saved.iter().map(|(_, saved)| *saved).collect::<Vec<_>>(),
            data_dir,
        )?;
    }
    let others: Vec<&String> = plan.departed.iter().filter(|node| **node != own).collect();
    let is_rotated = |later: &Backup| {
        later.scope.cluster == backup.scope.cluster
            && later.time > backup.time
            && later.ca.is_some()
            && backup.ca.is_some()
            && later.ca != backup.ca
    };
    let rotation = backups
        .iter()
        .any(is_rotated)
        .then(|| format!("warning: the CAs were rotated after this backup: {REVIVED_CAS}"));
    // The volumes that are there must be seen, since a continued restore takes each directory for its own.
    isopod_host::disk::Disk::of(&root).require()?;
    if flags.dry_run {
        ensure!(
            flags.overwrite || is_continued || !data_dir.join("etcd").exists(),
            "{}/etcd exists: pass --overwrite to move it aside",
            data_dir.display()
        );
        saved
            .iter()
            .for_each(|(entry, saved)| println!("{}: would restore {}", entry.label(), size(saved.bytes())));
        println!("would restore {} to {}, as server {own}", backup.name, data_dir.display());
        others.iter().for_each(|node| println!("would remove the Node {node}"));
        rotation.inspect(|line| println!("{line}"));
        return Ok(());
    }
    data_dir::prepare(data_dir)?;
    data_dir::require_movable(data_dir, &["etcd", "pki"])?;
    let (_lock, work) = (data_dir::lock(data_dir)?, Work::lock(data_dir)?);
    // A container that runs would keep writing to the volume that is moved aside.
    let pods = data_dir.canonicalize()?.join("kubelet/pods");
    let is_in_use = isopod_host::mounts::read()?.iter().any(|mount| mount.point.starts_with(&pods));
    ensure!(!is_in_use, "pods of this server are still running: stop them with `isopod down`");
    work.fetch(repository, backup)?;
    let snapshot = SnapshotFile::read(work.files().join(SNAPSHOT))?;
    if !is_continued {
        registry::require_room(&work.files(), data_dir, flags.overwrite)?;
        make_room(data_dir, &root, &plan, flags.overwrite)?;
    }
    registry::restore(&work.files(), data_dir)?;
    addons::restore(&work.files(), data_dir)?;
    for (entry, saved) in saved {
        let to = local_volume_directory(&root, &entry.name)?;
        if !to.exists() {
            let incoming =
                receive_local_volume(&root, &entry.name, &saved.digest(), capacity_bytes(&entry.object));
            let incoming = incoming.with_context(|| format!("failed to create {}", to.display()))?;
            if flags
                .unless_damaged(&entry.label(), extract(repository, saved, incoming, &to, &entry.label()))?
                .is_none()
            {
                continue;
            }
        }
        println!("{}: {}", entry.label(), size(saved.bytes()));
    }
    let done = isopod_store_snapshot::restore(&Request {
        data_dir,
        snapshot: &snapshot,
        passphrase: None,
        without_keys: false,
        settings: &isopod_membership::settings_path(data_dir),
        node: &hostname()?,
    })?;
    let lines = prepare_start(data_dir, &done, true)?;
    Restored::finish(data_dir)?;
    println!("restored {} to {}", backup.name, data_dir.display());
    lines.iter().chain(rotation.iter().filter(|_| !done.replaced_cas)).for_each(|line| println!("{line}"));
    explain(&manifest, backup, &own, &others, flags);
    if !super::schedule::storage::own_copy(data_dir)
        .ok()
        .flatten()
        .is_some_and(|own| own.belongs_to(&backup.scope.cluster))
    {
        match manifest.has_schedule {
            true => println!(
                "the backup schedule is paused: unless the original cluster still runs, run `isopod backup schedule --resume`"
            ),
            false => println!("the backup has no schedule: set one with `isopod backup schedule`"),
        }
    }
    Ok(())
}

/// Says what becomes of the other nodes, and of the volumes.
fn explain(manifest: &Manifest, backup: &Backup, own: &str, others: &[&String], flags: &Flags) {
    let joined = |all: &std::collections::BTreeMap<String, Vec<String>>, node: &str| {
        Some(all.get(node)?.join(" ")).filter(|text| !text.is_empty())
    };
    if !others.is_empty() {
        let volumes = if flags.volumes_later { "" } else { ", and this server has their volumes" };
        println!(
            "`isopod up` deletes the Nodes {}{volumes}; a machine that joins again gets a new Node. If \
             those nodes still have newer volumes, restore again with --overwrite --keep-nodes first",
            list(others)
        );
    }
    for node in others {
        joined(&manifest.labels, node).inspect(|labels| println!("{node} had the labels {labels}"));
        joined(&manifest.taints, node).inspect(|taints| println!("{node} had the taints {taints}"));
    }
    if flags.keep_nodes && !flags.volumes_later {
        for line in
            left_on_other_nodes(manifest.volumes.iter().map(|entry| entry.node.as_str()), own, &backup.name)
        {
            println!("{line}");
        }
    }
    if flags.volumes_later {
        println!(
            "once the nodes have joined, restore the volumes with `isopod backup restore {} --lost-volumes`",
            backup.name
        );
    } else if let Some(taints) = joined(&manifest.taints, own).filter(|_| !others.is_empty()) {
        println!(
            "warning: {own} has the taints {taints}, so pods that do not tolerate them stay Pending: remove them with `kubectl \
             taint`, or join nodes and run `isopod volume move --from {own}`"
        );
    }
    for skipped in manifest.skipped.iter().filter(|skipped| skipped.has_files) {
        println!("{}: the backup has no files of this claim, since {}", skipped.claim, skipped.reason);
    }
}

/// One line for each node whose volumes `--keep-nodes` leaves out. `nodes` has the node of each volume.
fn left_on_other_nodes<'a>(nodes: impl Iterator<Item = &'a str>, own: &str, backup: &str) -> Vec<String> {
    let others: std::collections::BTreeSet<&str> = nodes.filter(|node| *node != own).collect();
    let line = |node| {
        format!(
            "the volumes of {node} were not restored, because of --keep-nodes; if that machine is gone, delete its Node \
             and run `isopod backup restore {backup} --lost-volumes`"
        )
    };
    others.into_iter().map(line).collect()
}

/// Fails unless the disks of the data directory and of the volumes have room.
fn require_space(
    repository: &Repository,
    backup: &Backup,
    volumes: &[&Saved],
    data_dir: &Path,
) -> Result<()> {
    let root = data_dir.join(LOCAL_VOLUME_DIR);
    let device =
        |path: &Path| path.ancestors().find_map(|path| path.metadata().ok()).map(|found| found.dev());
    let available = |path| available_local_volume_bytes(path).unwrap_or(u64::MAX);
    // The store is built beside the snapshot.
    let store =
        repository.disk_bytes(&backup.cluster, false)? + repository.file_bytes(&backup.cluster, SNAPSHOT)?;
    ensure!(
        store <= available(data_dir),
        "the store needs {}, and the disk of {} has {} free",
        size(store),
        data_dir.display(),
        size(available(data_dir))
    );
    let free = available(&root).saturating_sub(if device(&root) == device(data_dir) { store } else { 0 });
    let bytes = |exact| {
        volumes.iter().try_fold(0_u64, |sum, saved| {
            anyhow::Ok(sum.saturating_add(repository.disk_bytes(saved, exact)?))
        })
    };
    let needed = bytes(bytes(false)? > free)?;
    ensure!(
        needed <= free,
        "the volumes need {}, and the disk of {} has {} free for them: pass --volumes-later to restore them on several nodes",
        size(needed),
        root.display(),
        size(free)
    );
    Ok(())
}

/// Records that the restore has begun, once none of its volumes has a directory. One that appears later is then its own.
fn make_room(data_dir: &Path, root: &Path, plan: &Restored, overwrites: bool) -> Result<()> {
    let paths = plan.volumes.iter().map(|name| local_volume_directory(root, name));
    let mut existing = paths.collect::<Result<Vec<_>, _>>()?;
    existing.retain(|path| path.symlink_metadata().is_ok());
    let store = data_dir.join("etcd");
    if let Some(path) = existing.first().or(Some(&store).filter(|store| store.exists())) {
        ensure!(overwrites, "{} exists: pass --overwrite to move it aside", path.display());
    }
    if !existing.is_empty() {
        // No server may start without them.
        Restored::default().begin(data_dir)?;
        let aside = root.join(format!(".before-restore-{}", crate::now().strftime("%Y%m%dT%H%M%S%.3fZ")));
        isopod_pki::make_directory(&aside)?;
        for path in existing {
            let moved = fs::rename(&path, aside.join(path.file_name().unwrap_or_default()));
            moved.with_context(|| format!("failed to move {} aside", path.display()))?;
        }
        File::open(&aside)?.sync_all().and_then(|()| File::open(root)?.sync_all())?;
        println!("the previous volumes were moved to {}", aside.display());
    }
    plan.begin(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_nodes_names_each_node_whose_volumes_are_left_out() {
        let lines = left_on_other_nodes(["old", "new", "old"].into_iter(), "new", "b");
        assert!(
            matches!(&lines[..], [line] if line.starts_with("the volumes of old were not restored")),
            "{lines:?}"
        );
    }
}
