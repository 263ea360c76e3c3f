//! A cluster that cannot be created: a clear error, and nothing left behind or changed.

use super::{LIMIT, Machine};
use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{eventually, run_ok};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// No node gets Ready without a CNI plugin.
const NEVER_READY: &str = "create --server-arg=--cni-conf-dir=/etc/cni/net.d";

#[test]
fn a_refused_or_failed_creation_leaves_nothing() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let _other_program = machine.host.listen("127.0.0.1:8080")?;
    std::fs::write(machine.path("broken"), "[")?;
    for (line, message) in [
        ("create A_b", "invalid name"),
        ("create --node-memory 1Pi", "not enough memory for node server-1"),
        ("create --node-cpus 100000", "not enough CPUs for node server-1"),
        ("create --server-arg=--data-dir=/x", "--data-dir cannot be passed"),
        ("create --publish 8080:80", "8080"),
        ("create --api-port 8080", "port 8080 is not available"),
        ("create --server-arg=--audit-policy-file=/nothing", "failed to read /nothing"),
        (&format!("{NEVER_READY} --timeout 100ms"), "timed out after 100ms"),
        ("create --server-arg=--disable-agent --kubeconfig broken", "broken is not valid"),
        ("stop", "cluster default not found"),
    ] {
        machine.refuses(line, message)?;
        machine.check_clean()?;
    }
    ensure!(!machine.path(".kube").exists());

    machine.cluster("create --server-arg=--disable-agent")?;
    machine.refuses("create", "cluster default already exists")?;
    machine.kubectl("default", "get serviceaccount default")?;

    std::fs::create_dir(machine.path("small"))?;
    run_ok(machine.command("mount").args(["-t", "tmpfs", "-o", "size=8m", "small", "small"]))?;
    machine.refuses("create --clusters-dir small/state", "not enough disk space for 1 node")?;
    ensure!(!machine.path("small/state").exists());
    run_ok(machine.command("umount").arg("small")).map(drop)
}

#[test]
fn an_interrupted_creation_leaves_nothing() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let mut child = machine.isopod(&format!("cluster {NEVER_READY}")).spawn()?;
        eventually("the API server is ready", LIMIT, || {
            machine.path("state/clusters/default/kubeconfig").exists()
        })?;
        kill(Pid::from_raw(child.id().try_into()?), signal)?;
        ensure!(!child.wait()?.success());
        if signal == Signal::SIGINT { machine.check_clean() } else { machine.wait_until_clean() }?;
    }
    Ok(())
}
