//! A node on a Debian with Docker, ufw and firewalld, each started and reloaded while pods run.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::busybox;
use std::path::Path;

#[test]
fn pods_work_behind_docker_ufw_and_firewalld() -> Result<()> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let dir = tempfile::tempdir()?;
    std::fs::copy(binary(), dir.path().join("isopod")).context("copy the binary")?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    std::fs::copy(tests.join("vm/run-firewall"), dir.path().join("run"))?;
    let manifest = std::fs::read_to_string(tests.join("e2e/manifests/firewall.yaml"))?;
    std::fs::write(dir.path().join("pods.yaml"), manifest.replace("BUSYBOX", "test.local/busybox:1"))?;
    let image = busybox("test.local/busybox:1")?.write(dir.path())?;
    std::fs::rename(image, dir.path().join("busybox.tar"))?;

    let machine = [("VM_PACKAGES", "busybox,curl,docker.io,firewalld,ufw"), ("VM_SECONDS_MAX", "1800")];
    let output = boot_with("vm-debian", dir.path(), &machine)?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("docker", &["-P FORWARD DROP", "works", "API open"])?;
    for section in ["ufw", "ufw-reload", "firewalld", "firewalld-reload", "firewalld-restart"] {
        is(section, &["works", "API closed"])?;
    }
    is("ufw-deny", &["denied"])?;
    is("ufw-allow", &["ufw allow from NODE_IP", "works", "API open"])?;
    is("flush", &["works", "API open"])?;
    is("legacy", &["works", "API closed"])?;
    is("down", &[])?;
    is("end", &[])
}
