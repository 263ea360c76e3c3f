//! The fast way of further processes into the cgroups of a running container.
//!
//! A move through `cgroup.procs` waits for an RCU grace period, and the path of each hierarchy is long. So a process
//! is created in the cgroup v2, and moves itself through `tasks` files that stay open. If any step fails,
//! [`Cgroups::join`] does it all again.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use super::Cgroups;

/// The first release of Linux that applies the cpuset of the cgroup in which a process is created.
const CPUSET_ON_CREATION: [u32; 2] = [6, 3];

/// The cgroups of one container.
pub struct Entrance {
    tasks: Vec<File>,
    /// Not kept open, since every child of the shim would inherit a directory of the host (CVE-2024-21626).
    v2: Option<PathBuf>,
    creates_in_v2: bool,
}

impl Cgroups {
    pub fn entrance(&self, group: &str) -> io::Result<Entrance> {
        let v2 = self.v2.as_ref().map(|mount| mount.join(group.trim_start_matches('/')));
        let mut tasks = Vec::new();
        for dir in self.dirs(group).iter().filter(|dir| Some(*dir) != v2.as_ref()) {
            match File::options().write(true).open(dir.join("tasks")) {
                // Not every hierarchy has a cgroup for the container.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                opened => tasks.push(opened?),
            }
        }
        let release = nix::sys::utsname::uname()?;
        let creates_in_v2 = !self.is_v2() || applies_cpuset(&release.release().to_string_lossy());
        Ok(Entrance { tasks, v2: v2.filter(|dir| self.is_v2() || dir.exists()), creates_in_v2 })
    }
}

impl Entrance {
    /// The cgroup v2 in which to create the process, if any.
    pub fn open_v2(&self) -> Option<File> {
        File::open(self.v2.as_ref().filter(|_| self.creates_in_v2)?).ok()
    }

    /// Moves the calling process, which must have one thread. Returns whether it is in all of the cgroups.
    pub fn enter(&self, was_created_in_v2: bool) -> bool {
        (was_created_in_v2 || self.v2.is_none())
            && self.tasks.iter().all(|mut tasks| tasks.write(b"0").is_ok())
    }
}

fn applies_cpuset(release: &str) -> bool {
    let numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    numbers.ge(CPUSET_ON_CREATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_kernels_ignore_the_cpuset_of_a_new_process() {
        let releases = ["5.15.0-91-generic", "6.2.16", "", "6.3-rc7", "6.12.9+deb13", "7.0.0"];
        assert_eq!(releases.map(applies_cpuset), [false, false, false, true, true, true]);
    }

    #[test]
    fn a_process_outside_of_the_v2_cgroup_has_not_entered() {
        let root = tempfile::tempdir().unwrap();
        let mount = |name: &str| root.path().join(name);
        for dir in ["cpu/hybrid", "cpu/legacy", "unified/hybrid"] {
            std::fs::create_dir_all(mount(dir)).unwrap();
            std::fs::write(mount(dir).join("tasks"), "").unwrap();
        }
        let v1 = ["cpu", "memory"].map(|name| (name.to_owned(), mount(name))).into();
        let cgroups = Cgroups { v1, v2: Some(mount("unified")), ..Cgroups::default() };
        let [hybrid, legacy] = ["/hybrid", "/legacy"].map(|group| cgroups.entrance(group).unwrap());
        assert_eq!([hybrid.enter(false), hybrid.enter(true), legacy.enter(false)], [false, true, true]);
        let written = |dir: &str| std::fs::read_to_string(mount(dir).join("tasks")).unwrap();
        assert_eq!(["cpu/hybrid", "cpu/legacy", "unified/hybrid"].map(written), ["0", "0", ""]);
    }
}
