//! Adding, stopping, partitioning and removing nodes.

use super::{LIMIT, Machine};
use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{run_ok, until};

/// Whether the node reaches the API server of server-1.
fn reaches_server(machine: &Machine, node: &str) -> Result<bool> {
    let server = &machine.json("node list")?[0]["address"];
    let url = format!("https://{}:6443/livez", server.as_str().unwrap_or_default());
    Ok(machine
        .cluster(&format!("node exec default {node} -- curl -sk --noproxy * --connect-timeout 0.5 {url}"))
        .is_ok())
}

#[test]
fn an_agent_is_added_partitioned_stopped_and_removed() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    machine.cluster("create --node-memory 512Mi")?;
    ensure!(machine.cluster("node add default --zone z")? == "agent-1\n");
    let line = "get nodes -l topology.kubernetes.io/zone=z -o jsonpath={.items[*].status.capacity.memory}";
    ensure!(machine.kubectl("default", line)? == "512Mi");
    machine.refuses("node add default agent-1", "already has a node agent-1")?;
    let status = || anyhow::Ok(machine.json("node list")?[1]["status"].clone());

    machine.cluster("node partition default agent-1")?;
    ensure!(status()? == "Partitioned" && !reaches_server(&machine, "agent-1")?);
    machine.cluster("node heal default agent-1")?;
    until("the agent reaches the server", LIMIT, || {
        ensure!(reaches_server(&machine, "agent-1")?);
        Ok(())
    })?;

    machine.cluster("node stop default agent-1 --kill")?;
    machine.cluster("start")?;
    ensure!(status()? == "Stopped");
    machine.cluster("node start default agent-1")?;
    ensure!(status()? == "Running");

    machine.refuses("node remove default server-1", "only server")?;
    machine.cluster("node remove default agent-1")?;
    ensure!(machine.kubectl("default", "get nodes -o name")? == "node/server-1\n");
    ensure!(status()?.is_null() && !machine.path("state/clusters/default/nodes/agent-1").exists());
    Ok(())
}

#[test]
fn a_cluster_grows_to_three_servers_and_survives_losing_the_first() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    machine.cluster("create")?;
    machine.refuses("node add default --server --timeout 1ms", "timed out")?;
    ensure!(machine.json("node list")?[1].is_null());
    for _ in 0..2 {
        machine.cluster("node add default --server")?;
    }
    machine.cluster("node stop default server-1 --kill")?;
    until("the kubeconfig leads to another server", LIMIT, || {
        machine.kubectl("default", "label namespace default survived=yes --overwrite")
    })?;
    machine.refuses("node remove default server-2", "quorum")?;
    machine.cluster("node remove default server-1")?;
    let members = machine.cluster("node exec default server-2 -- /opt/isopod/isopod member list")?;
    ensure!(members.matches("healthy").count() == 2 && !members.contains("server-1"), "{members}");
    Ok(())
}

#[test]
fn a_node_with_another_directory_at_a_shared_path_gets_no_pod_of_its_volumes() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    machine.import_busybox()?;
    std::fs::create_dir(machine.path("export"))?;
    machine.cluster("create a --agents 2 --mount export:/mnt/nfs")?;
    machine.cluster("node exec a agent-1 -- mount -t tmpfs other /mnt/nfs")?;
    let manifest = format!(
        "{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: nfs}}, provisioner: isopod.io/local,
          parameters: {{path: /mnt/nfs, shared: 'true'}}}}
---
{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: files}},
  spec: {{storageClassName: nfs, accessModes: [ReadWriteMany], resources: {{requests: {{storage: 1Mi}}}}}}}}
---
{{apiVersion: apps/v1, kind: DaemonSet, metadata: {{name: web}}, spec: {{selector: {{matchLabels: {{app: web}}}}, template: {{
  metadata: {{labels: {{app: web}}}},
  spec: {{volumes: [{{name: data, persistentVolumeClaim: {{claimName: files}}}}], containers: [{{name: main, image: '{}',
    env: [{{name: NODE, valueFrom: {{fieldRef: {{fieldPath: spec.nodeName}}}}}}],
    command: [sh, -c, 'touch /data/$NODE; sleep 3600'], volumeMounts: [{{name: data, mountPath: /data}}]}}]}}}}}}}}",
        crate::BUSYBOX
    );
    std::fs::write(machine.path("web.yaml"), manifest)?;
    machine.kubectl("a", "apply -f web.yaml")?;
    let written_by = |nodes: &str| {
        until(nodes, LIMIT, || {
            let found = run_ok(machine.command("sh").args(["-c", "echo $(ls export/pvc-*)"]))?;
            ensure!(found.trim() == nodes, "{found}");
            Ok(())
        })
    };
    written_by("agent-2 server-1")?;
    let events = machine.kubectl("a", "events --for=storageclass/nfs")?;
    ensure!(
        events.contains("node agent-1: /mnt/nfs is not the directory that node agent-2 has there"),
        "{events}"
    );
    machine.cluster("node exec a agent-1 -- umount /mnt/nfs")?;
    written_by("agent-1 agent-2 server-1")?;

    // A copy has the same files, and is another directory all the same.
    let copy = "cp -a /mnt/nfs /var/copy && mount --bind /var/copy /mnt/nfs";
    run_ok(machine.isopod("cluster node exec a agent-2 -- sh -c").arg(copy))?;
    until("the copy is reported", LIMIT, || {
        let status = isopod_testkit::run(
            &mut machine
                .isopod("cluster node exec a server-1 -- /opt/isopod/isopod status --timeout-seconds=20"),
            None,
        )?;
        ensure!(status.out.contains("node agent-2 has pods with volumes in /mnt/nfs"), "{status:?}");
        Ok(())
    })
}
