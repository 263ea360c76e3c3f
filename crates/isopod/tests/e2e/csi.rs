//! CSI volumes: a driver registers, and pods write to its volumes.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, csi::Driver, until};
use std::fs;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// What a driver's attacher does: says that the volume is attached, once it is asked to attach it.
fn attach(cluster: &Cluster) -> Result<()> {
    let attached = "{\"status\":{\"attached\":true,\"attachmentMetadata\":{\"device\":\"sdx\"}}}";
    until("the volume is to be attached", MINUTE, || {
        let name = cluster.kubectl(&["get", "volumeattachments", "-o", "name"])?;
        ensure!(!name.is_empty());
        cluster.kubectl(&["patch", name.trim(), "--subresource=status", "--type=merge", "-p", attached])?;
        Ok(())
    })
}

/// Deletes the pod, and waits until its volume has left the node.
fn end_pod(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["delete", "pod", "writer", "--grace-period=1", "--timeout=60s"])?;
    until("the volume is detached", MINUTE, || {
        let left = cluster.kubectl(&["get", "volumeattachments", "-o", "name"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

#[test]
fn a_pod_writes_to_a_csi_volume() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let driver = Driver {
        name: "rows.example.com".into(),
        state: cluster.directory.path().join("driver"),
        kubelet: cluster.data_dir().join("kubelet"),
    };
    let manifest = include_str!("manifests/csi.yaml").replace("BUSYBOX", BUSYBOX);
    cluster.apply(&manifest)?;
    until("the missing driver is reported", MINUTE, || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=reason=FailedMount"])?;
        ensure!(
            events.contains("driver name rows.example.com not found in the list of registered CSI drivers")
        );
        Ok(())
    })?;
    // Ends with this process; the server's is another.
    let serving = driver.clone();
    std::thread::spawn(move || serving.run());
    attach(&cluster)?;
    let ready = ["wait", "pod/writer", "--for=condition=Ready", "--timeout=60s"];
    cluster.kubectl(&ready)?;
    let nodes = cluster.kubectl(&["get", "csinodes"])?;
    ensure!(nodes.lines().any(|line| line.starts_with("node-1") && line.contains(" 1 ")), "{nodes}");
    let kept = driver.state.join("volumes/rows-1/rows");
    let wait_for_rows = |what: &str, rows: &str| {
        until(what, MINUTE, || {
            let found = fs::read_to_string(&kept)?;
            ensure!(found == rows, "{found:?}");
            Ok(())
        })
    };
    wait_for_rows("what the pod writes is where the driver keeps it", "row\n")?;

    // A server that is killed finds the volume again, and takes it back when the pod ends.
    cluster.kill()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the pod still has its volume", MINUTE, || {
        ensure!(cluster.kubectl(&["exec", "writer", "--", "cat", "/data/rows"])? == "row\n");
        Ok(())
    })?;
    end_pod(&cluster)?;
    let calls = driver.calls();
    for method in ["NodeUnpublishVolume", "NodeUnstageVolume"] {
        let undone = |call: &String| call.starts_with(method) && call.contains("rows-1");
        ensure!(calls.iter().any(undone), "{method}: {calls:#?}");
    }
    cluster.apply(&manifest)?;
    attach(&cluster)?;
    cluster.kubectl(&ready)?;
    wait_for_rows("the next pod finds what the last one left", "row\nrow\n")?;
    end_pod(&cluster)
}
