//! What the supervisor does for a cluster's nodes: isolation, limits, restarts and freezing.

use super::{LIMIT, Machine};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_local_cluster::{Client, ClusterDir, Error, NodeStatus, StateDir, StopMode};
use isopod_testkit::{Finished, run, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

fn default_cluster(machine: &Machine) -> Result<ClusterDir> {
    Ok(StateDir::new(machine.path("state")).cluster(&"default".parse()?))
}

fn server(cluster: &ClusterDir) -> Result<NodeStatus> {
    Client::connect(cluster)?.status()?.nodes.pop().context("no node is running")
}

fn in_node(machine: &Machine, script: &str) -> Result<Finished> {
    run(machine.isopod("cluster node exec default server-1 -- sh -c").arg(script), None)
}

fn wait_for_api(machine: &Machine) -> Result<()> {
    until("the API server answers", LIMIT, || machine.kubectl("default", "get --raw /readyz").map(drop))
}

#[test]
fn a_node_is_confined_and_restarts_after_a_crash() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    ["in", "out"].iter().try_for_each(|name| std::fs::create_dir(machine.path(name)))?;
    machine.cluster("create --node-memory 384Mi --mount out:/work --mount in:/work/in:ro")?;
    let cluster = default_cluster(&machine)?;

    let written = in_node(&machine, "echo a > /kept && echo b > /run/lost && echo c > /work/shared")?;
    ensure!(written.ok, "{written:?}");
    ensure!(cluster.node(&server(&cluster)?.name).host_path("/kept").exists());
    ensure!(machine.path("out/shared").exists());
    for path in ["/work/in", "/usr", "/opt/isopod/isopod"] {
        ensure!(in_node(&machine, &format!("test -e {path} && ! test -w {path}"))?.ok, "{path} is writable");
    }
    ensure!(!in_node(&machine, &format!("test -e {}", machine.path("state").display()))?.ok);
    let allocate =
        "echo 1000 > /proc/self/oom_score_adj; dd if=/dev/zero of=/dev/null bs=400M count=1; echo $?";
    let allocated = in_node(&machine, allocate)?;
    ensure!(allocated.out == "137\n", "{allocated:?}");

    let before = server(&cluster)?;
    kill(Pid::from_raw(before.pid.context("the node has exited")?), Signal::SIGKILL)?;
    until("the node has restarted", LIMIT, || {
        let now = server(&cluster)?;
        ensure!(now.exits == before.exits + 1 && now.pid.is_some(), "{now:?}");
        Ok(())
    })?;
    wait_for_api(&machine)?;
    ensure!(in_node(&machine, "test -e /kept && ! test -e /run/lost")?.ok);
    Ok(())
}

#[test]
fn a_cluster_is_frozen_until_the_last_client_leaves_and_can_be_deleted_meanwhile() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    machine.cluster("create")?;
    let cluster = default_cluster(&machine)?;
    let freeze = || Client::connect(&cluster)?.freeze();

    let (first, second) = (freeze()?, freeze()?);
    drop(first);
    let url = format!("https://127.0.0.1:{}/livez", second.status.api_port);
    let probe = run(machine.command("curl").args(["-skS", "--noproxy", "*", "-m", "0.3", &url]), None)?;
    ensure!(probe.err.starts_with("curl: (28)"), "no timeout: {probe:?}");
    let refused = Client::connect(&cluster)?.stop_node(&second.status.nodes[0].name, StopMode::Kill);
    ensure!(matches!(&refused, Err(Error::Supervisor(text)) if text.contains("being saved")), "{refused:?}");
    drop(second);
    wait_for_api(&machine)?;

    let _frozen = freeze()?;
    machine.cluster("delete")?;
    machine.check_clean()
}
