//! Tests directories limited by ext4 project quotas.
//!
//! The kernels of container hosts may lack them, so the program copies itself into a virtual machine with Debian's
//! kernel. `make test-all` runs it; `make test` does not.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]
#![allow(clippy::disallowed_methods, reason = "runs the script that boots the machine")]

use nix::sys::statvfs::statvfs;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const INSIDE: &str = "inside";
const DONE: &str = "directories are limited";
const MIB: u64 = 1 << 20;

fn main() {
    if std::env::args().nth(1).as_deref() == Some(INSIDE) {
        check();
        println!("{DONE}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    fs::copy(std::env::current_exe().unwrap(), file("quota")).unwrap();
    let disk = File::create(file("disk")).unwrap();
    disk.set_len(64 * MIB).unwrap();
    let options = ["-q", "-O", "quota,project", "-E", "quotatype=prjquota"];
    assert!(Command::new("/usr/sbin/mke2fs").args(options).arg(file("disk")).status().unwrap().success());
    let run = format!(
        "#!/bin/sh\nmodprobe loop; modprobe quota_v2; modprobe ext4\nmkdir /disk\n\
         mount -t ext4 -o loop,prjquota /test/disk /disk && exec /test/quota {INSIDE} 2>&1\n"
    );
    fs::write(file("run"), run).unwrap();
    fs::set_permissions(file("run"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/vm");
    let output = Command::new(script).arg(directory.path()).env("VM_MEMORY_MIB", "900").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(DONE), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

fn limit(path: &Path, mib: u64) -> bool {
    isopod_dir_tree::limit(File::open(path).unwrap(), mib * MIB).unwrap()
}

/// What `df` shows of a directory.
fn size(path: &Path) -> u64 {
    let found = statvfs(path).unwrap();
    found.blocks() * found.fragment_size()
}

fn check() {
    let (a, b, old) = (Path::new("/disk/a"), Path::new("/disk/b"), Path::new("/disk/old"));
    for path in [a, b, old] {
        fs::create_dir(path).unwrap();
    }
    fs::write(old.join("f"), "").unwrap();
    assert!(limit(a, 4) && limit(b, 8));
    assert!(!limit(old, 4), "what is there would not count");
    assert_eq!((size(a), size(b)), (4 * MIB, 8 * MIB));
    assert!(size(old) > 32 * MIB);

    // Quotas do not apply to processes with root's capabilities.
    let fill = |path: &Path, mib: u64| {
        fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        let script = format!("dd if=/dev/zero of={}/f bs=1M count={mib}", path.display());
        let mut command = Command::new("/bin/sh");
        std::os::unix::process::CommandExt::uid(&mut command, 1000);
        command.args(["-c", &script]).status().unwrap().success()
    };
    assert!(fill(a, 3) && !fill(a, 5) && fill(b, 5));
    assert!(limit(a, 16), "it grows while it is used");
    assert_eq!(size(a), 16 * MIB);
    assert!(fill(a, 5));

    // Volumes are removed by way of another directory.
    fs::create_dir("/disk/.old").unwrap();
    fs::rename(a, "/disk/.old/volume").unwrap();
    isopod_dir_tree::remove(Path::new("/disk/.old")).unwrap();
    fs::create_dir(a).unwrap();
    assert!(limit(a, 2) && fill(a, 1));
    // A directory inside another project is left unchanged.
    fs::create_dir(b.join("volume")).unwrap();
    assert!(!limit(&b.join("volume"), 1));
}
