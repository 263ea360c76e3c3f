//! Differential tests: the `config.json` written for the built-in runtime is also given to runc.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use isopod_cri::v1::*;

use super::host::{self, Cgroups};
use super::observe::{self, assert_same};
use super::{Pod, SLEEP, privileged, security};

const RUNC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools/runc/usr/sbin/runc");

/// A container that runc runs from one of the runtime's bundles.
struct Runc {
    state: PathBuf,
    id: String,
}

/// runc exited with an error.
#[derive(Debug)]
struct RuncFailure {
    stderr: String,
}

impl Runc {
    fn command(&self) -> Command {
        let mut command = Command::new(RUNC);
        command.arg("--root").arg(&self.state).stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Returns the container's pid, or what runc printed.
    fn run(&self, pod: &Pod) -> Result<String, RuncFailure> {
        let (pid, log) = (pod.path("runc.pid"), pod.path("runc.log"));
        let mut command = self.command();
        command.args(["run", "--detach", "--bundle"]).arg(pod.node.config.state.join("c").join(&self.id));
        command.arg("--pid-file").arg(&pid).arg(&self.id).stderr(fs::File::create(&log).unwrap());
        match command.status().expect("runc is installed").success() {
            true => Ok(fs::read_to_string(pid).unwrap()),
            false => Err(RuncFailure { stderr: fs::read_to_string(log).unwrap() }),
        }
    }
}

impl Drop for Runc {
    fn drop(&mut self) {
        let _ = self.command().args(["delete", "--force", &self.id]).stderr(Stdio::null()).status();
    }
}

/// Starts the container with both runtimes, and compares what is inside and what is left on the host.
async fn compare(pod: &Pod, mut config: ContainerConfig) {
    let is_privileged = security(&mut config).privileged;
    let ours = pod.create(config.clone()).await;
    let runc = Runc { state: pod.path("runc"), id: pod.create(config).await };
    let before = pod.host();
    let pid = pod.start(&ours).await.unwrap();
    assert_same("the host before and after isopod", &before, &pod.host());
    let runc_pid = runc.run(pod).unwrap();
    let mut of_runc = observe::container(&runc_pid, &runc.id);
    // The deliberate differences on cgroup v1: runc leaves the tmpfs writable, and lets cgroups propagate to the host.
    for line in of_runc.iter_mut().filter(|line| line.starts_with("/sys/fs/cgroup")) {
        if !is_privileged {
            *line = line.replace("/sys/fs/cgroup tmpfs[/] rw", "/sys/fs/cgroup tmpfs[/] ro");
        }
        *line = line.replace(" shared:host", " master:host");
    }
    assert_same("isopod and runc", &observe::container(&pid, &ours), &of_runc);
    let rights = |pid: &str| -> Vec<String> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let names = ["Umask", "Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp:", "SigBlk"];
        status
            .lines()
            .filter(|line| names.iter().any(|name| line.starts_with(name)))
            .map(Into::into)
            .collect()
    };
    // Both run a shell first, and runc returns before even that.
    let sleeps = |pid: &str| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "sleep\n";
    pod.node.until("both run sleep", || sleeps(&pid) && sleeps(&runc_pid)).await;
    assert_same("the processes of isopod and runc", &rights(&pid), &rights(&runc_pid));
}

/// Both runtimes refuse the container.
async fn both_refuse(pod: &Pod, config: ContainerConfig, ours: &str, of_runc: &str) {
    let error = pod.start(&pod.create(config.clone()).await).await.unwrap_err().message;
    assert!(error.contains(ours), "{error}");
    let runc = Runc { state: pod.path("runc"), id: pod.create(config).await };
    let error = runc.run(pod).unwrap_err().stderr;
    assert!(error.contains(of_runc), "{error}");
}

fn container_with_mounts(mounts: Vec<Mount>) -> ContainerConfig {
    ContainerConfig { mounts, ..crate::support::container("main", SLEEP) }
}

async fn compare_security_contexts() {
    let pod = Pod::new().await;
    compare(&pod, container_with_mounts(Vec::new())).await;
    compare(&pod, privileged(Vec::new())).await;
    for no_new_privs in [false, true] {
        let mut config = container_with_mounts(Vec::new());
        let context = security(&mut config);
        context.run_as_username = "web".into();
        context.readonly_rootfs = true;
        context.no_new_privs = no_new_privs;
        compare(&pod, config).await;
    }
}

#[test]
fn security_contexts_match_runc() {
    host::run(Cgroups::Machine, compare_security_contexts());
}

#[test]
fn security_contexts_match_runc_on_cgroup_v2() {
    host::run(Cgroups::V2, compare_security_contexts());
}

#[test]
fn propagation_and_read_only_volumes_match_runc() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        host::tmpfs(&pod.path("volume/sub"));
        let mut mounts = vec![
            pod.volume("volume", "/private"),
            Mount { readonly: true, ..pod.volume("volume", "/ro") },
            Mount { readonly: true, recursive_read_only: true, ..pod.volume("volume", "/rro") },
        ];
        compare(&pod, container_with_mounts(mounts.clone())).await;
        mounts.push(super::from_host(pod.volume("volume", "/slave")));
        compare(&pod, container_with_mounts(mounts.clone())).await;
        mounts.push(super::bidirectional(pod.volume("volume", "/shared")));
        compare(&pod, container_with_mounts(mounts.clone())).await;
        compare(&pod, privileged(mounts)).await;
    });
}

#[test]
fn csi_node_plugin_mounts_match_runc() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        compare(&pod, pod.csi_node_plugin()).await;
    });
}

#[test]
fn devices_match_runc() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        std::os::unix::fs::chown("/dev/gpu/card0", Some(7), Some(8)).unwrap();
        let mut config = container_with_mounts(Vec::new());
        config.devices = ["/dev/xvda", "/disks/data/0"].map(super::device).into();
        compare(&pod, config).await;
        // The devices that a privileged container gets exist already in the volume.
        compare(&pod, privileged(vec![pod.volume("/dev/gpu", "/dev/gpu")])).await;
    });
}

#[test]
fn nested_mount_points_match_runc() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        // Laid out as a ConfigMap volume is.
        fs::create_dir_all(pod.path("outer/..data")).unwrap();
        fs::create_dir(pod.path("outer/inner")).unwrap();
        fs::write(pod.path("outer/..data/key"), "").unwrap();
        std::os::unix::fs::symlink("..data/key", pod.path("outer/key")).unwrap();
        fs::write(pod.path("file"), "").unwrap();
        fs::create_dir(pod.path("writable")).unwrap();
        std::os::unix::fs::symlink("../../not/there", pod.path("writable/dangling")).unwrap();
        let outer = Mount { readonly: true, ..pod.volume("outer", "/conf") };
        let mounts = vec![
            outer.clone(),
            pod.volume("inner", "/conf/inner"),
            pod.volume("file", "/conf/key"),
            pod.volume("writable", "/data"),
            pod.volume("inner", "/data/new/dir"),
            pod.volume("file", "/data/new/file"),
            pod.volume("file", "/data/dangling"),
        ];
        compare(&pod, container_with_mounts(mounts)).await;
        let missing = container_with_mounts(vec![outer, pod.volume("inner", "/conf/missing")]);
        both_refuse(&pod, missing, "Read-only file system", "read-only file system").await;
    });
}

#[test]
fn mounts_in_proc_are_allowed_or_refused_as_by_runc() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        fs::write(pod.path("file"), "").unwrap();
        compare(&pod, container_with_mounts(vec![pod.volume("file", "/proc/meminfo")])).await;
        both_refuse(
            &pod,
            container_with_mounts(vec![pod.volume("dir", "/proc/sys")]),
            "inside /proc",
            "inside /proc",
        )
        .await;
        both_refuse(
            &pod,
            container_with_mounts(vec![pod.volume("dir", "/proc")]),
            "not of type proc",
            "not of type proc",
        )
        .await;
    });
}
