//! Faults of the machine, on a server and an agent at once.
//!
//! Invariant: within a minute of such a fault, the node starts pods, or `isopod status` fails on it and names the fault. The
//! other nodes start pods meanwhile.

use crate::cluster::TestCluster;
use crate::node::TestNode;
use crate::plan::{NODES, other_server};
use crate::{RECOVERY_MAX, TIMEOUT, readiness, workload};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run, run_ok, until};
use nix::sys::signal::{Signal, kill};
use std::fmt;
use std::time::Instant;

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MachineFault {
    StallDisk,
    BreakDisk,
    LoseFiles,
    StickShim,
    ExhaustDescriptors,
    ExhaustPids,
    ChangeHost,
}

impl fmt::Display for MachineFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StallDisk => "freeze the disk",
            Self::BreakDisk => "make the disk reject writes",
            Self::LoseFiles => "damage the files that can be rebuilt",
            Self::StickShim => "suspend a shim and restart the process",
            Self::ExhaustDescriptors => "use up the file descriptors",
            Self::ExhaustPids => "use up the PIDs",
            Self::ChangeHost => "delete the bridge, the routes and the rules",
        })
    }
}

/// The cgroup with a PID limit, for either version of cgroups.
const LIMITED: &str =
    "root=/sys/fs/cgroup/pids; [ -d $root ] || root=/sys/fs/cgroup; limited=$root/limited-$PID";

impl MachineFault {
    /// Scripts that run on the node's host, in its data directory, with the PID of its process in `PID`.
    pub(crate) fn scripts(self) -> [String; 2] {
        match self {
            Self::StallDisk => ["fsfreeze --freeze ..".into(), "fsfreeze --unfreeze ..".into()],
            // ext4 refuses writes to an immutable file even through a descriptor that is open.
            Self::BreakDisk => ["+", "-"].map(|sign| format!("chattr {sign}i kubelet kubelet/pods $(ls -d etcd etcd/wal-*)")),
            Self::LoseFiles => {
                let files = "network runtime/containers/*/record.json runtime/sandboxes/*/record.json pki/kubelet.* runs.log";
                [format!("find {files} -type f 2>/dev/null | xargs truncate --size=7"), String::new()]
            }
            Self::StickShim => Default::default(),
            Self::ExhaustDescriptors => {
                ["3", "$(prlimit --pid $PID --nofile --output=HARD --noheadings --raw)"].map(|soft| format!("prlimit --pid $PID --nofile={soft}:"))
            }
            Self::ExhaustPids => [
                format!("{LIMITED}; mkdir $limited; echo 1 > $limited/pids.max; echo $PID > $limited/cgroup.procs"),
                format!("{LIMITED}; [ ! -d $root/init ] || root=$root/init; echo $PID > $root/cgroup.procs; rmdir $limited"),
            ],
            Self::ChangeHost => [
                "ip route flush root 10.42.0.0/16; ip link delete isopod0; nft flush ruleset; echo 0 > /proc/sys/net/ipv4/ip_forward".into(),
                String::new(),
            ],
        }
    }

    /// What `isopod status` must say; `None` if the node must heal by itself.
    fn problem(self) -> Option<&'static str> {
        match self {
            Self::StallDisk | Self::BreakDisk => Some("disk"),
            Self::ExhaustDescriptors => Some("file descriptors"),
            Self::ExhaustPids => Some("PIDs"),
            Self::LoseFiles | Self::StickShim | Self::ChangeHost => None,
        }
    }

    fn restarts(self) -> bool {
        matches!(self, Self::LoseFiles | Self::StickShim)
    }
}

pub(crate) fn shell(node: &TestNode, script: &str) -> Result<()> {
    // `ip netns exec` mounts a /sys without cgroups.
    let mut command = std::process::Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", node.host.namespace)).args(["sh", "-ec", script]);
    run_ok(command.current_dir(node.data_dir()).env("PID", node.pid().unwrap_or_default().to_string()))
        .map(drop)
}

fn check_status(node: &TestNode, problem: &str, since: Instant) -> Result<()> {
    let mut command = std::process::Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", node.host.namespace)).arg(node.binary());
    command.args(["status", "--timeout-seconds=8", "--data-dir"]).arg(node.data_dir());
    let what = format!("`isopod status` on {} names the fault", node.name);
    until(&what, RECOVERY_MAX.saturating_sub(since.elapsed()), || {
        let status = run(&mut command, None)?;
        let mut problems = status.out.lines().filter(|line| line.starts_with("problem"));
        ensure!(!status.ok && problems.any(|line| line.contains(problem)), "{}{}", status.out, status.err);
        Ok(())
    })
}

fn check(cluster: &mut TestCluster, fault: MachineFault, nodes: [usize; 2], churn: usize) -> Result<()> {
    let (since, server) = (Instant::now(), other_server(nodes[0]));
    let mut working: Vec<usize> = (0..NODES).collect();
    if let Some(problem) = fault.problem() {
        working.retain(|node| !nodes.contains(node));
        // A write and a new pod, without which a disk that rejects writes does no harm.
        workload::delete_pods(cluster, churn);
        nodes.iter().try_for_each(|node| check_status(&cluster.nodes[*node], problem, since))?;
    }
    if matches!(fault, MachineFault::StallDisk | MachineFault::BreakDisk) {
        let has_it = |node: usize| cluster.nodes[node].has_virtual_ip();
        until("another server takes over the virtual IP", TIMEOUT, || {
            ensure!(!has_it(nodes[0]) && (has_it(server) || has_it(other_server(server))));
            Ok(())
        })?;
    }
    let started = readiness::check(cluster, server, &working);
    cluster.check_processes()?;
    started.map(drop)
}

/// Injects the fault on `agent` and on the server that holds the virtual IP, checks the invariant, and heals the fault.
pub(crate) fn inject(
    cluster: &mut TestCluster,
    fault: MachineFault,
    agent: usize,
    churn: usize,
) -> Result<()> {
    let (nodes, [begin, end]) = ([cluster.virtual_ip_holder()?, agent], fault.scripts());
    let mut stuck = Vec::new();
    let injected = nodes.iter().try_for_each(|node| {
        let node = &mut cluster.nodes[*node];
        if fault == MachineFault::StickShim {
            // The oldest is the parent of the others.
            let shim = node.shims()?.into_iter().max().context("no shim")?;
            kill(shim, Signal::SIGSTOP)?;
            stuck.push(shim);
        }
        if fault.restarts() {
            node.kill();
        }
        shell(node, &begin)?;
        if fault.restarts() { node.launch(&[]) } else { Ok(()) }
    });
    let checked = injected.and_then(|()| check(cluster, fault, nodes, churn));
    // Also after a failure: a process that writes to a frozen disk cannot be killed.
    let healed = nodes.map(|node| shell(&cluster.nodes[node], &end));
    for shim in stuck {
        let _ = kill(shim, Signal::SIGCONT);
    }
    checked.and(healed.into_iter().collect())
}
