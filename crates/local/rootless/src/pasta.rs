//! Connects the network namespace to the outside with pasta(1), which opens a socket on the host for each connection.
//!
//! The node's addresses are fixed, so it starts offline and does not notice when the host's change. By default pasta
//! leads the gateway's address and the namespace's loopback ports to the host's loopback; both are turned off.

use crate::helper::{self, HelperKind};
use crate::state::StateDir;
use anyhow::{Context, Result};
use isopod_installation::process::Process;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The node IP, as in rootless k3s.
pub(super) const NODE_IP: Ipv4Addr = Ipv4Addr::new(10, 41, 0, 100);
/// pasta forwards DNS queries for this address to the host's first nameserver.
pub(super) const NAMESERVER: Ipv4Addr = Ipv4Addr::new(10, 41, 0, 3);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 41, 0, 2);
const TUN: &str = "/dev/net/tun";

const INTERFACE: [&str; 7] =
    ["--config-net", "--ipv4-only", "--no-dhcp", "--ns-ifname=eth0", "--netmask=24", "--mtu=1500", "--quiet"];
/// pasta wants an interface of the host to copy settings from, and by default one with a default route.
const TEMPLATE: [&str; 2] = ["--interface=lo", "--mac-addr=9a:55:9a:55:9a:55"];
const ISOLATION: [&str; 5] =
    ["--no-map-gw", "--tcp-ports=none", "--udp-ports=none", "--tcp-ns=none", "--udp-ns=none"];

/// The program, if it can work on this host.
pub(super) fn find() -> Result<PathBuf> {
    let program = helper::find_program("pasta", "passt")?;
    std::fs::File::options()
        .read(true)
        .write(true)
        .open(TUN)
        .with_context(|| format!("--rootless needs {TUN} (as root, run `modprobe tun; chmod 0666 {TUN}`)"))?;
    Ok(program)
}

/// Starts pasta for the namespaces of `member`. It goes to the background once the interface is up.
pub(super) fn start(program: &Path, state: &StateDir, member: Process) -> Result<()> {
    let pid_file = state.pid_file(HelperKind::Pasta);
    // Some versions do not truncate it.
    let _ = std::fs::remove_file(&pid_file);
    let mut command = Command::new(program);
    command.args(INTERFACE).args(TEMPLATE).args(ISOLATION);
    for (flag, address) in [("address", NODE_IP), ("gateway", GATEWAY), ("dns-forward", NAMESERVER)] {
        command.arg(format!("--{flag}={address}"));
    }
    // Not by PID, for which pasta would need ptrace access to `member`: Debian 12's AppArmor profile lets it open
    // namespaces but not trace. As standard streams, because newer versions close all other descriptors.
    let namespace = |kind: &str| {
        let path = format!("/proc/{}/ns/{kind}", member.pid);
        std::fs::File::open(&path).with_context(|| format!("failed to open {path}"))
    };
    command.stdin(namespace("user")?).stdout(namespace("net")?);
    command.args(["--userns=/proc/self/fd/0", "--netns=/proc/self/fd/1", "--no-netns-quit"]);
    helper::run(command.arg("--pid").arg(&pid_file))?;
    let pid = std::fs::read_to_string(&pid_file).ok().and_then(|text| text.trim().parse().ok());
    state.record(HelperKind::Pasta, pid.and_then(Process::with_pid).context("pasta exited during startup")?)
}
