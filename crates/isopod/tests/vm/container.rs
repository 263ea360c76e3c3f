//! The container image under Debian's Docker and Compose, on cgroup v2.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::{busybox, run_ok};
use std::path::Path;
use std::process::Command;

#[test]
fn clusters_run_in_docker_and_compose() -> Result<()> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let mut build = Command::new(top.join("scripts/image"));
    build.arg(dir.path().join("image.tar")).arg(format!("amd64={}", binary().display()));
    run_ok(build.env("IMAGE_COMPRESSION", "none"))?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    std::fs::copy(top.join("crates/isopod/tests/vm/run-container"), dir.path().join("run"))?;
    std::fs::copy(top.join("packaging/compose.yaml"), dir.path().join("compose.yaml"))?;
    std::fs::rename(busybox("test.local/busybox:1")?.write(dir.path())?, dir.path().join("busybox.tar"))?;

    let packages = ("VM_PACKAGES", "apparmor,docker-compose,docker.io");
    let output = boot_with(
        "vm-debian",
        dir.path(),
        &[packages, ("VM_MEMORY_MIB", "3072"), ("VM_SECONDS_MAX", "1800")],
    )?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("load", &["cgroup v2"])?;
    is("unprivileged", &["docker run --privileged"])?;
    // The pod's own memory limit is enforced below the container's.
    is("run", &["1500m 1Gi", "67108864", "works", "nftables"])?;
    is("restart", &["exit code 0", "works"])?;
    // No cgroup of a pod is outside the container's.
    is("host-cgroups", &["1 900Mi", "works"])?;
    is("compose", &["agent-1 agent-2 server", "works", "Docker's names resolve", "no token in the logs"])?;
    is("compose-again", &["works"])?;
    is("end", &[])
}
