//! The container image, and clusters that podman runs from it. `tests/vm` has Docker, Compose and cgroup v2.

mod podman;

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Finished, Host, busybox, run, run_ok, until};
use podman::Podman;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const IMAGE: &str = "localhost/isopod";
/// Serves its name, and notes SIGTERM in a directory of the node, whose mount must be shared for that propagation.
const POD: &str = "
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {
  volumes: [{name: out, hostPath: {path: /out}}],
  containers: [{name: web, image: BUSYBOX, securityContext: {privileged: true},
    command: [sh, -c, \"trap 'touch /out/stopped; exit' TERM; hostname > /tmp/index.html; httpd -f -h /tmp & wait\"],
    volumeMounts: [{name: out, mountPath: /out, mountPropagation: Bidirectional}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";

fn contains(text: &str, wanted: &str) -> Result<()> {
    ensure!(text.contains(wanted), "expected {wanted:?} in\n{text}");
    Ok(())
}

fn image_script(output: &Path) -> Command {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/image"));
    command.arg(output).env("SOURCE_DATE_EPOCH", "1700000000");
    command
}

#[test]
fn the_image_is_reproducible_and_has_both_architectures() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // ELF headers up to the machine.
    for (name, machine) in [("x86", 0x3e), ("arm", 0xb7)] {
        std::fs::write(directory.path().join(name), [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat())?;
    }
    let build = |output: &str, binaries: &[&str]| -> Result<Finished> {
        run(image_script(Path::new(output)).args(binaries).current_dir(directory.path()), None)
    };
    let mut archives = Vec::new();
    for output in ["a.tar", "b.tar"] {
        let built = build(output, &["amd64=x86", "arm64=arm"])?;
        ensure!(built.ok, "{}", built.err);
        archives.push(std::fs::read(directory.path().join(output))?);
    }
    ensure!(archives[0] == archives[1], "two builds differ");
    let source = format!("oci-archive:{}", directory.path().join("a.tar").display());
    for arch in ["amd64", "arm64"] {
        let config =
            run_ok(Command::new("skopeo").args(["--override-arch", arch, "inspect", "--config", &source]))?;
        contains(&config, &format!("\"architecture\": \"{arch}\""))?;
        contains(&config, "2023-11-14T22:13:20Z")?;
    }
    for (binary, message) in
        [("arm64=x86", "x86 is not a binary for arm64"), ("mips=x86", "not amd64 or arm64")]
    {
        contains(&build("c.tar", &[binary])?.err, message)?;
    }
    ensure!(!directory.path().join("c.tar").exists(), "a failed build left an archive");
    Ok(())
}

/// A server's container, and kubectl on another host.
struct ContainerCluster {
    podman: Podman,
    outside: Host,
}

impl ContainerCluster {
    fn kubectl_command(&self, line: &str) -> Command {
        let mut command = self.outside.command("kubectl");
        command.arg("--request-timeout=10s").args(line.split_whitespace());
        command.env("KUBECONFIG", self.podman.path("kubeconfig")).env("HOME", self.podman.path("home"));
        command
    }

    /// Waits until kubectl prints the text.
    fn expect(&self, line: &str, wanted: &str) -> Result<()> {
        until(line, MINUTE, || contains(&run_ok(&mut self.kubectl_command(line))?, wanted))
    }

    fn expect_service(&self) -> Result<()> {
        self.expect("exec web -- get web 80 /", "web")
    }
}

#[test]
fn a_cluster_in_podman_starts_joins_a_node_and_restarts() -> Result<()> {
    sandbox!();
    let mut podman = Podman::new()?;
    let arch = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    let mut build = image_script(&podman.path("image.tar"));
    run_ok(build.arg(format!("{arch}={}", binary().display())).env("IMAGE_COMPRESSION", "none"))?;
    podman.run("load --input image.tar")?;

    let refused = run(&mut podman.command(&format!("run --rm --network=none {IMAGE}")), None)?;
    ensure!(refused.code == Some(1) && refused.err.lines().count() == 1, "{refused:?}");
    contains(&refused.err, "use `docker run --privileged`")?;

    let outside = podman.lan.host()?;
    let cluster = ContainerCluster { podman, outside };
    start(&cluster)?;
    join(&cluster)?;
    restart_in_place(&cluster)?;
    restart(&cluster)?;
    cluster.podman.mark_passed();
    Ok(())
}

/// With limits, another published port, and the data directory on the container's overlayfs.
fn start(cluster: &ContainerCluster) -> Result<()> {
    let podman = &cluster.podman;
    std::fs::create_dir(podman.path("out"))?;
    std::fs::rename(busybox(BUSYBOX)?.write(&podman.path("out"))?, podman.path("out/busybox.tar"))?;
    std::fs::create_dir(podman.path("join"))?;
    podman.run(&format!(
        "run --detach --name=server --hostname=server --privileged --publish=7443:6443 --memory=1g --cpus=0.9 \
         --image-volume=ignore --volume=./out:/out --volume=./join:/run/join {IMAGE} \
         server --write-node-token=/run/join/token"
    ))?;
    let kubeconfig = podman
        .run(&format!("exec server isopod kubeconfig --server=https://{}:7443", podman.host.address))?;
    std::fs::write(podman.path("kubeconfig"), kubeconfig)?;
    cluster
        .expect("get node server -o jsonpath={.status.capacity.cpu},{.status.capacity.memory}", "900m,1Gi")?;
    cluster.expect("get node server -o jsonpath={.status.allocatable.memory}", "973Mi")?;
    cluster.expect("get --raw /api/v1/nodes/server/proxy/configz", r#""memory.available":"51Mi""#)?;
    podman.run("exec server isopod image import /out/busybox.tar")?;
    std::fs::write(podman.path("pod.yaml"), POD.replace("BUSYBOX", BUSYBOX))?;
    cluster.expect(&format!("apply -f {}", podman.path("pod.yaml").display()), "pod/web")?;
    cluster.expect_service()?;
    let check = until("the checks pass", MINUTE, || podman.run("exec server isopod check"))?;
    contains(&check, "ok       kube-proxy mode nftables")
}

/// An agent with a cgroup namespace joins, is short of memory by its own limit, and keeps its name in a new container.
fn join(cluster: &ContainerCluster) -> Result<()> {
    let podman = &cluster.podman;
    let config = "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration,
        evictionHard: {memory.available: 511Mi}}";
    std::fs::write(podman.path("out/kubelet.yaml"), config)?;
    let server = podman.inspect("server", ".NetworkSettings.IPAddress")?;
    let agent = |options: &str, flags: &str| {
        podman.run(&format!(
            "run --detach --name=agent --privileged --volume=agent:/var/lib/isopod --volume=./out:/out:ro \
             --volume=./join:/join:ro {options} {IMAGE} agent --server=https://{server}:6443 --token=@/join/token {flags}"
        ))
    };
    agent("--hostname=agent --cgroupns=private --memory=512m", "--kubelet-config=/out/kubelet.yaml")?;
    cluster.expect("get node agent -o jsonpath={.spec.taints}", "node.kubernetes.io/memory-pressure")?;
    let token = std::fs::read_to_string(podman.path("join/token"))?;
    let secret = token.trim().rsplit('.').next().context("a token")?;
    for container in ["server", "agent"] {
        ensure!(!podman.logs(container)?.contains(secret), "the token is in the log of {container}");
    }

    podman.run("rm --force agent")?;
    agent("--cpuset-cpus=0", "")?;
    let address = podman.inspect("agent", ".NetworkSettings.IPAddress")?;
    cluster.expect("get node agent -o jsonpath={.status.addresses}", &format!("\"{address}\""))?;
    cluster.expect("get node agent -o jsonpath=cpu={.status.capacity.cpu}.", "cpu=1.")?;
    podman.run("rm --force agent").map(drop)
}

/// The server executes itself again for a new address, and pods keep running. Init reaps the shim of a deleted pod.
fn restart_in_place(cluster: &ContainerCluster) -> Result<()> {
    let podman = &cluster.podman;
    let expect_children = |count| {
        until("init has its children", MINUTE, || {
            let children = podman.children("server")?;
            ensure!(children.len() == count, "{children:?}");
            Ok(children)
        })
    };
    let pod = format!(
        "run short --image={BUSYBOX} --restart=Never --overrides={{\"spec\":{{\"nodeName\":\"server\"}}}}"
    );
    cluster.expect(&pod, "created")?;
    cluster.expect("get pod short", "Completed")?;
    cluster.expect("delete pod short", "deleted")?;
    // The server, one shim, and the shims' parent, which does not outlast the restart.
    let before = expect_children(3)?;

    let init = podman.inspect("server", ".State.Pid")?;
    let published = podman.inspect("server", ".NetworkSettings.IPAddress")?;
    let shell = |script: &str| {
        run_ok(Command::new("nsenter").args(["--net", "--target", &init, "sh", "-ec", script]))
    };
    shell(
        "ip -4 address flush dev eth0; ip address add 10.88.0.99/16 dev eth0; ip route add default via 10.88.0.1",
    )?;
    until("the server restarts", MINUTE, || contains(&podman.logs("server")?, "the node IP changed"))?;
    // The published port leads to it.
    shell(&format!("ip address add {published}/16 dev eth0"))?;
    cluster.expect("get node server -o jsonpath={.status.addresses}", "10.88.0.99")?;
    ensure!(
        expect_children(2)?.iter().all(|pid| before.contains(pid)),
        "the server or the shim is a new process"
    );
    cluster.expect_service()
}

/// A stop ends the pods cleanly, and they run again after a start with a new address.
fn restart(cluster: &ContainerCluster) -> Result<()> {
    let podman = &cluster.podman;
    podman.run("stop --time=60 server")?;
    ensure!(podman.inspect("server", ".State.ExitCode")? == "0", "the server did not stop cleanly");
    ensure!(podman.path("out/stopped").exists(), "the pod got no SIGTERM");
    podman.run("start server")?;
    let address = podman.inspect("server", ".NetworkSettings.IPAddress")?;
    cluster.expect("get node server -o jsonpath={.status.addresses}", &format!("\"{address}\""))?;
    cluster.expect_service()
}
