//! An ordinary user on a host of the test's own. The account exists only in the sandbox's mount namespace.

use crate::binary;
use anyhow::{Context, Result, anyhow, ensure};
use isopod_testkit::{Host, Lan, run, run_ok};
use nix::sched::{CloneFlags, setns};
use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

pub(super) const UID: u32 = 4321;
const SUBORDINATE_IDS: &str = "bob:100000:65536\nann:165536:65536\n";
/// What [`serve_dns`] answers for every name.
pub(super) const DNS_ANSWER: &str = "192.0.2.77";

pub(super) struct Account {
    pub(super) lan: Lan,
    pub(super) host: Host,
    directory: TempDir,
}

impl Account {
    /// The user `ann`, with subordinate IDs, on a host whose nameserver is on loopback.
    pub(super) fn create() -> Result<Self> {
        let mut lan = Lan::new()?;
        let (host, directory) = (lan.host()?, tempfile::tempdir()?);
        let account = Self { lan, host, directory };
        fs::set_permissions(account.path(""), PermissionsExt::from_mode(0o755))?;
        for name in ["home", "run"] {
            fs::create_dir(account.path(name))?;
            chown(account.path(name), Some(UID), Some(UID))?;
        }
        let passwd = format!("root:x:0:0::/root:/bin/sh\nann:x:{UID}:{UID}::/nonexistent:/bin/sh\n");
        for (name, text) in [
            ("passwd", passwd.as_str()),
            ("subuid", SUBORDINATE_IDS),
            ("subgid", SUBORDINATE_IDS),
            ("resolv.conf", "nameserver 127.0.0.53\n"),
        ] {
            fs::write(account.path(name), text)?;
            bind(&account.path(name), &Path::new("/etc").join(name))?;
        }
        // The build directory may be closed to other users.
        fs::write(account.path("isopod"), "")?;
        bind(binary(), &account.path("isopod"))?;
        // udev gives it this mode.
        run_ok(Command::new("mount").args(["-t", "tmpfs", "-o", "mode=755", "tmpfs", "/dev/net"]))?;
        run_ok(Command::new("mknod").args(["-m", "666", "/dev/net/tun", "c", "10", "200"]))?;
        Ok(account)
    }

    /// A file of the test, which the user can read.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.path("home/.local/share/isopod")
    }

    /// A shell command line of the user, with `isopod` in its `PATH`.
    pub(super) fn shell(&self, line: &str) -> Command {
        let mut command = self.host.command("setpriv");
        command.args([format!("--reuid={UID}"), format!("--regid={UID}")]).arg("--clear-groups");
        command.args(["sh", "-c", line]).current_dir(self.path("")).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", self.directory.path().display()));
        command.env("HOME", self.path("home")).env("XDG_RUNTIME_DIR", self.path("run"));
        command
    }

    /// Runs a command line that must succeed, and returns its output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        run_ok(&mut self.shell(line)).with_context(|| {
            let log = fs::read_to_string(self.data_dir().join("server.log")).unwrap_or_default();
            format!("{line}, with this log:\n{log}")
        })
    }

    /// Runs a command line that must fail with one line, and returns that.
    pub(super) fn refusal(&self, line: &str) -> Result<String> {
        let finished = run(&mut self.shell(line), None)?;
        ensure!(!finished.ok && finished.err.lines().count() == 1, "{line}: {finished:?}");
        Ok(finished.err)
    }

    /// kubectl with the context that `isopod up` has added.
    pub(super) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.host.command("kubectl");
        command.env("KUBECONFIG", self.path("home/.kube/config")).env("HOME", self.path(""));
        run_ok(command.args(arguments))
    }

    /// The PID in a file of the data directory.
    pub(super) fn pid(&self, file: &str) -> Result<String> {
        let text = fs::read_to_string(self.data_dir().join(file))?;
        Ok(text.split(' ').next().context("an empty pid file")?.to_owned())
    }

    /// The living processes of the user and of its subordinate IDs.
    pub(super) fn processes(&self) -> Result<Vec<String>> {
        let all = run_ok(Command::new("ps").args(["-e", "-o", "uid=,stat=,args="]))?;
        let is_users = |line: &&str| {
            let mut words = line.split_whitespace();
            words.next() != Some("0") && words.next().is_some_and(|state| !state.starts_with('Z'))
        };
        Ok(all.lines().filter(is_users).map(str::to_owned).collect())
    }
}

fn bind(source: &Path, target: &Path) -> Result<()> {
    run_ok(Command::new("mount").arg("--bind").arg(source).arg(target)).map(drop)
}

/// Answers DNS queries at an address in a network namespace until the test ends.
pub(super) fn serve_dns(namespace: &str, address: &'static str) -> Result<()> {
    let namespace = File::open(namespace)?;
    let bound = std::thread::spawn(move || -> Result<UdpSocket> {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(UdpSocket::bind(address)?)
    });
    let socket = bound.join().map_err(|_| anyhow!("binding panicked"))??;
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            // After the header come the name, its terminating zero, the type and the class.
            let Some(name) = query[..length].iter().skip(12).position(|byte| *byte == 0) else { continue };
            let header = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 192, 0, 2, 77];
            let answer = [&query[..2], &header[..], &query[12..name + 17], &record[..]].concat();
            let _ = socket.send_to(&answer, client);
        }
    });
    Ok(())
}
