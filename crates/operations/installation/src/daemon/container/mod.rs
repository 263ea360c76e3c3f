//! Runs a server or agent as the main process of a container.
//!
//! A container has no init system, so the process does that work first: it prepares the [mounts] and the [cgroups], and
//! stays behind as [init] while a child runs the node.
//!
//! Mounts and namespaces change only if `ISOPOD_CONTAINER` is set, as it is in the image. A container is not detected,
//! because one with its own init system, such as LXC, must be treated as a host.

mod cgroups;
mod init;
mod mounts;

use crate::process::pause;
use anyhow::{Context, Result, ensure};
use isopod_cli::flags::FlagValues;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The environment variable that asks for a container to be prepared.
const VARIABLE: &str = "ISOPOD_CONTAINER";
/// The kernel's constant inode number of the host's PID namespace.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// `CAP_NET_ADMIN` and `CAP_SYS_ADMIN`, which engines grant only on request.
const CAPABILITIES: u64 = (1 << 12) | (1 << 21);
/// How long to wait for a token that the server's container, started at the same time, has yet to write.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Prepares the container for a server or agent with these flags, and returns in a child process. Does nothing on a
/// host. The process must have one thread.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub fn enter(runs_node: bool, values: &FlagValues) -> Result<()> {
    let is_requested = std::env::var_os(VARIABLE).is_some_and(|value| !value.is_empty());
    if runs_node && !is_requested {
        cgroups::leave_root();
    }
    if !is_requested && std::process::id() != 1 {
        return Ok(());
    }
    let init = init::Init::block_signals()?;
    if is_requested && runs_node {
        prepare()?;
    }
    // Without the variable, the child does not come here again when it restarts in place.
    init.fork(VARIABLE)?;
    if is_requested {
        wait_for_token(values);
    }
    Ok(())
}

fn prepare() -> Result<()> {
    let status = std::fs::read_to_string("/proc/self/status").context("failed to read /proc/self/status")?;
    ensure!(
        has_capabilities(&status) && !is_proc_read_only(),
        "a node needs a privileged container that runs as root: use `docker run --privileged`, or `privileged: true` \
         in a Compose file"
    );
    let namespace = std::fs::metadata("/proc/self/ns/pid").context("failed to read the PID namespace")?;
    ensure!(
        namespace.ino() != HOST_PID_NAMESPACE,
        "{VARIABLE} is set, but this process is in the host's PID namespace: remove --pid=host, or unset the variable \
         outside a container"
    );
    let table = isopod_host::mounts::read().context("failed to read the mount table")?;
    // A second process, as from `docker exec`, must not hide the state of the first.
    if mounts::is_prepared(&table) {
        return Ok(());
    }
    cgroups::prepare().context("failed to prepare the container's cgroups")?;
    mounts::prepare(&table).context("failed to prepare the container's mounts")
}

/// Engines mount `/proc/sys` read-only unless the container is privileged, whatever its capabilities.
fn is_proc_read_only() -> bool {
    access("/proc/sys/net/ipv4/ip_forward", AccessFlags::W_OK) == Err(Errno::EROFS)
}

/// Whether the process with this `/proc/PID/status` has [`CAPABILITIES`].
fn has_capabilities(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & CAPABILITIES == CAPABILITIES)
}

/// Waits for the file of `--token @FILE`. If it does not appear, reading the flag reports that.
fn wait_for_token(values: &FlagValues) {
    let token = values.0.get("token").and_then(|values| values.last()?.to_str());
    let Some(file) = token.and_then(|token| token.strip_prefix('@')).map(Path::new) else { return };
    if !file.exists() {
        tracing::info!(file = %file.display(), "waiting for the join token");
    }
    let until = Instant::now() + TOKEN_TIMEOUT;
    while !file.exists() && Instant::now() < until {
        pause(Duration::from_millis(5));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_capabilities_of_docker_are_not_enough() {
        let with = |mask: &str| has_capabilities(&format!("CapPrm:\t000001ffffffffff\nCapEff:\t{mask}\n"));
        assert!(with("000001ffffffffff") && with("000001fffeffffff"));
        assert!(!with("00000000a80425fb") && !with("00000000a82425fb") && !with("0000000000000000"));
        assert!(!has_capabilities(""));
    }
}
