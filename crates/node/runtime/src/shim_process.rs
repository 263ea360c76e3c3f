//! Finds and kills the shims of one state directory without their help.
//!
//! Only a recorded process ID is ever a candidate: each shim writes its own to [`PID_FILE`], and the sandbox record has
//! it too. IDs are reused, and mean something else in another PID namespace, so the process must also have the shim's
//! directory as its working directory. That is compared by device and inode, since another mount namespace can have a
//! different directory under the same path.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use isopod_cri::v1::PodSandboxConfig;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::client::ShimClient;
use crate::record::{SandboxRecord, directories, load};
use isopod_shim::error::Error;
use isopod_shim::protocol::PID_FILE;

/// How long killed shims may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Process IDs of the running shims of the runtime with these directories.
pub fn shim_pids(root: &Path, state: &Path) -> Vec<i32> {
    let dirs = directories(&state.join("s")).unwrap_or_default();
    dirs.iter().filter_map(|dir| shim_pid(root, dir)).collect()
}

/// The pods whose shims neither answer within `patience` nor wait for a CPU, as `NAMESPACE/NAME` with the shim's ID.
pub async fn stuck_shims(root: &Path, state: &Path, patience: Duration) -> Vec<(String, i32)> {
    let ask = async |dir: std::path::PathBuf| {
        let client = ShimClient::new(&dir);
        let pid = shim_pid(root, &dir).filter(|_| !client.is_starting())?;
        tokio::time::timeout(patience, client.containers())
            .await
            .err()
            .filter(|_| state_of(pid) != Some('R'))?;
        let sandbox = root.join("sandboxes").join(dir.file_name()?);
        let pod = load::<SandboxRecord, PodSandboxConfig>(&sandbox).ok()?.1.metadata?;
        Some((format!("{}/{}", pod.namespace, pod.name), pid))
    };
    let dirs = directories(&state.join("s")).unwrap_or_default();
    futures::future::join_all(dirs.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn shim_pid(root: &Path, dir: &Path) -> Option<i32> {
    recorded_pid(root, dir).filter(|pid| works_in(*pid, dir))
}

/// Tells the shim that has the directory `dir` to create its socket again, and returns whether it runs.
pub(crate) fn ask_to_listen(dir: &Path) -> bool {
    let pid = pid_in_file(dir).filter(|pid| *pid > 1 && works_in(*pid, dir));
    pid.is_some_and(|pid| {
        nix::sys::signal::kill(Pid::from_raw(pid), isopod_shim::protocol::LISTEN_SIGNAL).is_ok()
    })
}

fn pid_in_file(dir: &Path) -> Option<i32> {
    std::fs::read_to_string(dir.join(PID_FILE)).ok()?.trim().parse().ok()
}

/// Stops the shim that has the directory `dir`, if it runs. One that does not answer is killed.
pub(crate) async fn stop_shim(root: &Path, dir: &Path) {
    match ShimClient::new(dir).shutdown().await {
        Ok(()) => {}
        Err(e @ Error::Timeout(_)) => {
            tracing::warn!("killing a stuck shim: {e}");
            // One that has just exited needs no signal.
            let _ = shim_pid(root, dir).map(|pid| killpg(Pid::from_raw(pid), Signal::SIGKILL));
        }
        Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            // If it runs, its socket was deleted, and nothing can ask it to stop.
            let _ = shim_pid(root, dir).map(|pid| killpg(Pid::from_raw(pid), Signal::SIGKILL));
        }
        Err(e) => tracing::debug!(dir = %dir.display(), "shim has already exited: {e}"),
    }
}

/// Kills the shims with the helpers that they forked, and waits for the shims to exit.
pub(crate) fn kill_shims(root: &Path, state: &Path) {
    let mut shims = shim_pids(root, state);
    for pid in &shims {
        // A shim leads its own process group. One that has just exited needs no signal.
        let _ = killpg(Pid::from_raw(*pid), Signal::SIGKILL);
    }
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while !shims.is_empty() && Instant::now() < deadline {
        isopod_shim::cgroup::pause(Duration::from_millis(2));
        shims.retain(|pid| !has_exited(*pid));
    }
}

/// The sandbox record covers running shims of a release that wrote no PID file.
fn recorded_pid(root: &Path, dir: &Path) -> Option<i32> {
    let pid = pid_in_file(dir).or_else(|| {
        let sandbox = root.join("sandboxes").join(dir.file_name()?);
        load::<SandboxRecord, PodSandboxConfig>(&sandbox).ok().map(|(record, _)| record.shim_pid)
    })?;
    (pid > 1).then_some(pid)
}

fn works_in(pid: i32, dir: &Path) -> bool {
    let inode = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    inode(dir).is_some_and(|dir| inode(Path::new(&format!("/proc/{pid}/cwd"))) == Some(dir))
}

/// A zombie counts as exited: it holds no mounts.
fn has_exited(pid: i32) -> bool {
    state_of(pid).is_none_or(|state| state == 'Z')
}

fn state_of(pid: i32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(')').next()?.trim().chars().next()
}
