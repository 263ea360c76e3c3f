//! The Debian package: a cluster starts from its systemd unit, survives a server crash, an upgrade and a reboot, and is
//! removed completely when the package is purged.

use super::{binary, boot, expect, kubectl, sections};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

#[test]
fn the_deb_installs_upgrades_and_purges_cleanly() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let packed = Command::new(root.join("scripts/deb"))
        .args([binary(), dir.path()])
        .output()
        .context("run scripts/deb")?;
    ensure!(packed.status.success(), "{}", String::from_utf8_lossy(&packed.stderr));
    std::fs::rename(String::from_utf8(packed.stdout)?.trim_end(), dir.path().join("isopod.deb"))?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    std::fs::copy(root.join("crates/isopod/tests/vm/run-package"), dir.path().join("run"))?;
    let output = boot("vm-debian", dir.path())?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is(
        "install",
        &[
            "disabled",
            "disabled",
            "/usr/share/bash-completion/completions/isopod",
            "/usr/share/man/man1/isopod-server.1.gz",
        ],
    )?;
    is("start", &["active", "deployment.apps/isopod-demo condition met"])?;
    is("crash", &["deployment.apps/isopod-demo condition met", "same"])?;
    is("upgrade", &["the upgrade was rolled back", "all nodes run the new binary", "active", "same"])?;
    ensure!(!output.contains("Waiting for process"), "containers held the machine up that was to go down");
    is("reboot", &["deployment.apps/isopod-demo condition met", "same"])?;
    is("remove", &["/etc/isopod.yaml", "/var/lib/isopod"])?;
    is("purge", &[])?;
    is("end", &[])
}
