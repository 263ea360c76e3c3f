//! What users of kind and k3d expect of local clusters.

use super::Machine;
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

#[test]
fn create_names_the_context_that_stays_current() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    std::fs::create_dir(machine.path(".kube"))?;
    std::fs::write(machine.path(".kube/config"), "current-context: production\n")?;
    let finished =
        isopod_testkit::run(&mut machine.isopod("cluster create dev --server-arg=--disable-agent"), None)?;
    let hint = "still \"production\"; to switch: kubectl config use-context isopod-dev";
    ensure!(finished.ok && finished.err.contains(hint), "{finished:?}");
    Ok(())
}

#[test]
fn a_killed_run_ends_what_its_command_started_and_nothing_else() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let mut bystander = machine.command("sleep").arg("600").spawn()?;
    // An orphan in a session of its own, with a child.
    let script = "(setsid sh -c 'sleep 600 & echo $!; wait' &); sleep 600";
    for kill_9 in [kill::<Signal>, killpg::<Signal>] {
        let mut command = machine.isopod("cluster run --server-arg=--disable-agent -- sh -c");
        let mut run = command.arg(script).process_group(0).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(run.stdout.take().context("a pipe")?).read_line(&mut line)?;
        let descendant = Pid::from_raw(line.trim().parse()?);
        kill_9(Pid::from_raw(run.id().try_into()?), Signal::SIGKILL)?;
        run.wait()?;
        machine.wait_until_clean()?;
        ensure!(kill(descendant, None::<Signal>).is_err(), "the command's descendant is running");
    }
    ensure!(bystander.try_wait()?.is_none(), "another process was killed");
    bystander.kill()?;
    bystander.wait()?;
    Ok(())
}

#[test]
fn a_cluster_is_created_from_a_kind_file() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let file = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nname: dev\n\
                networking: {podSubnet: 10.244.0.0/16, serviceSubnet: 10.96.0.0/16}\n\
                featureGates: {MaxUnavailableStatefulSet: true}\n\
                nodes: [{role: control-plane}, {role: worker, labels: {tier: back}}]\n";
    std::fs::write(machine.path("kind.yaml"), file)?;
    machine.cluster("create --config kind.yaml")?;
    let nodes = machine.kubectl("dev", "get nodes -l tier=back -o name")?;
    ensure!(nodes.trim() == "node/agent-1", "{nodes}");
    let address = machine.kubectl("dev", "get service kubernetes -o jsonpath={.spec.clusterIP}")?;
    ensure!(address.trim() == "10.96.0.1", "{address}");
    Ok(())
}
