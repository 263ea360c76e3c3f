//! One server or agent: its process, its own copy of the binary, and its disk.

use crate::TIMEOUT;
use crate::cluster::VIRTUAL_IP;
use crate::plan::{SERVERS, node_name};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Host, eventually, run_ok};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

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

/// A file system, which is unmounted with all mounts below it when dropped.
pub(crate) struct Mount(PathBuf);

impl Mount {
    pub(crate) fn tmpfs(path: PathBuf) -> Result<Self> {
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))
            .with_context(|| format!("mount a tmpfs on {}", path.display()))?;
        Ok(Self(path))
    }

    /// Unlike a tmpfs, it can be frozen. Its image is beside it.
    fn ext4(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path)?;
        let script = r#"truncate -s 2G "$0.image"; mkfs.ext4 -qF -m0 "$0.image"; mount -o loop,discard "$0.image" "$0""#;
        run_ok(Command::new("sh").args(["-ec", script]).arg(&path))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

enum Process {
    Child(Child),
    /// Started by `isopod rejoin`. It logs to the data directory, and the sandbox reaps it.
    Background(u32),
}

fn exists(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

pub(crate) struct TestNode {
    pub(crate) name: String,
    pub(crate) host: Host,
    pub(crate) is_server: bool,
    /// For every start.
    pub(crate) flags: Vec<String>,
    directory: PathBuf,
    disk: Mount,
    pub(crate) log: PathBuf,
    process: Option<Process>,
}

impl TestNode {
    /// Creates the node's files below `root`.
    pub(crate) fn new(number: usize, host: Host, binary: &Path, root: &Path, logs: &Path) -> Result<Self> {
        let name = node_name(number);
        let directory = root.join(&name);
        let disk = Mount::ext4(directory.join("disk"))?;
        // An upgrade replaces this file.
        fs::copy(binary, directory.join("isopod")).context("copy the binary")?;
        fs::write(directory.join("kubelet.yaml"), KUBELET_CONFIG.replace("NODE", &name))?;
        let log = logs.join(format!("{name}.log"));
        Ok(Self {
            name,
            host,
            is_server: number < SERVERS,
            flags: Vec::new(),
            directory,
            disk,
            log,
            process: None,
        })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    pub(crate) fn pki(&self) -> PathBuf {
        self.data_dir().join("pki")
    }

    fn run_dir(&self) -> PathBuf {
        self.directory.join("run")
    }

    pub(crate) fn binary(&self) -> PathBuf {
        self.directory.join("isopod")
    }

    /// The node's binary with a subcommand, on its host and directories.
    pub(crate) fn isopod(&self, subcommand: &str) -> Command {
        let mut command = self.host.command(&self.binary().to_string_lossy());
        command.arg(subcommand).arg("--data-dir").arg(self.data_dir()).arg("--run-dir").arg(self.run_dir());
        command.env("HOME", &self.directory).env_remove("KUBECONFIG").stdin(Stdio::null());
        command
    }

    fn open_log(&self) -> Result<File> {
        Ok(File::options().create(true).append(true).open(&self.log)?)
    }

    /// Moves what a background process has logged to the log that a failed run keeps.
    fn collect_log(&self) -> Result<()> {
        let path = self.data_dir().join("server.log");
        self.open_log()?.write_all(&fs::read(&path)?)?;
        Ok(fs::write(path, "")?)
    }

    pub(crate) fn launch(&mut self, flags: &[&str]) -> Result<()> {
        let log = self.open_log()?;
        let mut command = self.isopod(if self.is_server { "server" } else { "agent" });
        command.args(["--node-name", &self.name]).args(flags).args(&self.flags);
        command.args(self.is_server.then(|| format!("--api-vip={VIRTUAL_IP}")));
        command.arg("--kubelet-config").arg(self.directory.join("kubelet.yaml"));
        command.stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::Child(command.spawn().with_context(|| format!("start {}", self.name))?));
        Ok(())
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| match process {
            Process::Child(child) => child.id(),
            Process::Background(pid) => *pid,
        })
    }

    /// Fails if the process has exited, which no fault is a reason for.
    pub(crate) fn check_process(&mut self) -> Result<()> {
        let status = match &mut self.process {
            Some(Process::Child(child)) => child.try_wait()?.map(|status| status.to_string()),
            Some(Process::Background(pid)) => (!exists(*pid)).then(|| "in the background".to_owned()),
            None => None,
        };
        let Some(status) = status else { return Ok(()) };
        self.kill();
        let log = fs::read_to_string(&self.log)?;
        bail!("{} ended ({status}): {}", self.name, log.lines().last().unwrap_or_default());
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} does not run", self.name))?;
        Ok(kill(Pid::from_raw(pid.try_into()?), signal)?)
    }

    /// Ends the process, if it still runs. Its containers keep running.
    pub(crate) fn kill(&mut self) {
        if let Some(Process::Background(pid)) = self.process {
            let _ = self.signal(Signal::SIGKILL);
            let _ = eventually("the process ends", TIMEOUT, || !exists(pid));
        }
        if let Some(Process::Child(mut child)) = self.process.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = self.collect_log();
    }

    /// Sends SIGTERM, and waits until the process has exited. Its containers keep running.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        eventually("the process ends", TIMEOUT, || self.check_process().is_err())
    }

    /// Stops the process and its containers.
    pub(crate) fn down(&mut self) -> Result<()> {
        self.check_process()?;
        run_ok(&mut self.isopod("down"))?;
        self.kill();
        Ok(())
    }

    /// Runs `isopod rejoin`, which replaces the process by one in the background.
    pub(crate) fn rejoin(&mut self, url: &str, token: &str) -> Result<()> {
        run_ok(self.isopod("rejoin").args(["--server", url, "--token", token]))?;
        let file = fs::read_to_string(self.data_dir().join("server.pid"))?;
        let pid = file.split(' ').next().unwrap_or_default().parse()?;
        ensure!(Some(pid) != self.pid(), "the rejoin has not restarted {}", self.name);
        self.kill();
        self.process = Some(Process::Background(pid));
        Ok(())
    }

    /// The shims that work in this node's run directory. The sandbox shows no other test's.
    pub(crate) fn shims(&self) -> Result<Vec<Pid>> {
        let mut shims = Vec::new();
        for process in fs::read_dir("/proc")?.flatten() {
            let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            let arguments: Vec<&str> = line.split('\0').collect();
            if arguments.get(1) == Some(&"shim")
                && fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(self.run_dir()))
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
        // Writing all of it would take seconds and as much memory.
        let (disk, filler) = (statvfs(self.disk.path())?, self.disk.path().join("filler"));
        let length = (disk.blocks_available() * disk.fragment_size()).saturating_sub(16 << 20);
        run_ok(Command::new("fallocate").arg(format!("--length={length}")).arg(&filler))?;
        let (mut filler, zeros) = (File::options().append(true).open(filler)?, vec![0; 4096]);
        loop {
            match filler.write_all(&zeros) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("fill the disk"),
            }
        }
    }

    pub(crate) fn free_disk(&self) -> Result<()> {
        Ok(fs::remove_file(self.disk.path().join("filler"))?)
    }

    pub(crate) fn has_virtual_ip(&self) -> bool {
        self.ip(&format!("-brief address show to {VIRTUAL_IP}"))
            .is_ok_and(|addresses| !addresses.trim().is_empty())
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
