//! Runs a test in its own PID, mount and cgroup namespaces, so that tests with real nodes can run in parallel.
//!
//! Every kubelet owns `/kubepods` and scans the machine's processes and mounts. The test binary therefore executes
//! itself again for one test, below a new cgroup. When that process exits, the kernel kills whatever the test left
//! running and drops its mounts and network namespaces, however the test ended.
//!
//! A test also fails if a component of a debug build made a file system call on a worker of its async runtime.

use crate::wait::eventually;
use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs;
use std::io::Seek;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Set for the process inside the sandbox.
const INSIDE: &str = "ISOPOD_TEST_SANDBOX";
/// The value of [`INSIDE`] for a test whose output is captured.
const CAPTURED: &str = "captured";
/// Names the file in which a debug build reports file system calls on its async runtime.
const DISK_WAITS: &str = "ISOPOD_TEST_DISK_WAITS";
/// The lines of a failed test's error that are repeated before its output.
const ERROR_LINES: usize = 60;
const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// Directories with fixed paths in which nodes and container runtimes keep state.
const PRIVATE_DIRECTORIES: [&str; 7] = [
    "/run/netns",
    "/run/cdi",
    "/run/containerd",
    "/run/isopod",
    "/var/lib/isopod-disks",
    "/var/lib/kubelet",
    "/var/log",
];

/// Joins the cgroups listed before `--`, makes them the root of a cgroup namespace, and runs the remaining arguments.
/// On cgroup v2 only a cgroup without processes can enable controllers for its children, hence the move to `init`.
/// The last shell is PID 1 and reaps orphans.
const ENTER: &str = r#"set -e
while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs"; last=$1; shift; done; shift
exec unshare --cgroup sh -ec '
    if [ -e "$0/cgroup.controllers" ]; then mkdir "$0/init"; echo $$ > "$0/init/cgroup.procs"; fi
    exec unshare --mount --pid --fork --kill-child --mount-proc sh -c "\"\$@\"; exit" init "$@"' "$last" "$@""#;

/// As the first statement of a test that returns `anyhow::Result<()>`, runs the rest of it in a sandbox.
#[macro_export]
macro_rules! sandbox {
    () => {
        if !$crate::sandbox::enter()? {
            return $crate::sandbox::run(std::any::type_name_of_val(&|| ()));
        }
    };
}

/// Whether this process is in a sandbox. If so, finishes setting it up. For [`sandbox!`](crate::sandbox!).
#[doc(hidden)]
pub fn enter() -> Result<bool> {
    if std::env::var_os(INSIDE).is_none() {
        return Ok(false);
    }
    ensure!(nix::unistd::getppid().as_raw() == 1, "{INSIDE} is set outside a sandbox");
    remount_cgroups().context("failed to mount the sandbox's cgroups")?;
    for directory in PRIVATE_DIRECTORIES {
        replace_with_tmpfs(Path::new(directory))?;
    }
    // As under systemd. The peer groups are new, so nothing propagates to the real host.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SHARED, None::<&str>)?;
    Ok(true)
}

/// Whether a fixture should print its logs when it is dropped. It cannot tell that its test returns an error, so it
/// always does in a sandbox, whose output is shown only after a failure.
pub fn wants_logs() -> bool {
    std::thread::panicking() || std::env::var_os(INSIDE).is_some_and(|value| value == CAPTURED)
}

/// The last lines of a log file, or nothing if it cannot be read.
pub fn log_tail(path: &Path) -> String {
    let log = fs::read(path).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}

/// Runs in a sandbox the test that contains the closure with this type name. For [`sandbox!`](crate::sandbox!).
#[doc(hidden)]
pub fn run(closure: &str) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "this test runs containers and needs root");
    let test = closure.split_once("::").and_then(|(_, path)| path.strip_suffix("::{{closure}}"));
    let test = test.with_context(|| format!("{closure} is not in a test function"))?;
    let cgroups = Cgroups::create().context("failed to create the sandbox's cgroups")?;
    let mut log = tempfile::tempfile()?;
    // Some tests run components as other users.
    let disk_waits = tempfile::NamedTempFile::new()?;
    disk_waits.as_file().set_permissions(fs::Permissions::from_mode(0o666))?;
    let status = Command::new("sh")
        .env(DISK_WAITS, disk_waits.path())
        .args(["-c", ENTER, "sandbox"])
        .args(&cgroups.0)
        .arg("--")
        .arg(std::env::current_exe()?)
        .args([test, "--exact", "--nocapture"])
        .env(INSIDE, CAPTURED)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log.try_clone()?)
        .status()?;
    log.rewind()?;
    let mut output = Vec::new();
    std::io::copy(&mut log, &mut output)?;
    let output = String::from_utf8_lossy(&output);
    let waits = fs::read_to_string(disk_waits.path())?;
    let waits = if waits.is_empty() { waits } else { format!("an async worker waited for a disk:\n{waits}") };
    if !status.success() || !output.contains("test result: ok. 1 passed") {
        // The fixtures' logs come before the error, and CI may show only the start of a long output.
        let error = output.lines().skip_while(|line| !line.starts_with("Error: ")).take(ERROR_LINES);
        let error = error.collect::<Vec<_>>().join("\n");
        bail!("the test failed in its sandbox ({status}):\n{error}\n{waits}--- its output\n{output}");
    }
    ensure!(waits.is_empty(), "{waits}");
    print!("{output}");
    Ok(())
}

/// Runs this program again in a sandbox, with the same arguments and output. For a test without the test harness, when
/// [`enter`] returns false.
pub fn run_program() -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "this test runs containers and needs root");
    let cgroups = Cgroups::create().context("failed to create the sandbox's cgroups")?;
    let mut command = Command::new("sh");
    command.args(["-c", ENTER, "sandbox"]).args(&cgroups.0).arg("--").arg(std::env::current_exe()?);
    let status = command.args(std::env::args_os().skip(1)).env(INSIDE, "1").stdin(Stdio::null()).status()?;
    ensure!(status.success(), "the test failed in its sandbox ({status})");
    Ok(())
}

/// A mounted cgroup hierarchy.
struct Hierarchy {
    path: PathBuf,
    /// The mount options that select it on cgroup v1, such as `cpu,cpuacct`; `None` on cgroup v2.
    controllers: Option<String>,
    /// This process's cgroup in it.
    current: String,
}

fn hierarchies() -> Result<Vec<Hierarchy>> {
    let (mounts, own) = (fs::read_to_string("/proc/self/mounts")?, fs::read_to_string("/proc/self/cgroup")?);
    let hierarchy = |line: &str| {
        let (controllers, current) = line.split_once(':')?.1.split_once(':')?;
        let path = mounts.lines().find_map(|mount| {
            let &[_, path, kind, options, ..] = mount.split(' ').collect::<Vec<_>>().as_slice() else {
                return None;
            };
            let matches = match controllers.split(',').next() {
                Some("") | None => kind == "cgroup2",
                Some(first) => kind == "cgroup" && options.split(',').any(|option| option == first),
            };
            (matches && path.starts_with(CGROUP_ROOT)).then(|| PathBuf::from(path))
        })?;
        let controllers = (!controllers.is_empty()).then(|| controllers.to_owned());
        Some(Hierarchy { path, controllers, current: current.trim_start_matches('/').to_owned() })
    };
    Ok(own.lines().filter_map(hierarchy).collect())
}

fn mount_new(kind: &str, path: &Path, options: &str) -> Result<()> {
    mount(Some(kind), path, Some(kind), MsFlags::empty(), Some(options))
        .with_context(|| format!("failed to mount {kind} on {}", path.display()))
}

/// Mounts an empty tmpfs on a directory, in a mount namespace that propagates nothing to the host.
///
/// The mounts below the directory are detached first. They belong to a cluster on the host, and once covered they would
/// stay in the mount table under paths that do not exist.
fn replace_with_tmpfs(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let directory = directory.canonicalize()?;
    let mut points = isopod_host::mounts::points_below(&directory)?;
    // Parents come first, since they may cover other mounts.
    points.sort();
    for point in points {
        match umount2(&point, MntFlags::MNT_DETACH) {
            // A mount is detached with its parent, or when the host removes its mount point.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL) => {}
            Err(error) => bail!("failed to unmount {}: {error}", point.display()),
        }
    }
    mount_new("tmpfs", &directory, "mode=755")
}

/// Mounts the hierarchies again, which makes the sandbox's cgroup their root.
fn remount_cgroups() -> Result<()> {
    for Hierarchy { path, controllers, .. } in hierarchies()? {
        umount2(&path, MntFlags::MNT_DETACH)?;
        match controllers {
            Some(controllers) if controllers.starts_with("name=") => {
                mount_new("cgroup", &path, &format!("none,{controllers}"))?;
            }
            Some(controllers) => mount_new("cgroup", &path, &controllers)?,
            None => mount_new("cgroup2", &path, "")?,
        }
    }
    Ok(())
}

/// The sandbox's cgroup in each hierarchy. Dropping it removes them with their descendants.
struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    fn create() -> Result<Self> {
        static COUNTER: AtomicU32 = AtomicU32::new(0);
        let hierarchies = hierarchies()?;
        // On cgroup v2 the current cgroup has processes, so its children would get no controllers.
        let parent_in = |hierarchy: &Hierarchy| match hierarchy.controllers {
            Some(_) => hierarchy.path.join(&hierarchy.current),
            None => hierarchy.path.clone(),
        };
        // A test that was killed leaves its cgroups, and its PID is used again.
        let name = loop {
            let name =
                format!("isopod-test-{}-{}", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed));
            if !hierarchies.iter().any(|hierarchy| parent_in(hierarchy).join(&name).exists()) {
                break name;
            }
        };
        let mut cgroups = Self(Vec::new());
        for hierarchy in &hierarchies {
            let parent = parent_in(hierarchy);
            let cgroup = parent.join(&name);
            fs::create_dir(&cgroup).with_context(|| cgroup.display().to_string())?;
            cgroups.0.push(cgroup.clone());
            // A new cpuset of cgroup v1 is empty and admits no process.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                if hierarchy.controllers.is_some() && cgroup.join(file).exists() {
                    fs::write(cgroup.join(file), fs::read(parent.join(file))?)?;
                }
            }
        }
        Ok(cgroups)
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        fn remove(cgroup: &Path) -> bool {
            let children = fs::read_dir(cgroup).into_iter().flatten().flatten().map(|entry| entry.path());
            children.filter(|child| child.is_dir()).all(|child| remove(&child))
                && fs::remove_dir(cgroup).is_ok()
        }
        for cgroup in &self.0 {
            // A cgroup is busy until its killed processes are gone.
            if let Err(error) = eventually("remove a cgroup", Duration::from_secs(10), || remove(cgroup)) {
                eprintln!("{}: {error:#}", cgroup.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_directory_keeps_none_of_the_hosts_mounts_in_the_table() -> Result<()> {
        sandbox!();
        let root = Path::new("/var/lib/kubelet");
        // The first is covered by the second, and the last two are stacked.
        for point in ["pods/covered", "pods", "pods/uid/volume", "plugins/a", "plugins/a"] {
            fs::create_dir_all(root.join(point))?;
            mount_new("tmpfs", &root.join(point), "")?;
        }
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        replace_with_tmpfs(root)?;
        assert_eq!(isopod_host::mounts::points_below(root)?, [root]);
        Ok(())
    }
}
