//! Features that the host may lack, tested in virtual machines with Debian's kernel, emulated if necessary: pure
//! cgroup v2, NUMA nodes and swap, and a fresh Debian with systemd. They take minutes on an idle machine, so they are
//! in the suite `vm` of `make test-all`. `.ci/run` runs [`pod_life`].
#![allow(clippy::disallowed_methods, reason = "runs the script that boots the machine")]

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

mod arm64;
mod container;
mod firewall;
mod install;
mod local_clusters;
mod lxc;
mod nfs;
mod node_features;
mod package;
mod pod_life;
mod rootless;
mod systemd_cgroups;
mod wireguard;

/// An emulated machine takes all CPUs: two at once would be too slow for each other's deadlines.
static ALONE: Mutex<()> = Mutex::new(());

/// Lines of what the machine printed, by section.
fn sections(output: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut section = "";
    for line in output.lines().map(str::trim_end) {
        match line.strip_prefix("== ") {
            Some(name) => {
                section = name;
                found.entry(section).or_default();
            }
            // Messages of the kernel come in between.
            None if line.is_empty() || line.starts_with('[') || line.starts_with("vm: ") => {}
            None => found.entry(section).or_default().push(line),
        }
    }
    found
}

/// Boots a machine with what a directory holds, and returns what it printed.
fn boot(script: &str, directory: &Path) -> Result<String> {
    boot_with(script, directory, &[])
}

/// The same, with what the script's environment says of the machine.
fn boot_with(script: &str, directory: &Path, machine: &[(&str, &str)]) -> Result<String> {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts").join(script);
    let ran = Command::new(script)
        .arg(directory)
        .envs(machine.iter().copied())
        .output()
        .context("run the machine")?;
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    print!("{output}");
    eprint!("{}", String::from_utf8_lossy(&ran.stderr));
    Ok(output)
}

fn expect(found: &BTreeMap<&str, Vec<&str>>, section: &str, wanted: &[&str]) -> Result<()> {
    let lines = found.get(section).map(Vec::as_slice);
    ensure!(lines == Some(wanted), "{section}: {lines:#?}\nwanted: {wanted:#?}");
    Ok(())
}

fn binary() -> &'static Path {
    isopod_testkit::product(env!("CARGO_BIN_EXE_isopod"))
}

fn kubectl() -> Result<std::path::PathBuf> {
    let path = std::env::var_os("PATH").context("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join("kubectl"))
        .find(|file| file.is_file())
        .context("kubectl is not in PATH (scripts/install-deps test installs it)")
}

#[test]
fn a_node_runs_pods_and_enforces_limits_on_cgroup_v2() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    std::fs::copy(binary(), dir.path().join("isopod")).context("copy the binary")?;
    std::fs::copy(kubectl()?, dir.path().join("kubectl")).context("copy kubectl")?;
    for file in ["run", "pods.yaml"] {
        std::fs::copy(root.join("crates/isopod/tests/vm").join(file), dir.path().join(file))?;
    }
    std::fs::write(dir.path().join("programs"), "/usr/sbin/nft\n/usr/sbin/apparmor_parser\n")?;
    let image = isopod_testkit::busybox("test.local/busybox:1")?.write(dir.path())?;
    std::fs::rename(image, dir.path().join("busybox.tar"))?;
    let output = boot("vm", dir.path())?;
    ensure!(output.contains("vm: program ended with 0"), "the machine did not reach the end");
    let found = sections(&output);
    let is = |section: &str, wanted: &[&str]| expect(&found, section, wanted);
    let version = found.get("version").context("version")?;
    // No controller of version 1.
    ensure!(version.first() == Some(&"0"), "{version:#?}");
    is("pod", &["cpu.max 50000 100000", "cpu.weight 35", "memory.max 67108864", "pids.max 4096"])?;
    let container = [
        "cpu.max 50000 100000",
        "cpu.weight 35",
        "memory.max 67108864",
        "memory.swap.max 0",
        "memory.oom.group 1",
        "1",
    ];
    is("container", &container)?;
    // A cgroup namespace hides the node's cgroups; the container reads its limit, and cannot change it.
    is("inside", &["0::/", "67108864", "read-only"])?;
    is("devices", &["null", "denied", "privileged"])?;
    // The volume is on the same mount as the binary.
    is("propagation", &["visible"])?;
    let confined = "isopod-default (enforce)";
    is(
        "apparmor",
        &[
            confined,
            confined,
            "denied",
            "unconfined",
            "quiet (enforce)",
            "denied",
            "apparmor profile not found none",
        ],
    )?;
    // Where the container's own group takes no processes, a further one joins the first.
    is("nested", &["below"])?;
    let oom = found.get("oom").context("oom")?;
    ensure!(oom.last() == Some(&"OOMKilled 137"), "{oom:#?}");
    let restart = found.get("restart").context("restart")?;
    ensure!(restart.last() == Some(&"same"), "{restart:#?}");
    let demo = found.get("demo").and_then(|lines| lines.first()?.parse::<u32>().ok());
    ensure!(
        demo.is_some_and(|answers| answers >= 2),
        "requests to the Service were not answered by pods: {demo:?}"
    );
    // No group, mount, process or file is left.
    is("clean", &[])?;
    is("end", &[])
}
