//! StorageClasses with a `path`, and volumes that several pods or nodes share.
//!
//! The nodes of a test have the same mounts, so a path is one directory on both of them.

use super::backups::REPOSITORY;
use super::copies::{await_text, definitions};
use super::{AGENT, DESCRIBE, FILL, Fixture, TIMEOUT, directories};
use crate::{BUSYBOX, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run_ok, until};
use serde_json::{Value, json};
use std::process::Command;

/// Runs a script, in which `disk NAME` mounts the disk of that name at `/mnt/NAME`.
fn shell(it: &Fixture, script: &str) -> Result<String> {
    let disk = "disk() { mountpoint -q /mnt || mount -t tmpfs none /mnt; mkdir -p $1; mount --mkdir --bind $1 /mnt/$1; }";
    run_ok(Command::new("sh").args(["-ec", &format!("{disk}; {script}")]).current_dir(it.path("")))
}

/// The names in a disk that are not hidden.
fn entries(it: &Fixture, disk: &str) -> Result<Vec<String>> {
    Ok(shell(it, &format!("ls {disk}"))?.lines().map(str::to_owned).collect())
}

fn add_class(it: &Fixture, name: &str, mode: &str, parameters: Value) -> Result<()> {
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "isopod.io/local", "volumeBindingMode": mode, "allowVolumeExpansion": true, "parameters": parameters});
    it.cluster.apply(&class.to_string()).map(drop)
}

fn start(it: &Fixture, name: &str, class: &str, source: Value) -> Result<()> {
    it.start("shop", name, &it.server, |spec| {
        let claim = &mut spec["volumeClaimTemplates"][0]["spec"];
        (claim["storageClassName"], claim["dataSource"]) = (class.into(), source);
    })
}

/// Snapshots a claim, and starts the pod `NAME-0` from that in a class.
fn start_from_snapshot(it: &Fixture, claim: &str, name: &str, class: &str) -> Result<()> {
    it.cluster.apply(&definitions().to_string())?;
    let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
        "metadata": {"name": "morning", "namespace": "shop"}, "spec": {"source": {"persistentVolumeClaimName": claim}}});
    until("the snapshot API is served", TIMEOUT, || it.cluster.apply(&snapshot.to_string()))?;
    start(
        it,
        name,
        class,
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "morning"}),
    )
}

/// A ReadWriteMany claim `files`, and the pods `web-0` and `web-1`, which prefer different nodes.
fn start_sharing(it: &Fixture, class: &str) -> Result<()> {
    let labels = json!({"app": "web"});
    let apart = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"replicas": 2, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"terminationGracePeriodSeconds": 1,
                "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": apart}]}},
                "containers": [{"name": "main", "image": BUSYBOX, "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "files"}}]}}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "files", "namespace": "shop"},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    it.cluster
        .apply(&json!({"apiVersion": "v1", "kind": "List", "items": [namespace, claim, set]}).to_string())
        .map(drop)
}

#[test]
fn a_path_that_is_missing_unmounted_or_reserved_gets_an_event_and_no_volume() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    shell(&it, &format!("disk other; ln -s {} /mnt/link", it.cluster.data_dir().display()))?;
    for (name, path, why) in [
        ("root", "/opt", "/opt is on the root file system"),
        ("system", "/etc/volumes", "overlaps /etc"),
        ("link", "/mnt/link", "overlaps /"),
        ("slow", "/mnt/slow", "/mnt/slow does not exist"),
    ] {
        add_class(&it, name, "WaitForFirstConsumer", json!({"path": path}))?;
        start(&it, name, name, Value::Null)?;
        await_text(
            &it,
            &format!("get events -n shop --field-selector involvedObject.name=data-{name}-0"),
            why,
        )?;
    }
    until("the advice is to mount a disk", TIMEOUT, || it.refuses("why -n shop pod/slow-0", "mount a disk"))?;
    ensure!(it.kubectl("get pv -o name")?.is_empty());

    shell(&it, "mount --mkdir -t tmpfs -o size=8m small /mnt/slow")?;
    await_text(&it, "get events -n shop", "no node can keep 1Gi in /mnt/slow")?;
    await_text(&it, "get events -n shop", "only 8Mi are free")?;
    shell(&it, "umount /mnt/slow; disk slow")?;
    it.exec("shop/slow-0", "echo rows > /data/file")?;
    ensure!(shell(&it, "cat slow/pvc-*/file")? == "rows\n" && directories(&it.cluster.data_dir()).is_empty());

    // As after a reboot without the disk. /mnt is not the root file system here, so only the node's record can tell.
    shell(&it, "umount /mnt/slow")?;
    it.kubectl("delete pod -n shop slow-0")?;
    await_text(
        &it,
        "get events -n shop --field-selector involvedObject.name=slow-0",
        "is not mounted at /mnt/slow",
    )?;
    it.refuses("status --timeout-seconds 20", "is not mounted at /mnt/slow")?;
    ensure!(shell(&it, "ls -A /mnt/slow")?.is_empty());
    shell(&it, "disk slow")?;
    ensure!(it.exec("shop/slow-0", "cat /data/file")?.trim() == "rows");

    // A copy takes the disk's place under the running pod, and later the old disk comes back.
    shell(&it, "mkdir new; cp -a slow/pvc-* new; umount -l /mnt/slow; mount --bind new /mnt/slow")?;
    it.refuses(
        "status --timeout-seconds 20",
        "a pod still writes to the directory that was at /mnt/slow/pvc-",
    )?;
    it.kubectl("delete pod -n shop slow-0")?;
    it.exec("shop/slow-0", "echo later >> /data/file")?;
    ensure!(!it.isopod("status --timeout-seconds 20")?.out.contains("still writes"));
    shell(&it, "umount -l /mnt/slow; disk slow")?;
    it.refuses("status --timeout-seconds 20", "has the disk that a later one has replaced")
}

#[test]
fn a_volume_in_a_path_is_expanded_copied_moved_restored_and_purged() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    shell(&it, "disk slow; disk fast; mkdir slow/photos")?;
    let old = it.fill("shop", "old", None)?;
    // The class of an existing volume gets a path.
    it.kubectl("delete storageclass local")?;
    add_class(&it, "local", "WaitForFirstConsumer", json!({"path": "/mnt/fast"}))?;
    add_class(&it, "own", "WaitForFirstConsumer", json!({}))?;
    add_class(&it, "slow", "WaitForFirstConsumer", json!({"path": "/mnt/slow/"}))?;
    it.kubectl("delete pod -n shop old-0")?;
    start(&it, "db", "slow", Value::Null)?;
    it.exec("shop/db-0", FILL)?;
    let files = it.exec("shop/db-0", DESCRIBE)?;
    it.verify("shop/old-0", &old)?;
    ensure!(it.must("volume list")?.contains(&format!("{}:/mnt/slow", it.server)));
    it.kubectl(r#"patch pvc -n shop data-db-0 -p {"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#)?;
    await_text(&it, "get pvc -n shop data-db-0 -o jsonpath={.status.capacity.storage}", "2Gi")?;

    it.start("shop", "clone", &it.server, |spec| {
        let claim = &mut spec["volumeClaimTemplates"][0]["spec"];
        claim["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "data-db-0"});
        (claim["storageClassName"], claim["resources"]["requests"]["storage"]) =
            ("local".into(), "2Gi".into());
    })?;
    it.verify("shop/clone-0", &files)?;
    ensure!(entries(&it, "fast")?.len() == 1);

    it.must("volume move shop/data-old-0 --to-class slow")?;
    it.verify("shop/old-0", &old)?;
    ensure!(directories(&it.cluster.data_dir()).is_empty() && entries(&it, "slow")?.len() == 3);
    start_from_snapshot(&it, "data-old-0", "morning", "own")?;
    it.verify("shop/morning-0", &old)?;
    ensure!(entries(&it, "slow")?.iter().any(|name| name.starts_with("snapshot-")));

    // The agent has the same directory, which is no stale copy.
    let agent = it.agent()?;
    it.refuses(&format!("volume move shop/data-db-0 --to {AGENT}"), "sees the same directory")?;
    it.must(&format!("volume move shop/data-clone-0 --to {AGENT} --to-class own"))?;
    it.verify("shop/clone-0", &files)?;
    ensure!(entries(&it, "fast")?.is_empty() && directories(&agent.directory.join("data")).len() == 1);

    it.must(&format!("backup create {REPOSITORY}"))?;
    drop(agent);
    let purged = it.must("down --purge --yes")?;
    ensure!(
        purged.contains("volumes to delete in /mnt/slow") && purged.contains("shop/data-db-0"),
        "{purged}"
    );
    ensure!(shell(&it, "ls -A slow")? == "photos\n");

    shell(&it, "umount /mnt/slow; rmdir /mnt/slow")?;
    it.refuses(&format!("backup restore latest {REPOSITORY}"), "/mnt/slow does not exist")?;
    shell(&it, "disk slow")?;
    it.must(&format!("backup restore latest {REPOSITORY}"))?;
    it.cluster.isopod(
        &["image"],
        &["import", &isopod_testkit::busybox(BUSYBOX)?.write(&it.path(""))?.to_string_lossy()],
    )?;
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    it.verify("shop/db-0", &files)?;
    it.must(&format!("backup restore latest -n shop --as copy {REPOSITORY}"))?;
    it.verify("copy/db-0", &files)?;
    ensure!(entries(&it, "slow")?.len() == 5, "{:?}", entries(&it, "slow"));
    it.kubectl("delete namespace copy")?;
    until("the copies are removed", TIMEOUT, || {
        (entries(&it, "slow")?.len() == 3).then_some(()).context("not yet")
    })
}

#[test]
fn the_pods_of_a_read_write_many_volume_follow_it_from_one_node_to_a_shared_path_and_back() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let agent = it.agent()?;
    start_sharing(&it, "local")?;
    it.exec("shop/web-0", FILL)?;
    let files = it.exec("shop/web-1", DESCRIBE)?;
    let nodes = |it: &Fixture| -> Result<bool> {
        ["shop/web-0", "shop/web-1"].iter().try_for_each(|pod| it.verify(pod, &files))?;
        Ok(it.node_of("shop/web-0")? == it.node_of("shop/web-1")?)
    };
    ensure!(nodes(&it)?, "the pods run on the volume's node");

    shell(&it, "disk nfs")?;
    add_class(&it, "nfs", "Immediate", json!({"path": "/mnt/nfs", "shared": "true"}))?;
    until("both nodes share the path", TIMEOUT, || {
        (it.kubectl("get nodes --show-labels")?.matches("shared.isopod.io/mnt-nfs-").count() == 2)
            .then_some(())
            .context("not yet")
    })?;
    it.must("volume move shop/files --to-class nfs")?;
    ensure!(!nodes(&it)?, "the pods run anywhere");
    ensure!(
        directories(&it.cluster.data_dir()).is_empty()
            && directories(&agent.directory.join("data")).is_empty()
    );
    ensure!(it.must(&format!("volume move --from {AGENT}"))?.contains("has no volumes"));

    it.must(&format!("volume move shop/files --to {AGENT} --to-class local"))?;
    ensure!(nodes(&it)? && it.node_of("shop/web-0")? == AGENT && entries(&it, "nfs")?.is_empty());
    Ok(())
}

#[test]
fn a_shared_volume_is_on_all_nodes_is_backed_up_once_and_outlives_a_node() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let agent = it.agent()?;
    shell(&it, "disk nfs")?;
    let parameters = json!({"path": "/mnt/nfs", "shared": "true"});
    add_class(&it, "nfs", "WaitForFirstConsumer", parameters.clone())?;
    add_class(&it, "nfs-at-once", "Immediate", parameters)?;
    start_sharing(&it, "nfs")?;
    it.exec("shop/web-0", FILL)?;
    let files = it.exec("shop/web-1", DESCRIBE)?;
    ensure!(it.node_of("shop/web-0")? != it.node_of("shop/web-1")?);
    let saved = it.must(&format!("backup create {REPOSITORY}"))?;
    ensure!(saved.matches("shop/files: ").count() == 1 && saved.contains("has 1 of 1 volumes"), "{saved}");
    start_from_snapshot(&it, "files", "morning", "nfs-at-once")?;
    it.verify("shop/morning-0", &files)?;

    it.kubectl(&format!("drain {AGENT}"))?;
    drop(agent);
    it.kubectl(&format!("delete node {AGENT}"))?;
    ["shop/web-0", "shop/web-1", "shop/morning-0"].iter().try_for_each(|pod| it.verify(pod, &files))?;

    let volume = it.kubectl("get pvc -n shop files -o jsonpath={.spec.volumeName}")?;
    shell(&it, &format!("rm -r nfs/{volume}"))?;
    it.refuses("status --timeout-seconds 20", "shop/files has lost its data")?;
    it.must(&format!("backup restore latest --lost-volumes {REPOSITORY}"))?;
    until("a new pod has the restored files", TIMEOUT, || it.verify("shop/web-1", &files))?;
    let elsewhere = format!("backup restore latest --data-dir {} {REPOSITORY}", it.path("test").display());
    let mut restore = Command::new(crate::binary());
    let refused = isopod_testkit::run(restore.args(elsewhere.split(' ')).current_dir(it.path("")), None)?;
    ensure!(!refused.ok && refused.err.contains("pass --use-shared-volumes"), "{refused:?}");
    it.kubectl("delete namespace shop")?;
    until("the directories are removed", TIMEOUT, || {
        (entries(&it, "nfs")?.is_empty()).then_some(()).context("not yet")
    })
}

#[test]
fn a_restore_without_the_shared_directory_gets_copies_that_never_touch_it() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    shell(&it, "disk nfs; mount --mkdir -t tmpfs -o size=64k none /mnt/small")?;
    add_class(&it, "nfs", "Immediate", json!({"path": "/mnt/nfs", "shared": "true"}))?;
    add_class(&it, "small", "WaitForFirstConsumer", json!({"path": "/mnt/small"}))?;
    start_sharing(&it, "nfs")?;
    it.exec("shop/web-0", FILL)?;
    let files = it.exec("shop/web-1", DESCRIBE)?;
    it.refuses("volume move shop/files --to-class small", "free in /mnt/small")?;
    start_from_snapshot(&it, "files", "morning", "nfs")?;
    it.verify("shop/morning-0", &files)?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    it.cluster.terminate()?;
    it.cluster.isopod(&["down"], &[])?;
    shell(&it, "umount /mnt/nfs")?;
    ensure!(
        it.must(&format!("backup restore latest --overwrite {REPOSITORY}"))?.contains("no longer shared")
    );
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    it.verify("shop/web-0", &files)?;
    shell(&it, "disk nfs")?;
    it.kubectl("delete namespace shop")?;
    until("the copy is removed", TIMEOUT, || {
        it.kubectl("get pv -o name")?.is_empty().then_some(()).context("not yet")
    })?;
    ensure!(
        it.kubectl("get volumesnapshotcontents -o jsonpath={.items[*].spec.deletionPolicy}")? == "Retain"
    );
    ensure!(shell(&it, "ls nfs/pvc-*/dir/rows nfs/snapshot-*/dir/rows")?.lines().count() == 3);
    Ok(())
}

#[test]
fn a_shared_volume_that_is_excluded_from_backups_is_empty_in_a_test_restore() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    shell(&it, "disk nfs")?;
    add_class(&it, "nfs", "Immediate", json!({"path": "/mnt/nfs", "shared": "true"}))?;
    start_sharing(&it, "nfs")?;
    it.exec("shop/web-0", FILL)?;
    it.kubectl("annotate pvc -n shop files isopod.io/exclude-from-backup=true")?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    it.cluster.terminate()?;
    it.cluster.isopod(&["down"], &[])?;
    let restore = format!("backup restore latest --overwrite {REPOSITORY}");
    it.refuses(&restore, "pass --use-shared-volumes")?;
    shell(&it, "umount /mnt/nfs")?;
    it.must(&restore)?;
    shell(&it, "disk nfs")?;
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    until("the pod has an empty volume", TIMEOUT, || it.exec("shop/web-0", "[ ! -e /data/dir ]"))?;
    it.kubectl("delete namespace shop")?;
    until("the empty volume is removed", TIMEOUT, || {
        it.kubectl("get pv -o name")?.is_empty().then_some(()).context("not yet")
    })?;
    shell(&it, "ls nfs/pvc-*/dir/rows").map(drop)
}
