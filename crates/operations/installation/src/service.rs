//! The service that a package or `install.sh` has installed for the server or agent.
//!
//! Where there is one, it is the only way to run the default data directory: a process beside it would hold the lock, and
//! the service would fail at every start. It is found by its files, so that any message can name it.

use crate::default_file::DefaultFile;
use crate::process::Process;
use crate::role::Role;
use crate::server_log;
use anyhow::{Result, ensure};
use std::fmt;
use std::path::{Path, PathBuf};

const SERVER: &str = "isopod";
const AGENT: &str = "isopod-agent";
/// In the order of their precedence.
const UNIT_DIRECTORIES: [&str; 4] =
    ["etc/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];

/// The service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Init {
    /// As on most distributions.
    Systemd,
    /// As on Alpine Linux.
    OpenRc,
}

/// An installed service. It is displayed as its service manager names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Service {
    /// The running service manager.
    pub init: Init,
    /// Its name, without `.service`.
    pub name: &'static str,
}

impl Service {
    /// The service that runs this data directory, if it is the default one.
    pub fn of(data_dir: &Path) -> Option<Self> {
        match Role::of(data_dir) {
            Ok(Role::Server) => Self::of_role(data_dir, true),
            Ok(Role::Unused) => Self::of_role(data_dir, true).or_else(|| Self::of_role(data_dir, false)),
            Ok(Role::Agent(_)) | Err(_) => Self::of_role(data_dir, false),
        }
    }

    /// The same for a caller that knows the role, which a directory with damaged files may not show.
    pub fn of_role(data_dir: &Path, is_server: bool) -> Option<Self> {
        if DefaultFile::default().data_dir() != data_dir {
            return None;
        }
        Self::find(Path::new("/"), if is_server { SERVER } else { AGENT })
    }

    fn find(root: &Path, name: &'static str) -> Option<Self> {
        if root.join("run/systemd/system").is_dir() {
            let mut units =
                UNIT_DIRECTORIES.iter().map(|directory| root.join(directory).join(format!("{name}.service")));
            // A masked unit is empty, or a link to /dev/null.
            let unit = units.find_map(|unit| unit.metadata().ok())?;
            return (unit.len() > 0).then_some(Self { init: Init::Systemd, name });
        }
        let is_installed =
            root.join("run/openrc/softlevel").exists() && root.join("etc/init.d").join(name).is_file();
        is_installed.then_some(Self { init: Init::OpenRc, name })
    }

    /// Whether it runs an agent.
    pub fn is_agent(self) -> bool {
        self.name == AGENT
    }

    /// Whether the process belongs to it.
    pub fn runs(self, process: Process) -> bool {
        let read = |file: &str| std::fs::read(format!("/proc/{}/{file}", process.pid)).unwrap_or_default();
        let (text, separators, wanted) = match self.init {
            Init::Systemd => (read("cgroup"), &b"/\n"[..], self.to_string()),
            Init::OpenRc => (read("environ"), &b"\0"[..], format!("RC_SVCNAME={}", self.name)),
        };
        text.split(|byte| separators.contains(byte)).any(|part| part == wanted.as_bytes())
    }

    /// The command for `start`, `stop` or `restart`.
    pub fn command(self, verb: &str) -> String {
        match self.init {
            Init::Systemd => format!("systemctl {verb} {}", self.name),
            Init::OpenRc => format!("rc-service {} {verb}", self.name),
        }
    }

    /// The command that makes it start at boot.
    pub fn enable_command(self) -> String {
        match self.init {
            Init::Systemd => self.command("enable"),
            Init::OpenRc => format!("rc-update add {} default", self.name),
        }
    }

    /// The file with its output, unless that goes to the journal.
    pub fn log_file(self) -> Option<PathBuf> {
        (self.init == Init::OpenRc).then(|| format!("/var/log/{}.log", self.name).into())
    }

    /// Where its output is, for a message.
    pub fn log(self) -> String {
        self.log_file()
            .map_or_else(|| format!("`journalctl -u {}`", self.name), |file| file.display().to_string())
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, if self.init == Init::Systemd { ".service" } else { "" })
    }
}

/// Fails if the configuration `file` would make the service leave its cluster for a new one in `data_dir`.
pub fn refuse_new_data_dir(file: &Path, data_dir: &Path) -> Result<()> {
    let default = DefaultFile::default();
    let is_unused = |directory| matches!(Role::of(directory), Ok(Role::Unused));
    let is_moved = default.is(file) && is_unused(data_dir) && !is_unused(default.data_dir);
    ensure!(
        !is_moved || Service::of(default.data_dir).is_none(),
        "{} sets data-dir to {}, which has no cluster, while {2} has one: remove that key; to move the cluster, run \
         `isopod down`, move {2} and leave a symlink in its place, since volumes keep their paths",
        file.display(),
        data_dir.display(),
        default.data_dir.display()
    );
    Ok(())
}

/// The command that starts the server or agent of a data directory, for a message.
pub fn start_hint(data_dir: &Path) -> String {
    Service::of(data_dir)
        .map_or_else(|| "`isopod up`".to_owned(), |service| format!("`{}`", service.command("start")))
}

/// Where the log of the server or agent is, for a message.
pub fn log_hint(data_dir: &Path) -> String {
    let service =
        Service::of(data_dir).filter(|service| Process::of(data_dir).is_none_or(|own| service.runs(own)));
    service.map_or_else(|| server_log::path(data_dir).display().to_string(), Service::log)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_needs_its_file_and_its_running_service_manager() {
        let (unit, script) = ("usr/lib/systemd/system/isopod.service", "etc/init.d/isopod");
        let (systemd, openrc) = ("run/systemd/system/a", "run/openrc/softlevel");
        for (files, is_masked, wanted) in [
            (&[unit, script][..], false, None),
            (&[systemd, script], false, None),
            (&[systemd, unit], false, Some("systemctl start isopod")),
            (&[systemd, unit], true, None),
            (&[openrc, unit, script], false, Some("rc-service isopod start")),
        ] {
            let root = tempfile::tempdir().unwrap();
            for file in files.iter().map(|file| root.path().join(file)) {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, "text").unwrap();
            }
            if is_masked {
                let directory = root.path().join(UNIT_DIRECTORIES[0]);
                std::fs::create_dir_all(&directory).unwrap();
                std::os::unix::fs::symlink("/dev/null", directory.join("isopod.service")).unwrap();
            }
            let found = Service::find(root.path(), SERVER).map(|service| service.command("start"));
            assert_eq!(found.as_deref(), wanted, "{files:?}");
        }
    }
}
