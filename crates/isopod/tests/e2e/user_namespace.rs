//! A node that is root only inside a user namespace with LXC's ID mapping, with and without a delegated cgroup.
//!
//! The VM test `lxc` has real LXC, and cgroup controllers to delegate.

use crate::{BUSYBOX, binary, copy_binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, eventually, run_ok, until};
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The host's ID for root in the namespace.
const ROOT: u32 = 100_000;

/// What an init system would mount.
const MOUNTS: &str =
    "for directory in /run /var/log /var/lib/kubelet; do mount -nt tmpfs -o mode=755 tmpfs $directory; done
mount -n --make-rshared /";
/// What LXC mounts.
const CONTAINER_MOUNTS: &str =
    "mount -nt proc proc /proc; mount -nt sysfs sysfs /sys; mount -nt cgroup2 none /sys/fs/cgroup
mount -n --bind /proc/sys/net /proc/tty; mount -n --bind -o ro /proc/sys /proc/sys
mount -n --bind /proc/tty /proc/sys/net
";

fn contains(text: &str, wanted: &str) -> Result<()> {
    ensure!(text.contains(wanted), "expected {wanted:?} in\n{text}");
    Ok(())
}

fn shell(script: &str) -> Result<String> {
    run_ok(Command::new("sh").args(["-ec", script]))
}

/// Whether a process with this command line runs in the sandbox.
fn runs(command: &str) -> bool {
    let wanted = command.replace(' ', "\0");
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.any(|entry| {
        fs::read(entry.path().join("cmdline")).is_ok_and(|line| line.starts_with(wanted.as_bytes()))
    })
}

/// What a node's user namespace is given besides mounts and a network.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Confinement {
    /// PID and IPC namespaces, and a cgroup whose root has processes, as in LXC without systemd.
    Container,
    /// Nothing: procfs, sysfs, mqueue and the cgroups are the host's.
    Bare,
}

/// A running cluster in a user namespace.
struct Nested {
    cluster: Cluster,
    /// Holds the namespaces until its standard input is closed.
    _holder: Child,
}

impl Nested {
    fn start(confinement: Confinement) -> Result<Self> {
        let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
        let directory = cluster.directory.path().to_owned();
        // kubectl would create `.kube` as the host's root, and `isopod down` reads it.
        shell(&format!("cd {}; mkdir .kube; chown -R {ROOT}:{ROOT} .", directory.display()))?;
        let (mut join, mut kinds, mut mounts) =
            (String::new(), "--user --mount --net --uts", MOUNTS.to_owned());
        if confinement == Confinement::Container {
            let cgroup = shell("findmnt -nt cgroup2 -o TARGET | tail -n 1")?.trim().to_owned() + "/node";
            shell(&format!("mkdir {cgroup}; chown -R {ROOT}:{ROOT} {cgroup}"))?;
            join = format!("cd {cgroup}; [ ! -d init ] || cd init; echo $$ > cgroup.procs; cd /");
            kinds = "--user --mount --net --uts --ipc --cgroup --pid";
            mounts.insert_str(0, CONTAINER_MOUNTS);
        }
        let hold = format!("{join}\nexec unshare {kinds} --fork sh -c 'echo; cat; exit'");
        let mut holder =
            Command::new("sh").args(["-ec", &hold]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        holder
            .stdout
            .as_mut()
            .context("no pipe")?
            .read_exact(&mut [0])
            .context("failed to create namespaces")?;
        let pid = holder.id();
        for file in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{pid}/{file}"), format!("0 {ROOT} 65536"))?;
        }
        // The namespace takes over the host's link.
        let (old, address) = (cluster.replace_namespace("node"), cluster.host.address);
        shell(&format!(
            "ip netns attach node {pid}; ip -n {old} link set eth0 netns node
             ip -n node link set lo up; ip -n node link set eth0 up
             ip -n node address add {address}/24 dev eth0; ip -n node route add default via 192.168.77.1"
        ))?;
        let kinds = kinds.replace("--pid", &format!("--pid=/proc/{pid}/ns/pid_for_children"));
        let enter = format!("{join}\nexec nsenter --target {pid} {kinds}");
        shell(&format!("{enter} sh -ec '{mounts}'"))?;
        // The namespace's root user may have no access to the build directory.
        let (copy, wrapper) = (directory.join("isopod"), directory.join("enter"));
        copy_binary(&copy)?;
        fs::write(&wrapper, format!("#!/bin/sh -e\n{enter} {} \"$@\"\n", copy.display()))?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        cluster.replace_binary(&wrapper);
        cluster.launch()?;
        cluster.wait_ready()?;
        cluster.import(&busybox(BUSYBOX)?.write(&directory)?)?;
        cluster.apply(&include_str!("manifests/user_namespace.yaml").replace("BUSYBOX", BUSYBOX))?;
        let ready = ["wait", "--for=condition=Ready", "pod/web", "pod/host", "pod/shared", "--timeout=60s"];
        cluster
            .kubectl(&ready)
            .with_context(|| cluster.kubectl(&["describe", "pods"]).unwrap_or_default())?;
        Ok(Self { cluster, _holder: holder })
    }

    fn exec(&self, pod: &str, script: &str) -> Result<String> {
        self.cluster.kubectl(&["exec", pod, "--", "sh", "-ec", script])
    }

    fn pods_work(&self) -> Result<()> {
        let cluster = &self.cluster;
        let script =
            "id -G; stat -c %g /www; head -c 1 /dev/urandom > /dev/null; ls /sys/class/net; cat /proc/1/comm";
        let found = self.exec("web", script)?;
        ensure!(
            found.starts_with("1000 2000\n2000\n")
                && found.ends_with("httpd\n")
                && !found.contains("isopod0"),
            "{found}"
        );
        let sysctls =
            self.exec("web", "cd /proc/sys; cat net/ipv4/ping_group_range kernel/shm_rmid_forced")?;
        ensure!(sysctls == "0\t65535\n1\n", "{sysctls}");
        until("the Service answers by name", MINUTE, || {
            contains(&self.exec("shared", "get web 80 /")?, "served")
        })?;
        let url = format!("http://{}:8081/", cluster.host.address);
        contains(&run_ok(cluster.host.command("curl").args(["-sf", "--max-time", "9", &url]))?, "served")?;
        // A privileged pod in the node's namespaces sees its processes and links, and can mount.
        let node = self.exec("host", "ps; ls /sys/class/net /dev/mqueue; mount -t tmpfs tmpfs /root")?;
        ["isopod server", "isopod0"].iter().try_for_each(|wanted| contains(&node, wanted))?;
        ensure!(
            self.exec("shared", "! mount -t tmpfs tmpfs /root 2> /dev/null && ls /sys/firmware")?.is_empty()
        );
        until("usage is measured", MINUTE, || {
            let metrics =
                cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics/resource"])?;
            let of_web =
                |line: &&str| line.starts_with("container_memory_working_set") && line.contains("\"web\"");
            let bytes =
                metrics.lines().find(of_web).and_then(|line| line.split(' ').nth(1)?.parse::<f64>().ok());
            ensure!(bytes.is_some_and(|bytes| bytes > 0.0), "{metrics}");
            Ok(())
        })
    }

    fn what_cannot_work_is_explained(&self, warning: &str) -> Result<()> {
        for wanted in [
            "user 70000 is not mapped in the node's user namespace, which has 0-65535",
            "user 70001 is not mapped",
            "group 70002 is not mapped",
            "the node itself runs in a user namespace",
            warning,
        ] {
            let events = ["get", "events", "-o", "jsonpath={.items[*].message}"];
            until("an event explains it", MINUTE, || contains(&self.cluster.kubectl(&events)?, wanted))?;
        }
        contains(&fs::read_to_string(self.cluster.log())?, warning)?;
        let check = until("the checks pass", MINUTE, || self.cluster.isopod(&["check"], &[]))?;
        [warning, "warning  user namespace: "].iter().try_for_each(|wanted| contains(&check, wanted))
    }

    /// Processes that outlive their container's init process in a shared PID namespace are killed, and no others.
    fn orphans_are_killed(&self) -> Result<()> {
        ensure!(runs("sleep 7001") && runs("sleep 7002"));
        for (pod, orphan) in [("host", "sleep 7001"), ("shared", "sleep 7002")] {
            // The container's exit may kill this command too.
            self.cluster.kubectl_try(&["exec", pod, "-c", "leaver", "--", "touch", "/tmp/end"])?;
            eventually("the orphan is killed", MINUTE, || !runs(orphan))?;
            self.exec(pod, "true")?;
        }
        Ok(())
    }

    fn down_leaves_nothing(&self) -> Result<()> {
        contains(&self.cluster.isopod(&["down", "--purge"], &[])?, "links and rules removed")?;
        eventually("all processes end", MINUTE, || !runs("sleep 700") && !runs("httpd"))?;
        ensure!(!self.cluster.data_dir().exists() && !self.cluster.directory.path().join("run").exists());
        Ok(())
    }
}

#[test]
fn a_node_runs_pods_with_a_delegated_cgroup() -> Result<()> {
    sandbox!();
    let node = Nested::start(Confinement::Container)?;
    node.pods_work()?;
    contains(&node.exec("host", "cat /proc/self/cgroup")?, "0::/kubepods/besteffort/pod")?;
    contains(&node.exec("host", "cat /proc/1/cgroup")?, "0::/init")?;
    node.what_cannot_work_is_explained(
        "CPU, memory and PID limits are not enforced: the delegated cgroup has no cpu, memory or pids controller",
    )?;
    node.orphans_are_killed()?;
    node.down_leaves_nothing()
}

#[test]
fn a_node_runs_pods_without_cgroups() -> Result<()> {
    sandbox!();
    let mut node = Nested::start(Confinement::Bare)?;
    node.pods_work()?;
    node.what_cannot_work_is_explained(
        "limits are not enforced: no cgroup v2 subtree is delegated to the node",
    )?;
    node.cluster.kill()?;
    node.cluster.launch()?;
    node.cluster.wait_ready()?;
    until("the kubelet serves again", MINUTE, || node.exec("web", "true"))?;
    node.orphans_are_killed()?;

    // The server finds the processes of a pod whose shim died, even one that left the container's mounts.
    node.exec("host", "busybox setsid busybox unshare -m sleep 7003 > /dev/null 2>&1 &")?;
    eventually("the process starts", MINUTE, || runs("sleep 7003"))?;
    shell(&format!(
        "kill -9 $(grep -h . {}/run/runtime/s/*/shim.pid)",
        node.cluster.directory.path().display()
    ))?;
    eventually("the pods are killed", MINUTE, || !runs("sleep 700"))?;
    node.down_leaves_nothing()
}
