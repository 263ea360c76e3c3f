//! A rootless cluster on a Debian with systemd: started in a login session and by a user unit, with enforced limits.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::busybox;
use std::fs;
use std::path::Path;

const IMAGE: &str = "test.local/busybox:1";

#[test]
fn a_rootless_cluster_enforces_limits_with_a_delegated_cgroup() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    fs::copy(binary(), file("isopod")).context("copy the binary")?;
    fs::copy(kubectl()?, file("kubectl")).context("copy kubectl")?;
    fs::copy(root.join("crates/isopod/tests/vm/run-rootless"), file("run"))?;
    fs::write(file("pods.yaml"), include_str!("../e2e/manifests/rootless.yaml").replace("BUSYBOX", IMAGE))?;
    fs::rename(busybox(IMAGE)?.write(dir.path())?, file("busybox.tar"))?;
    // The unit is the one that the manual tells users to write.
    let manual = fs::read_to_string(root.join("docs/rootless.md"))?;
    let unit = manual.split_once("```ini\n").and_then(|(_, rest)| rest.split_once("```"));
    fs::write(file("isopod.service"), unit.context("docs/rootless.md has no unit")?.0)?;

    let packages = ("VM_PACKAGES", "apparmor,curl,dbus-user-session,passt,udev,uidmap");
    let output = boot_with("vm-debian", dir.path(), &[packages, ("VM_SECONDS_MAX", "1500")])?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    let apparmor = "warning: apparmor: profiles cannot be loaded in this user namespace; containers get no profile of \
                    their own, and pods that ask for one are rejected";
    is("up", &["in a login session", apparmor])?;
    is("limits", &["50000 100000", "67108864", "OOMKilled"])?;
    is("outside", &["passt (enforce)", "Hello from vm"])?;
    is("demo", &["answered"])?;
    is("restart", &["from a ConfigMap", "starts: 1"])?;
    is("unit", &["active", "active", "from a ConfigMap", "starts: 1"])?;
    is("down", &["inactive", "scopes: 0", "starts: 2"])?;
    is("purge", &["scopes: 0"])?;
    is("end", &[])
}
