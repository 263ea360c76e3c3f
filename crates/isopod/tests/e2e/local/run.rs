//! `isopod cluster run`: the command's exit code, and no cluster afterwards however it ends.

use super::Machine;
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Stdio};

const RUN: &str = "cluster run --server-arg=--disable-agent --";

#[test]
fn run_gives_the_command_a_cluster_and_returns_its_exit_code() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let script = "cat; kubectl get nodes -o name; echo $ISOPOD_CLUSTER; exit 7";
    let mut command = machine.isopod("cluster run --quiet --name job --agents 1 --");
    let finished = isopod_testkit::run(command.args(["sh", "-c", script]), Some("input\n"))?;
    ensure!(finished.out == "input\nnode/agent-1\nnode/server-1\njob\n", "{finished:?}");
    ensure!(finished.code == Some(7) && finished.err.is_empty(), "{finished:?}");
    machine.check_clean()?;
    for (line, code) in
        [(&*format!("{RUN} no-such-program"), 127), ("cluster run --from nothing -- true", 125)]
    {
        let finished = isopod_testkit::run(&mut machine.isopod(line), None)?;
        ensure!(finished.code == Some(code), "{finished:?}");
    }
    ensure!(!machine.path(".kube/config").exists());
    machine.check_clean()
}

/// Starts a script in a process group of its own, and waits for its first line.
fn start(machine: &Machine, script: &str) -> Result<(Child, Pid, BufReader<ChildStdout>)> {
    let mut command = machine.isopod(RUN);
    let mut child = command.args(["sh", "-c", script]).process_group(0).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(child.stdout.take().context("a pipe")?);
    ensure!(output.read_line(&mut String::new())? > 0, "the command did not start");
    let pid = Pid::from_raw(child.id().try_into()?);
    Ok((child, pid, output))
}

#[test]
fn the_cluster_is_deleted_after_a_signal() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let cleans_up =
        "trap 'trap \"\" TERM; kubectl get --raw /readyz; exit 3' TERM; echo; sleep 600 >&- & wait";
    let (mut child, pid, mut output) = start(&machine, cleans_up)?;
    kill(pid, Signal::SIGTERM)?;
    let mut rest = String::new();
    output.read_to_string(&mut rest)?;
    ensure!(rest == "ok" && child.wait()?.code() == Some(3), "{rest}");
    machine.check_clean()?;

    // A test that a shell starts in the background inherits an ignored SIGINT.
    let (mut child, pid, _) = start(&machine, "exec env --default-signal=INT sh -c 'echo; exec sleep 60'")?;
    killpg(pid, Signal::SIGINT)?;
    ensure!(child.wait()?.code() == Some(130));
    machine.check_clean()?;

    for kill_9 in [kill::<Signal>, killpg::<Signal>] {
        let (mut child, pid, mut output) = start(&machine, "echo; exec sleep 600")?;
        kill_9(pid, Signal::SIGKILL)?;
        child.wait()?;
        // The pipe ends when the command is gone too.
        output.read_to_string(&mut rest)?;
        machine.wait_until_clean()?;
    }
    Ok(())
}
