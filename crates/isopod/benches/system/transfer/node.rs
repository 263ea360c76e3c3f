//! A server whose node has one of the two runtimes, and what its processes use.
//!
//! The sandbox has nothing but this node and the benchmark, so its processes and its cgroup are read as a whole.

use super::images::cache_directory;
use crate::binary;
use crate::load::{STEP_TIME_MAX, running};
use crate::node::{IMAGE, cpu_seconds_with_children, field};
use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use isopod_host::cgroups::files;
use isopod_testkit::{Cluster, ClusterOptions, Service, busybox, run_ok, sandbox, until, upstream_node};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{PostParams, WatchEvent, WatchParams};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const CONTAINERD: &str = "containerd-2.1";
/// The executables of the pods, the client and the registry.
const OTHER_PROGRAMS: [&str; 3] = ["busybox", "kubectl", "docker-registry"];
/// The size of a node's sparse disk.
const DISK_BYTES: u64 = 16 << 30;
/// A pod that takes longer to start has failed, even with a pull.
const START_TIME_MAX: Duration = Duration::from_secs(280);

#[derive(Clone, Copy)]
pub(super) enum Runtime {
    BuiltIn,
    Containerd,
}

/// The fields are dropped in their order: the cluster needs containerd to remove its pods.
pub(super) struct Node {
    pub(super) cluster: Cluster,
    containerd: Option<Service>,
    /// Has containerd's files and the pods' logs.
    pub(super) directory: PathBuf,
}

impl Node {
    /// Starts a node that has [`IMAGE`], and waits until it takes pods.
    pub(super) fn start(runtime: Runtime) -> Result<Self> {
        let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
        mount_new_filesystem(cluster.directory.path())?;
        let directory = cluster.directory.path().join("node");
        let path = directory.as_path();
        fs::create_dir(path)?;
        // The sandbox's `/var/log` is in memory, and a rotation would remove what is checked afterwards.
        cluster.add_flag(&format!("--kubelet-arg=pod-logs-dir={}/logs", path.display()));
        cluster.add_flag("--kubelet-arg=container-log-max-size=100Gi");
        let containerd = match runtime {
            Runtime::BuiltIn => {
                cluster.import(&busybox(IMAGE)?.write(path)?)?;
                None
            }
            Runtime::Containerd => {
                let mut command = upstream_node::containerd(&cluster.host, path, CONTAINERD)?;
                let service = Service::start(&mut command, &path.join("containerd.log"))?;
                upstream_node::import_busybox(&cluster.host, path, CONTAINERD, IMAGE)?;
                cluster.add_flag(&format!(
                    "--container-runtime-endpoint=unix://{}/containerd.sock",
                    path.display()
                ));
                Some(service)
            }
        };
        cluster.launch()?;
        cluster.wait_ready()?;
        until("the default ServiceAccount exists", STEP_TIME_MAX, || {
            cluster.kubectl(&["get", "sa", "default"])
        })?;
        Ok(Self { cluster, containerd, directory })
    }

    pub(super) fn print_logs(&self) {
        eprintln!("--- the server's log ends with\n{}", self.cluster.log_tail());
        if self.containerd.is_some() {
            let log = sandbox::log_tail(&self.directory.join("containerd.log"));
            eprintln!("--- containerd's log ends with\n{log}");
        }
    }

    /// Runs `work` with a client in this process, whose start, unlike kubectl's, takes no time to speak of.
    pub(super) fn with_client<T: Send>(
        &self,
        work: impl AsyncFnOnce(kube::Client) -> Result<T> + Send,
    ) -> Result<T> {
        let kubeconfig = self.cluster.kubeconfig();
        self.cluster.host.enter(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { work(isopod_client::from_kubeconfig(&kubeconfig).await?.into()).await })
        })
    }

    /// Creates a [`pod`], and returns the seconds until a watch reports its container as running.
    pub(super) fn run(&self, pod: Value) -> Result<f64> {
        let pod: Pod = serde_json::from_value(pod)?;
        let name = pod.metadata.name.clone().unwrap_or_default();
        self.with_client(async |client| {
            let api = Api::<Pod>::default_namespaced(client);
            let selected = WatchParams::default().fields(&format!("metadata.name={name}"));
            let mut watch = api.watch(&selected, "0").await?.boxed();
            let begin = Instant::now();
            api.create(&PostParams::default(), &pod).await?;
            while let Some(event) = tokio::time::timeout(START_TIME_MAX, watch.try_next()).await?? {
                let (WatchEvent::Added(pod) | WatchEvent::Modified(pod)) = event else { continue };
                if running(&pod) {
                    return Ok(begin.elapsed().as_secs_f64());
                }
                let status = serde_json::to_value(pod.status)?;
                let state = &status["containerStatuses"][0]["state"];
                let is_starting = state.is_null() || state["waiting"]["reason"] == "ContainerCreating";
                ensure!(is_starting, "pod {name} failed to start: {state}");
            }
            bail!("the watch of pod {name} ended")
        })
    }

    /// The output of a shell script in a pod.
    pub(super) fn shell(&self, pod: &str, script: &str) -> Result<String> {
        self.cluster.kubectl(&["exec", pod, "--", "sh", "-ec", script])
    }
}

/// Mounts an empty ext4 on a loop device, whose file has no name and goes with the mount.
///
/// On the machine's own filesystem, a sync would wait for other programs' writes, and removing 100,000 files takes
/// minutes if each one is discarded.
fn mount_new_filesystem(point: &Path) -> Result<()> {
    let disk = tempfile::NamedTempFile::new_in(cache_directory()?)?;
    disk.as_file().set_len(DISK_BYTES)?;
    let lazily = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    run_ok(Command::new("mke2fs").args(["-q", "-t", "ext4", "-b", "4096", "-E", lazily]).arg(disk.path()))?;
    // With direct I/O, the data passes through the page cache only once.
    let attach = ["--find", "--show", "--direct-io=on", "--sector-size=4096"];
    let device = run_ok(Command::new("losetup").args(attach).arg(disk.path()))?;
    let mounted = run_ok(Command::new("mount").args(["-o", "noinit_itable", device.trim()]).arg(point));
    // The kernel defers this while the device is mounted.
    run_ok(Command::new("losetup").args(["--detach", device.trim()]))?;
    mounted.map(drop)
}

/// A pod with one container that runs a shell script. It has the restart policy `Always`, since the kubelet delays the
/// report of a running container that may complete.
pub(super) fn pod(name: &str, image: &str, script: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": image, "command": ["/bin/sh", "-ec", script]}]}})
}

/// All processes of the sandbox.
pub(super) fn processes() -> Result<impl Iterator<Item = u32>> {
    Ok(fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

/// The server, the runtime, its shims and the programs that these start.
fn own_processes() -> Result<impl Iterator<Item = u32>> {
    Ok(processes()?.filter(|pid| {
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        ![1, std::process::id()].contains(pid) && !OTHER_PROGRAMS.iter().any(|name| program.ends_with(name))
    }))
}

/// CPU time of the node's processes and of the children that they have reaped.
pub(super) fn cpu_seconds() -> Result<f64> {
    Ok(own_processes()?.filter_map(|pid| cpu_seconds_with_children(pid).ok()).sum())
}

/// Anonymous memory of the node's processes. Unlike their PSS, it is cheap enough to sample.
pub(super) fn anonymous_mebibytes() -> Result<f64> {
    let kibibytes = own_processes()?.filter_map(|pid| field(&format!("/proc/{pid}/status"), "RssAnon").ok());
    Ok(kibibytes.sum::<u64>() as f64 / 1024.0)
}

/// CPU time of the whole sandbox. It is exact also for processes that live for less than a tick.
pub(super) fn sandbox_cpu_seconds() -> Result<f64> {
    if let Some(nanoseconds) = files::number(Path::new("/sys/fs/cgroup/cpuacct"), "cpuacct.usage") {
        return Ok(nanoseconds as f64 / 1e9);
    }
    let stat = fs::read_to_string("/sys/fs/cgroup/cpu.stat")?;
    Ok(files::field(&stat, "usage_usec").context("cpu.stat has no usage")? as f64 / 1e6)
}
