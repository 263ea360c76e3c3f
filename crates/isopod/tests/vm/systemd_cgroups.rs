//! The systemd cgroup driver: pods on containerd with `SystemdCgroup = true`, with and without `RuntimeConfig`.

use super::{binary, boot, expect, kubectl, sections};
use anyhow::{Context, Result};
use isopod_testkit::busybox;
use std::fs;
use std::path::Path;

const VERSIONS: [&str; 2] = ["containerd-1.6", "containerd-2.1"];

#[test]
fn pods_run_in_slices_that_keep_their_limits() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (dir, tools) = (tempfile::tempdir()?, root.join("target/tools"));
    let file = |name: &str| dir.path().join(name);
    fs::copy(binary(), file("isopod")).context("copy the binary")?;
    fs::copy(kubectl()?, file("kubectl")).context("copy kubectl")?;
    fs::copy(root.join("crates/isopod/tests/vm/run-systemd-cgroups"), file("run"))?;
    fs::copy(tools.join("runc/usr/sbin/runc"), file("runc")).context("copy runc")?;
    for version in VERSIONS {
        fs::create_dir(file(version))?;
        for program in ["containerd", "containerd-shim-runc-v2", "ctr"] {
            fs::copy(tools.join(version).join("usr/bin").join(program), file(version).join(program))?;
        }
    }
    let mut image = busybox("test.local/busybox:1")?;
    (image.entrypoint, image.cmd) = (vec!["sleep".into()], vec!["1000000".into()]);
    fs::rename(image.write(dir.path())?, file("busybox.tar"))?;
    let output = boot("vm-debian", dir.path())?;
    let found = sections(&output);
    let wanted = [
        r#""cgroupDriver":"systemd""#,
        "container in /kubepods.slice/kubepods-burstable.slice/kubepods-burstable-podUID.slice",
        "started: memory 67108864, CPU 13000, PIDs 4096",
        "resized: memory 134217728, CPU 13000, PIDs 4096",
        "reloaded: memory 134217728, CPU 13000, PIDs 4096",
        "left after the pod: 0",
        "left after the node: 0",
    ];
    VERSIONS.iter().try_for_each(|version| expect(&found, version, &wanted))?;
    expect(&found, "end", &[])
}
