//! A pod's whole life on the kind of system that most users have: isopod runs from its systemd unit, and the kernel has
//! only cgroup v2. `.ci/run` runs this test for every commit, on the debug binary.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

#[test]
fn a_pod_lives_and_ends_under_systemd_on_cgroup_v2() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    fs::copy(binary(), file("isopod")).context("copy the binary")?;
    fs::copy(kubectl()?, file("kubectl")).context("copy kubectl")?;
    fs::copy("/bin/busybox", file("busybox")).context("copy busybox")?;
    fs::copy(root.join("packaging/isopod.service"), file("isopod.service"))?;
    fs::copy(root.join("crates/isopod/tests/vm/run-pod-life"), file("run"))?;
    fs::copy(root.join("crates/isopod/tests/vm/pod-life.yaml"), file("pods.yaml"))?;
    fs::rename(isopod_testkit::busybox("test.local/busybox:1")?.write(dir.path())?, file("busybox.tar"))?;
    let machine = [
        // The product's deadlines then hold however slowly the debug binary is emulated.
        ("VM_INSTRUCTION_CLOCK", "1"),
        ("VM_PARAMETERS", "cgroup_no_v1=all mitigations=off init_on_alloc=0"),
        ("VM_SECONDS_MAX", "1200"),
    ];
    let output = boot_with("vm-debian", dir.path(), &machine)?;
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("system", &["systemd", "cgroup2"])?;
    is("start", &["active"])?;
    let limits = ["67108864", "50000 100000", "4096"];
    is("limits", &[&limits[..], &["throttled"]].concat())?;
    is("exec", &["from stdin", "exit code 7"])?;
    is("service", &["hello from the node", "hello from a pod"])?;
    is("readiness", &["refused", "hello"])?;
    is("oom", &["OOMKilled 137", "unit: active, 0 restarts"])?;
    is(
        "restart",
        &[&["hello without isopod", "new server", "same container", "hello"], &limits[..]].concat(),
    )?;
    is("watchdog", &["Watchdog timeout (limit 20s)", "same container"])?;
    is("liveness", &["started", "terminated", "hello"])?;
    is("deletion", &["terminated", "refused"])?;
    is("end", &[])
}
