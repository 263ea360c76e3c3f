//! Upgrades that are refused or rolled back, and who may upgrade a node.

use super::{Machine, TIMEOUT, broken_release, contains, copy, next_release, release_without};
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Lan, run, until};
use serde_json::json;
use std::path::Path;

fn check_refusals(server: &Machine, crashing: &Path) -> Result<()> {
    let file = crashing.with_file_name("other");
    std::fs::write(&file, "#!/bin/sh\necho isopod 9.0.0\n")?;
    server.failed_upgrade(&file, &[], "is not an ELF executable")?;
    let mut foreign = std::fs::read(crashing)?;
    foreign[18] = 243;
    std::fs::write(&file, foreign)?;
    server.failed_upgrade(&file, &[], "not for riscv64")?;
    server.failed_upgrade(Path::new("/bin/true"), &[], "is not an isopod binary")?;
    let earlier = broken_release(&server.directory, "earlier", "{} else return puts(\"isopod 0.0.1\") < 0")?;
    server.failed_upgrade(&earlier, &[], "is a release without `isopod upgrade`")?;
    server.failed_upgrade(crashing, &["--sha256", &"0".repeat(64)], "is not in --sha256")?;
    server.failed_upgrade(crashing, &["--skip=node-9"], "has no node node-9")?;
    Ok(())
}

/// Version 0.2 does not know the paths of StorageClasses.
fn check_downgrade_with_a_class_path(server: &Machine) -> Result<()> {
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"]});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "slow", "annotations": {"isopod.io/path": "/mnt/slow"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": "/mnt/slow/slow"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}}}});
    let file = server.directory.join("volume.json");
    std::fs::write(&file, volume.to_string())?;
    server.kubectl(&format!("create -f {}", file.display()))?;
    let old =
        broken_release(&server.directory, "previous", r#"{} else return puts("isopod 0.2.0\nupgrade") < 0"#)?;
    server.failed_upgrade(&old, &[], "for lost, such as slow (1 in all)")?;
    server.kubectl("delete pv slow").map(drop)
}

/// Nodes may read a server's files, and nobody can write them through the API.
fn check_access(server: &Machine) -> Result<()> {
    std::fs::write(server.directory.join("data/upgrade/files/sample"), "content")?;
    let (path, node) = ("/isopod/upgrade/sample/0", "--as=system:node:node-2 --as-group=system:nodes");
    contains(&server.kubectl(&format!("get --raw {path} {node}"))?, "content")?;
    for (line, error) in [
        (format!("get --raw {path} --as=kube-apiserver-kubelet-client"), "Forbidden"),
        (format!("create --raw {path} -f /dev/null {node}"), "Forbidden"),
        (format!("create --raw {path} -f /dev/null"), "MethodNotAllowed"),
        (format!("create --raw /api/v1/nodes/node-2/proxy{path} -f /dev/null"), "NotFound"),
        (format!("-n kube-system create configmap isopod-upgrade {node}"), "forbidden"),
        ("get --raw /isopod/upgrade/..%2F..%2Fadmin.kubeconfig/0".to_owned(), "NotFound"),
    ] {
        contains(&run(&mut server.kubectl_command(&line), None)?.err, error)?;
    }
    Ok(())
}

/// The CAs that agents trust can be changed only by a cluster administrator.
fn check_node_settings(server: &Machine) -> Result<()> {
    server.kubectl("-n kube-system create rolebinding editor --clusterrole=cluster-admin --user=editor")?;
    server.kubectl("create clusterrolebinding owner --clusterrole=cluster-admin --user=owner")?;
    let patch = r#"-n kube-system patch configmap isopod-node-settings --dry-run=server -p {"data":{"serving-ca.crt":""}}"#;
    until("the patch is refused", TIMEOUT, || {
        let refused = run(&mut server.kubectl_command(&format!("{patch} --as=editor")), None)?;
        contains(&refused.err, "must have cluster-admin privileges")
    })?;
    until("the patch is accepted", TIMEOUT, || server.kubectl(&format!("{patch} --as=owner"))).map(drop)
}

/// An order is ignored without the signature, even if it comes from a real server.
fn check_unsigned_order(server: &Machine, agent: &Machine) -> Result<()> {
    let id = "0e2c8d0e-5f0a-4b6e-9d53-3f6f1f1f7a10";
    let order = r#"{"nodes":["node-2"],"action":"Report","expires":"2999-01-01T00:00:00Z"}"#;
    std::fs::write(
        server.directory.join(format!("data/upgrade/files/order-{id}")),
        format!("AAAA\n{order}"),
    )?;
    let path = server.directory.join("announcement");
    std::fs::write(&path, format!(r#"{{"id":"{id}","server":"node-1","node":"node-2"}}"#))?;
    server
        .kubectl(&format!("-n kube-system create configmap isopod-upgrade --from-file={}", path.display()))?;
    until("the agent ignores the order", TIMEOUT, || {
        contains(
            &std::fs::read_to_string(agent.directory.join("log"))?,
            "is not signed by the cluster's serving CA",
        )
    })?;
    server.kubectl("-n kube-system delete configmap isopod-upgrade").map(drop)
}

#[test]
fn a_failed_upgrade_is_rolled_back() -> Result<()> {
    sandbox!();
    let (directory, mut lan) = (tempfile::tempdir()?, Lan::new()?);
    let directory = directory.path();
    let old = copy(binary(), directory.join("old"))?;
    let mut server = Machine::install(&mut lan, &old, "node-1")?;
    server.start("up", &[])?;
    let mut agent = Machine::install(&mut lan, &old, "node-2")?;
    let mut opted_out = Machine::install(&mut lan, &old, "node-3")?;
    for (machine, flag) in [
        (&mut agent, "--register-with-taints=a=b:PreferNoSchedule"),
        (&mut opted_out, "--allow-remote-upgrade=false"),
    ] {
        machine.start("agent", &[server.join_flags(&["--node"])?, vec![flag.to_owned()]].concat())?;
    }
    server.deploy(3)?;
    let machines = [&server, &agent, &opted_out];
    let pids = || machines.iter().map(|machine| machine.pid()).collect::<Result<Vec<_>>>();
    let before = (server.containers()?, pids()?);

    let crashing = broken_release(directory, "crashing", "raise(SIGKILL)")?;
    check_refusals(&server, &crashing)?;
    check_downgrade_with_a_class_path(&server)?;
    check_access(&server)?;
    check_node_settings(&server)?;
    check_unsigned_order(&server, &agent)?;
    agent.failed_upgrade(&crashing, &[], "run this command on a server")?;

    server.failed_upgrade(&crashing, &[], "rolled back: node-1: the binary exited (signal: 9")?;
    let hanging = broken_release(directory, "hanging", "pause()")?;
    agent.failed_upgrade(&hanging, &["--local", "--timeout=500ms"], "not healthy within 500ms")?;

    // The server passes, and is rolled back because the agent does not.
    let incompatible = release_without(directory, "register-with-taints")?;
    let failed = server.failed_upgrade(&incompatible, &[], "rolled back: node-2: the binary exited")?;
    contains(&failed.out, "node-1: upgraded")?;
    contains(&failed.out, "node-1: rolled back")?;
    for machine in machines {
        machine.check_runs(&old)?;
    }

    let new = next_release(directory)?;
    let output = server.upgrade(&new, &["--skip=node-2"])?;
    contains(&output, "node-3: not upgraded: it runs with --allow-remote-upgrade=false")?;
    for (machine, release) in machines.into_iter().zip([&new, &old, &old]) {
        machine.check_runs(release)?;
    }
    ensure!((server.containers()?, pids()?) == before, "a container or a process was replaced");
    Ok(())
}
