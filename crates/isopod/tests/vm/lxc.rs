//! A node in an unprivileged container of Debian's LXC, on cgroup v2.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Packages, busybox, run_ok};
use std::path::Path;
use std::process::Command;

/// LXC, and the libraries that it loads.
const PACKAGES: &str =
    "lxc liblxc1 liblxc-common libapparmor1 libc6 libcap2 libgcc-s1 libpcre2-8-0 libseccomp2 libselinux1";

#[test]
fn a_node_runs_pods_in_unprivileged_lxc() -> Result<()> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    std::fs::create_dir_all(&cache)?;
    let packages: Vec<&str> = PACKAGES.split_whitespace().collect();
    let packages = Packages::unpack(&cache, "lxc", &packages)?;

    let dir = tempfile::tempdir()?;
    run_ok(Command::new("cp").arg("-a").arg(packages.root()).arg(dir.path().join("packages")))?;
    std::fs::copy(binary(), dir.path().join("isopod")).context("copy the binary")?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vm");
    std::fs::copy(files.join("run-lxc"), dir.path().join("run"))?;
    std::fs::copy(files.join("lxc.yaml"), dir.path().join("lxc.yaml"))?;
    let image = busybox("test.local/busybox:1")?.write(dir.path())?;
    std::fs::rename(image, dir.path().join("busybox.tar"))?;

    let output = boot_with("vm", dir.path(), &[("VM_SECONDS_MAX", "1200")])?;
    ensure!(output.contains("vm: program ended with 0"), "the machine did not reach the end");
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("warnings", &["warning: user namespace", "warning: apparmor"])?;
    is("all", &[" 0 100000 65536", "cpu.max:50000 100000", "memory.max:67108864", "OOMKilled"])?;
    is("pods", &["character special file", "limits"])?;
    is("clean", &[])?;
    let warning = "cgroups: CPU limits are not enforced: the delegated cgroup has no cpu controller";
    is("some", &[warning, "memory.max:67108864", "OOMKilled"])?;
    is("end", &[])
}
