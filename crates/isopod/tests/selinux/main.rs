//! SELinux labels of containers and their files, in a virtual machine with Debian's kernel and policy. Run by
//! `make test-all`, not `make test`. The program copies itself into the machine, where it acts as a CSI driver.

#![allow(clippy::disallowed_methods, reason = "runs the scripts that make and boot the machine")]

use anyhow::{Context, Result, ensure};
use expect_test::expect;
use isopod_testkit::csi::Driver;
use isopod_testkit::{busybox, run_ok};
use std::path::Path;
use std::process::Command;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    if let Some(driver) = Driver::from_arguments(&arguments) {
        return Ok(driver.run()?);
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    let policy = Command::new(root.join("scripts/vm-selinux")).output()?;
    ensure!(policy.status.success(), "{}", String::from_utf8_lossy(&policy.stderr));
    let policy = String::from_utf8(policy.stdout)?;
    run_ok(Command::new("cp").arg("-a").arg(policy.trim_end()).arg(file("policy")))?;
    std::fs::write(file("programs"), "/usr/sbin/nft\n/usr/bin/stat\n")?;
    std::fs::copy(std::env::current_exe()?, file("driver"))?;
    std::fs::copy(isopod_testkit::product(env!("CARGO_BIN_EXE_isopod")), file("isopod"))
        .context("copy the binary")?;
    let path = std::env::var_os("PATH").context("PATH")?;
    let kubectl = std::env::split_paths(&path).map(|dir| dir.join("kubectl")).find(|file| file.is_file());
    std::fs::copy(kubectl.context("kubectl is not in PATH")?, file("kubectl"))?;
    for name in ["run", "pods.yaml", "conflicting.yaml"] {
        std::fs::copy(root.join("crates/isopod/tests/selinux").join(name), file(name))?;
    }
    std::fs::rename(busybox("test.local/busybox:1")?.write(dir.path())?, file("busybox.tar"))?;

    let mut machine = Command::new(root.join("scripts/vm"));
    machine.arg(dir.path()).env("VM_PARAMETERS", "security=selinux selinux=1");
    let ran = machine.output().context("run the machine")?;
    let output = String::from_utf8_lossy(&ran.stdout);
    print!("{output}");
    eprint!("{}", String::from_utf8_lossy(&ran.stderr));
    let labels = output.lines().skip_while(|line| *line != "== labels").take_while(|line| *line != "== end");
    // Messages of the kernel come in between.
    let labels: String = labels.filter(|line| !line.starts_with('[')).flat_map(|line| [line, "\n"]).collect();
    expect![[r#"
        == labels
        warning  selinux: the policy does not allow isopod to start labeled containers, so containers run in isopod's own context; install container-selinux, label the binary container_runtime_exec_t with chcon, and restart isopod
        ok       selinux
        system_u:system_r:container_t:s0:own
        system_u:system_r:container_t:s0:own
        system_u:system_r:container_t:s0:own
        each pod its own
        /bin system_u:object_r:container_file_t:s0:own
        /data system_u:object_r:container_file_t:s0:own
        /data/rows system_u:object_r:container_file_t:s0:own
        /settings/color system_u:object_r:container_file_t:s0:own
        /etc/hosts system_u:object_r:container_file_t:s0:own
        /etc/resolv.conf system_u:object_r:container_file_t:s0:own
        /dev/null system_u:object_r:container_file_t:s0:own
        /dev/shm system_u:object_r:container_file_t:s0:own
        /node system_u:object_r:tmpfs_t:s0
        row
        blue
        cat: can't open '/node/file': Permission denied
        system_u:system_r:container_t:s0:c3,c4
        cat: can't open '/node/file': Permission denied
        system_u:system_r:spc_t:s0
        of the node
        /own/rows system_u:object_r:container_file_t:s0:c3,c4
        /shared/rows system_u:object_r:container_file_t:s0:c3,c4
        own ["context=\"system_u:object_r:container_file_t:s0:c3,c4\""]
        shared []
        conflicting SELinux labels of volume own: "system_u:object_r:container_file_t:s0:c3,c4" and "system_u:object_r:container_file_t:s0:c5,c6"
    "#]]
    .assert_eq(&labels);
    Ok(())
}
