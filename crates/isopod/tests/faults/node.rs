//! One server or agent: its process, its own copy of the binary, and its disk.

use crate::PATIENCE;
use crate::plan::{SERVERS, node_name};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Host, run_ok, until};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const DISK_BYTES: u64 = 1 << 30;

/// By default a node refuses pods for five minutes after its disk was full. With a common cgroup root, a kubelet that
/// starts would remove the cgroups that the others have leaked.
const KUBELET_CONFIG: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
evictionPressureTransitionPeriod: 5s
cgroupRoot: /NODE
";

pub(crate) fn mount_points() -> Result<Vec<String>> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    Ok(table.lines().filter_map(|line| line.split(' ').nth(4)).map(str::to_owned).collect())
}

/// A file system in memory, which is unmounted with all mounts below it when dropped.
pub(crate) struct Tmpfs(PathBuf);

impl Tmpfs {
    pub(crate) fn mount(path: PathBuf, options: &str) -> Result<Self> {
        fs::create_dir_all(&path)?;
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some(options))
            .with_context(|| format!("mount a tmpfs on {}", path.display()))?;
        Ok(Self(path))
    }

    fn resize(&self, bytes: u64) -> Result<()> {
        let size = format!("size={bytes}");
        mount(None::<&str>, &self.0, None::<&str>, MsFlags::MS_REMOUNT, Some(size.as_str()))
            .with_context(|| format!("resize {}", self.0.display()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

pub(crate) struct TestNode {
    pub(crate) name: String,
    pub(crate) host: Host,
    subcommand: &'static str,
    directory: PathBuf,
    disk: Tmpfs,
    log: PathBuf,
    process: Option<Child>,
}

impl TestNode {
    /// Creates the node's files below `root`.
    pub(crate) fn new(number: usize, host: Host, binary: &Path, root: &Path, logs: &Path) -> Result<Self> {
        let name = node_name(number);
        let directory = root.join(&name);
        let disk = Tmpfs::mount(directory.join("disk"), &format!("size={DISK_BYTES}"))?;
        // An upgrade replaces this file.
        fs::copy(binary, directory.join("isopod")).context("copy the binary")?;
        fs::write(directory.join("kubelet.yaml"), KUBELET_CONFIG.replace("NODE", &name))?;
        let subcommand = if number < SERVERS { "server" } else { "agent" };
        let log = logs.join(format!("{name}.log"));
        Ok(Self { name, host, subcommand, directory, disk, log, process: None })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    fn run_dir(&self) -> PathBuf {
        self.directory.join("run")
    }

    /// The node's binary with a subcommand, on its host and directories.
    pub(crate) fn isopod(&self, subcommand: &str) -> Command {
        let mut command = self.host.command(&self.directory.join("isopod").to_string_lossy());
        command.arg(subcommand).arg("--data-dir").arg(self.data_dir()).arg("--run-dir").arg(self.run_dir());
        command.env("HOME", &self.directory).env_remove("KUBECONFIG").stdin(Stdio::null());
        command
    }

    pub(crate) fn launch(&mut self, flags: &[&str]) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = self.isopod(self.subcommand);
        command.args(["--node-name", &self.name]).args(flags);
        command.arg("--kubelet-config").arg(self.directory.join("kubelet.yaml"));
        command.stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn().with_context(|| format!("start {}", self.name))?);
        Ok(())
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Fails if the process has exited, which no fault is a reason for.
    pub(crate) fn check_process(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && let Some(status) = process.try_wait()?
        {
            let log = fs::read_to_string(&self.log)?;
            bail!("{} ended ({status}): {}", self.name, log.lines().last().unwrap_or_default());
        }
        Ok(())
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// The shims that have this node's run directory as an argument. The sandbox shows no other test's.
    pub(crate) fn shims(&self) -> Result<Vec<Pid>> {
        let mut shims = Vec::new();
        for process in fs::read_dir("/proc")?.flatten() {
            let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            let arguments: Vec<&str> = line.split('\0').collect();
            if arguments.get(1) == Some(&"shim")
                && arguments.iter().any(|argument| Path::new(argument).starts_with(self.run_dir()))
            {
                shims.push(Pid::from_raw(process.file_name().to_string_lossy().parse()?));
            }
        }
        Ok(shims)
    }

    pub(crate) fn kill_shims(&self) -> Result<()> {
        let killed = self.shims()?.into_iter().filter(|pid| kill(*pid, Signal::SIGKILL).is_ok()).count();
        ensure!(killed > 0, "{} has no shim", self.name);
        Ok(())
    }

    pub(crate) fn fill_disk(&self) -> Result<()> {
        // Filling all of it would take seconds and a gigabyte of memory. A tmpfs cannot shrink below what is in use.
        until("the disk shrinks", PATIENCE, || {
            let disk = statvfs(self.disk.path())?;
            self.disk.resize((disk.blocks() - disk.blocks_free()) * disk.fragment_size() + (4 << 20))
        })?;
        let (mut filler, zeros) = (File::create(self.disk.path().join("filler"))?, vec![0; 1 << 20]);
        loop {
            match filler.write_all(&zeros) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("fill the disk"),
            }
        }
    }

    pub(crate) fn free_disk(&self) -> Result<()> {
        fs::remove_file(self.disk.path().join("filler"))?;
        self.disk.resize(DISK_BYTES)
    }

    /// Runs `ip` with these words on the node's host.
    pub(crate) fn ip(&self, line: &str) -> Result<String> {
        run_ok(self.host.command("ip").args(line.split(' ')))
    }
}

impl Drop for TestNode {
    /// Its containers end with the sandbox.
    fn drop(&mut self) {
        self.kill();
    }
}
