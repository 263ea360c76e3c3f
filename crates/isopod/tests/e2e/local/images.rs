//! The image store that local clusters share.

use super::{LIMIT, Machine};
use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{busybox, run, run_ok, until};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const APP: &str = "docker.io/library/app:1";

/// `isopod cluster load LINE` on a machine whose only engine is a stand-in for Podman with a version of `app:1`.
fn load(machine: &Machine, version: &str, line: &str) -> Result<Command> {
    let image = busybox("localhost/app:1")?.file("/version", version, 0o644);
    let (archive, podman) = (image.write(machine.home.path())?, machine.path("podman"));
    let script = format!(
        "#!/bin/sh\n[ \"$*\" = 'save app:1' ] && exec /bin/cat '{}'\necho image not known >&2; exit 125\n",
        archive.display()
    );
    std::fs::write(&podman, script)?;
    std::fs::set_permissions(&podman, PermissionsExt::from_mode(0o755))?;
    let mut command = machine.command("env");
    command.arg(format!("PATH={}", machine.home.path().display())).arg(crate::binary());
    command.args(["cluster", "load"]).args(line.split_whitespace());
    Ok(command)
}

/// The version that a new pod on the node finds.
fn version_on(machine: &Machine, cluster: &str, node: &str, pod: &str) -> Result<String> {
    let overrides = format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#);
    let line = format!("run {pod} --image=app:1 --restart=Never --overrides={overrides} -- cat /version");
    machine.kubectl(cluster, &line)?;
    until("the pod has finished", LIMIT, || {
        let phase = machine.kubectl(cluster, &format!("get pod {pod} -o jsonpath={{.status.phase}}"))?;
        ensure!(phase == "Succeeded");
        Ok(())
    })?;
    Ok(machine.kubectl(cluster, &format!("logs {pod}"))?.trim().to_owned())
}

fn fails(mut command: Command, message: &str) -> Result<()> {
    let finished = run(&mut command, None)?;
    ensure!(!finished.ok && finished.err.contains(message), "{finished:?}");
    Ok(())
}

#[test]
fn a_loaded_image_is_on_every_node_and_is_kept_while_in_use() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    machine.cluster("create a --agents 1")?;
    let reasons = "docker is not installed; podman (exit status: 125): image not known";
    fails(load(&machine, "1", "app:1 other")?, reasons)?;
    ensure!(!run_ok(&mut machine.isopod("image list"))?.contains(APP));
    ensure!(run_ok(&mut load(&machine, "1", "app:1")?)?.trim() == APP);
    ensure!(version_on(&machine, "a", "server-1", "first")? == "1");
    ensure!(version_on(&machine, "a", "agent-1", "second")? == "1");

    machine.cluster("save a prepared")?;
    machine.cluster("stop a")?;
    fails(machine.isopod("image rm app:1"), "is used by a container in cluster a")?;
    machine.cluster("delete a")?;
    run_ok(&mut load(&machine, "2", "app:1")?)?;
    machine.cluster("create b --from prepared")?;
    ensure!(version_on(&machine, "b", "agent-1", "third")? == "1");

    run_ok(&mut machine.isopod("image rm app:1"))?;
    ensure!(run_ok(&mut machine.isopod("image list"))?.lines().count() == 1);
    ensure!(version_on(&machine, "b", "server-1", "fourth")? == "1");
    run_ok(&mut load(&machine, "3", "app:1")?)?;
    ensure!(version_on(&machine, "b", "agent-1", "fifth")? == "3");
    Ok(())
}

#[test]
fn the_demo_runs_in_a_local_cluster() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    fails(machine.isopod("demo --cluster a"), "cluster a")?;
    machine.cluster("create a --agents 1")?;
    let output = run_ok(&mut machine.isopod("demo --cluster a"))?;
    ensure!(output.matches("× isopod-demo-").count() > 1, "{output}");
    Ok(())
}
