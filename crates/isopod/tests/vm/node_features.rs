//! Features that test machines rarely have: several NUMA nodes, swap, and a kernel that CRIU supports.

use super::{binary, boot_with, expect, kubectl, sections};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Packages, busybox, run_ok};
use std::path::Path;
use std::process::Command;

/// criu, and the libraries that it loads.
const PACKAGES: &str = "criu libbsd0 libffi8 libgmp10 libgnutls30 libhogweed6 libidn2-0 libmd0 libnet1 libnettle8 libnl-3-200 \
                        libp11-kit0 libprotobuf-c1 libtasn1-6 libunistring2";

#[test]
fn pods_get_exclusive_cpus_numa_memory_and_swap() -> Result<()> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    std::fs::create_dir_all(&cache)?;
    let packages: Vec<&str> = PACKAGES.split_whitespace().collect();
    let packages = Packages::unpack(&cache, "criu", &packages)?;

    let dir = tempfile::tempdir()?;
    run_ok(Command::new("cp").arg("-a").arg(packages.root()).arg(dir.path().join("packages")))?;
    std::fs::copy(binary(), dir.path().join("isopod")).context("copy the binary")?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vm");
    std::fs::copy(files.join("run-placing"), dir.path().join("run"))?;
    for file in ["kubelet.yaml", "wide.yaml", "placed.yaml", "swap.yaml"] {
        std::fs::copy(files.join(file), dir.path().join(file))?;
    }
    // criu has tar keep what temporary file systems hold, and busybox's cannot do that.
    std::fs::write(dir.path().join("programs"), "/usr/sbin/nft\n/usr/bin/tar\n/usr/bin/gzip\n")?;
    let image = busybox("test.local/busybox:1")?.write(dir.path())?;
    std::fs::rename(image, dir.path().join("busybox.tar"))?;

    // So much swap that the pod's part can hold all that it has: what is on its way there counts in both places.
    let machine = [("VM_MEMORY_MIB", "3072"), ("VM_MEMORY_NODES", "2"), ("VM_DISK_MIB", "6144")];
    let output = boot_with("vm", dir.path(), &machine)?;
    ensure!(output.contains("vm: program ended with 0"), "the machine did not reach the end");
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    is("node", &["3", "swap"])?;
    is("rejected", &[])?;
    is("placed", &["two 2-3 1", "one 1 0", "Cpus_allowed_list:\t2-3", "Mems_allowed_list:\t1"])?;
    is("after-restart", &["two 2-3 1", "one 1 0"])?;
    is("swap", &["its part"])?;
    is("checkpoint", &["4", "0", "alive"])?;
    is("end", &[])
}
