//! Saving, copying, exporting and importing clusters.

use super::{LIMIT, Machine};
use crate::{BUSYBOX, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{run, run_ok, until};
use serde_json::json;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// Keeps writing a counter to two files, the PersistentVolume's first.
const WRITER: &str = "[ -e /data/large ] || head -c 20000000 /dev/urandom > /data/large; \
                      i=0; while i=$((i+1)); do echo $i >> /data/count; echo $i >> /scratch/count; usleep 1000; done";

impl Machine {
    fn in_writer(&self, cluster: &str, script: &str) -> Result<String> {
        let mut kubectl = self.command("kubectl");
        kubectl
            .arg(format!("--context=isopod-{cluster}"))
            .args(["exec", "writer", "--", "sh", "-ec", script]);
        Ok(run_ok(&mut kubectl)?.trim().to_owned())
    }

    fn create_writer(&self, cluster: &str) -> Result<()> {
        let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
             "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": {
                "nodeSelector": {"kubernetes.io/hostname": "agent-1"},
                "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
                "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "c", "image": BUSYBOX, "command": ["sh", "-c", WRITER], "volumeMounts": [
                    {"name": "data", "mountPath": "/data"}, {"name": "scratch", "mountPath": "/scratch"}]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                            {"name": "scratch", "emptyDir": {}}]}},
        ]});
        fs::write(self.path("writer.json"), objects.to_string())?;
        self.kubectl(cluster, "create -f writer.json")?;
        self.kubectl(cluster, "wait --for=condition=Ready pod/writer --timeout=60s")?;
        until("the writer writes", LIMIT, || self.in_writer(cluster, "test -s /scratch/count")).map(drop)
    }
}

#[test]
fn a_copy_has_the_objects_images_and_volumes_and_is_independent() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    fs::create_dir(machine.path("shared"))?;
    machine.import_busybox()?;
    machine.cluster(&format!("create a --agents 1 --mount {}:/shared", machine.path("shared").display()))?;
    machine.create_writer("a")?;
    machine.kubectl("a", "create configmap before")?;
    let checksum = machine.in_writer("a", "md5sum /data/large")?;
    machine.cluster("save a prepared")?;
    machine.refuses("save a prepared", "snapshot prepared already exists")?;
    machine.kubectl("a", "create configmap after")?;
    machine.in_writer("a", "echo changed > /data/large")?;

    // No wait: `create` returns when the pod runs again.
    let created = run(&mut machine.isopod("cluster create b --from prepared"), None)?;
    let is_shared = ["by reflink", "in an overlay"].iter().any(|method| created.err.contains(method));
    ensure!(created.ok && is_shared && !created.err.contains("warning"), "{created:?}");
    assert_eq!(machine.in_writer("b", "md5sum /data/large")?, checksum);
    let names = machine.kubectl("b", "get configmaps -o name")?;
    ensure!(names.contains("/before") && !names.contains("/after"), "{names}");
    // Both volumes are from one instant: before the counter starts again, they differ by at most one line.
    let saved_lines = |file: &str| -> Result<i64> {
        let script = format!("awk 'NR > 1 && $1 == 1 {{ exit }} {{ n++ }} END {{ print n }}' {file}");
        Ok(machine.in_writer("b", &script)?.parse()?)
    };
    until("the counter starts again", LIMIT, || {
        machine.in_writer("b", "[ $(grep -cx 1 /scratch/count) = 2 ]")
    })?;
    let ahead = saved_lines("/data/count")? - saved_lines("/scratch/count")?;
    ensure!(ahead == 0 || ahead == 1, "the volumes differ by {ahead} lines");

    // A copy outlives its snapshot, and can be saved in turn.
    machine.cluster("snapshot delete prepared")?;
    machine.cluster("delete a")?;
    machine.in_writer("b", "echo second > /data/generation")?;
    machine.cluster("save b second")?;
    machine.cluster("export second second.isopod")?;
    assert_eq!(machine.path("second.isopod").metadata()?.mode() & 0o777, 0o600);
    machine.cluster("delete b")?;

    // Another machine has neither the image nor the mounted directory.
    let other = Machine::new()?;
    let file = machine.path("second.isopod");
    let bytes = fs::read(&file)?;
    fs::write(other.path("truncated"), &bytes[..bytes.len() / 2])?;
    other.refuses("import truncated", "is damaged: its checksum does not match")?;
    other.refuses("create c --from second", "snapshot second not found")?;
    other.cluster(&format!("import {}", file.display()))?;
    assert_eq!(other.json("snapshot list")?[0]["nodes"], json!(["server-1", "agent-1"]));
    fs::remove_dir(machine.path("shared"))?;
    other.cluster("create c --from second")?;
    assert_eq!(other.in_writer("c", "md5sum /data/large")?, checksum);
    assert_eq!(other.in_writer("c", "stat -c %u:%g /data/generation")?, "1000:2000");
    other.cluster("delete c")?;
    other.cluster("snapshot delete second")?;
    assert_eq!(fs::read_dir(other.path("state/snapshots"))?.count(), 0);
    other.wait_until_clean()
}
