//! `install.sh` in a fresh Debian: a server from a URL, an upgrade, a reboot, an agent from a directory, and the removal
//! of both.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::run_ok;
use std::path::Path;
use std::process::Command;

#[test]
fn the_script_installs_upgrades_and_removes_servers_and_agents() -> Result<()> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let dir = tempfile::tempdir()?;
    for (release, padding) in [("first", "0"), ("next", "8")] {
        let mut pack = Command::new(tests.join("e2e/install/pack"));
        run_ok(pack.arg(dir.path().join(release)).arg(binary()).arg(padding))?;
    }
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    std::fs::copy("/bin/busybox", dir.path().join("busybox")).context("copy busybox")?;
    std::fs::copy(tests.join("vm/run-install"), dir.path().join("run"))?;
    let output = boot_with("vm-debian", dir.path(), &[("VM_SECONDS_MAX", "1800")])?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    let (server, agent) = ("is installed as isopod.service", "is installed as isopod-agent.service");
    is("server", &[server, "enabled", "node/vm condition met"])?;
    is("again", &["is up to date as isopod.service", "same"])?;
    is("upgrade", &[server, "replaced", "same"])?;
    is("reboot", &["node/vm condition met"])?;
    is("uninstall", &["/etc/isopod.yaml", "/var/lib/isopod"])?;
    is("reinstall", &[server, "deployment.apps/isopod-demo"])?;
    is("purge", &[])?;
    is("agent", &[agent, "node/vm condition met", "active"])?;
    is("end", &[])
}
