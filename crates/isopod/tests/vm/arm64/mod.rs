//! The cross-compiled binary on Debian's arm64 kernels, in machines with 512 MB of memory. kubectl, and the server that
//! an agent joins, run outside the machine, where they need no emulation.

mod machine;

use super::{ALONE, binary};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, Lan, busybox, run, run_ok, sandbox, until};
use machine::{Machine, PageSize, arm64_binary};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Emulation makes everything about twenty times slower.
const WAIT_MAX: Duration = Duration::from_secs(300);
const UP: &str = "isopod up --no-context --timeout-seconds 300 --node-name pi";
const IMPORT: &str = "for image in /test/*.tar; do isopod image import $image || exit; done";
const PURGE: &str =
    "isopod down --purge --yes && ! grep isopod /proc/mounts && ! ls -l /proc/*/exe | grep isopod";
const PAGE: &str = "from the volume";

/// The administrator's workstation.
struct Client {
    host: Host,
    kubeconfig: PathBuf,
}

impl Client {
    /// Runs kubectl with the words of `line`.
    fn kubectl(&self, line: &str) -> Result<String> {
        let mut command = self.host.command("kubectl");
        command.env("KUBECONFIG", &self.kubeconfig).env("HOME", self.kubeconfig.with_file_name(""));
        command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vm/arm64"));
        Ok(run_ok(command.args(line.split(' ')))?.trim().to_owned())
    }

    /// Waits until kubectl prints `wanted`.
    fn expect(&self, line: &str, wanted: &str) -> Result<()> {
        let printed = until(line, WAIT_MAX, || {
            let found = self.kubectl(line)?;
            ensure!(found == wanted, "{found:?} is not {wanted:?}");
            Ok(())
        });
        printed.with_context(|| self.kubectl("describe pods").unwrap_or_default())
    }
}

/// Pods of both word sizes, a volume, a Service and DNS on the node `pi`.
fn check_workloads(client: &Client, node: &Host) -> Result<()> {
    client.kubectl("apply -f pods.yaml")?;
    client
        .kubectl("wait --for=condition=Ready pod/arm32 pod/arm64 --timeout=300s")
        .with_context(|| client.kubectl("describe pods").unwrap_or_default())?;
    client.expect("get node pi -o jsonpath={.status.nodeInfo.architecture}", "arm64")?;
    client.expect("logs arm32", "written")?;
    client.expect("exec arm64 -- cat /sys/fs/cgroup/memory.max", "33554432")?;
    client.expect("get pod oom -o jsonpath={..terminated.reason}", "OOMKilled")?;
    for pod in ["arm32", "arm64"] {
        client.expect(&format!("exec {pod} -- wget -qO- http://web"), PAGE)?;
        client.expect(&format!("exec {pod} -- grep Seccomp: /proc/1/status"), "Seccomp:\t2")?;
        let refused =
            client.kubectl(&format!("exec {pod} -- unshare -U cat")).err().context("unshare ran")?;
        ensure!(refused.to_string().contains("Operation not permitted"), "{refused}");
    }
    let url = format!("http://{}:30080", node.address);
    let page = run_ok(client.host.command("curl").args(["-sS", "--noproxy", "*", "--max-time", "60", &url]))?;
    ensure!(page.trim() == PAGE, "the NodePort answered {page:?}");
    Ok(())
}

fn check_server(page_size: PageSize) -> Result<()> {
    let (mut lan, directory) = (Lan::new()?, tempfile::tempdir()?);
    let client = Client { host: lan.host()?, kubeconfig: directory.path().join("kubeconfig") };
    let node = lan.host()?;
    let mut machine = Machine::boot(&node, page_size, "")?;
    for command in ["isopod check", UP, IMPORT] {
        println!("{}", machine.run(command)?);
    }
    std::fs::write(&client.kubeconfig, machine.run("cat /var/lib/isopod/admin.kubeconfig")?)?;
    let cluster = client.kubectl("config view -o jsonpath={.clusters[0].name}")?;
    client.kubectl(&format!("config set-cluster {cluster} --server=https://{}:6443", node.address))?;
    check_workloads(&client, &node)?;
    for command in ["isopod demo", "isopod status --timeout-seconds 60", "free -m", PURGE] {
        println!("{}", machine.run(command)?);
    }
    Ok(())
}

#[test]
fn a_server_runs_with_4_kib_pages() -> Result<()> {
    let _alone = ALONE.lock();
    sandbox!();
    check_server(PageSize::Kib4)
}

#[test]
fn a_server_runs_with_16_kib_pages() -> Result<()> {
    let _alone = ALONE.lock();
    sandbox!();
    check_server(PageSize::Kib16)
}

/// A copy of a binary with another digest.
fn next_release(binary: &Path, to: PathBuf) -> Result<String> {
    std::fs::copy(binary, &to)?;
    std::fs::File::options().append(true).open(&to)?.write_all(b"next")?;
    Ok(to.to_string_lossy().into_owned())
}

/// `isopod upgrade` needs a binary for each architecture, and gives each node its own.
fn check_upgrade(cluster: &Cluster, machine: &mut Machine) -> Result<()> {
    let amd64 = next_release(binary(), cluster.directory.path().join("next-amd64"))?;
    let arm64 = next_release(&arm64_binary()?, cluster.directory.path().join("next-arm64"))?;
    let refused = run(&mut cluster.isopod_command(&["upgrade"], &[&amd64]), None)?;
    ensure!(!refused.ok && refused.err.contains("pi needs a binary for arm64"), "{refused:?}");
    println!("{}", cluster.isopod(&["upgrade"], &["--timeout=5m", &arm64, &amd64])?);
    ensure!(machine.run("tail -c 4 /test/isopod")? == "next", "the agent has its old binary");
    Ok(())
}

#[test]
fn an_arm64_agent_joins_a_server_of_the_host_architecture() -> Result<()> {
    let _alone = ALONE.lock();
    sandbox!();
    // The upgrade replaces the file that the server was started from.
    let installed = tempfile::tempdir()?;
    std::fs::copy(binary(), installed.path().join("isopod"))?;
    let mut cluster = Cluster::start(&installed.path().join("isopod"), &ClusterOptions::default())?;
    let client = Client { host: cluster.host.clone(), kubeconfig: cluster.kubeconfig() };
    let node = cluster.lan.host()?;
    let mut machine = Machine::boot(&node, PageSize::Kib16, "")?;
    machine.run(IMPORT)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let flags =
        format!("--server https://{}:6443 --token {} --node-name pi", cluster.host.address, token.trim());
    machine.run(&format!("setsid isopod agent {flags} > /var/lib/isopod/agent.log 2>&1 &"))?;
    client.expect("get node pi -o jsonpath={.status.conditions[?(@.type==\"Ready\")].status}", "True")?;
    check_workloads(&client, &node)?;

    cluster.import(&busybox("test.local/busybox:1")?.write(cluster.directory.path())?)?;
    let on_server = r#"--overrides={"spec":{"nodeName":"node-1"}}"#;
    client.kubectl(&format!("run native --image=test.local/busybox:1 {on_server} -- sleep 100000"))?;
    client.expect("exec native -- get web 80 /", PAGE)?;
    // Its image is of the server's architecture.
    cluster.isopod(&["demo"], &[])?;

    check_upgrade(&cluster, &mut machine)?;
    client.expect("exec native -- get web 80 /", PAGE)?;
    client.expect("get pods arm32 arm64 -o jsonpath={..restartCount}", "0 0")?;
    machine.run(PURGE).map(drop)
}

#[test]
fn check_names_the_disabled_memory_cgroup_of_a_raspberry_pi() -> Result<()> {
    let _alone = ALONE.lock();
    sandbox!();
    let mut lan = Lan::new()?;
    let mut machine = Machine::boot(&lan.host()?, PageSize::Kib4, "cgroup_disable=memory")?;
    let (ok, output) = machine.try_run("isopod check")?;
    ensure!(!ok && output.contains("remove cgroup_disable=memory from the kernel command line"), "{output}");

    machine.run("printf 'Raspberry Pi 4 Model B Rev 1.4\\0' > /tmp/model")?;
    machine.run("mount --bind /tmp/model /sys/firmware/devicetree/base/model")?;
    machine.run("mkdir -p /boot/firmware && echo rootwait > /boot/firmware/cmdline.txt")?;
    let hint = "the Raspberry Pi boots with the memory cgroup disabled: append \"cgroup_memory=1 \
                cgroup_enable=memory\" to the single line in /boot/firmware/cmdline.txt";
    for command in ["isopod check", UP] {
        let (ok, output) = machine.try_run(command)?;
        ensure!(!ok && output.contains(hint), "{command}: {output}");
    }
    Ok(())
}
