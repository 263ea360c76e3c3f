//! Local clusters of root and of an ordinary user, on cgroup v2 with systemd, over a reboot.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::busybox;
use std::fs;
use std::path::Path;

const IMAGE: &str = "test.local/busybox:1";

#[test]
fn node_limits_are_enforced_and_clusters_survive_a_reboot() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    fs::copy(binary(), file("isopod")).context("copy the binary")?;
    fs::copy(kubectl()?, file("kubectl")).context("copy kubectl")?;
    fs::copy(root.join("crates/isopod/tests/vm/run-local-clusters"), file("run"))?;
    fs::copy(root.join("packaging/isopod-clusters.service"), file("isopod-clusters.service"))?;
    fs::write(file("pods.yaml"), include_str!("../e2e/manifests/rootless.yaml").replace("BUSYBOX", IMAGE))?;
    fs::rename(busybox(IMAGE)?.write(dir.path())?, file("busybox.tar"))?;

    let packages = ("VM_PACKAGES", "apparmor,curl,dbus-user-session,passt,udev,uidmap");
    let output = boot_with("vm-debian", dir.path(), &[packages, ("VM_SECONDS_MAX", "1800")])?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("too many", &["not enough memory"])?;
    for user in ["root", "ann"] {
        let limits = ["1 400Mi", "100000 100000", "419430400", "50000 100000", "67108864"];
        is(&format!("{user} creates"), &limits)?;
        is(&format!("{user} copies"), &["starts: 2", "starts: 1"])?;
        is(&format!("{user} resumes"), &["active", "from a ConfigMap", "starts: 2"])?;
    }
    is("end", &[])
}
