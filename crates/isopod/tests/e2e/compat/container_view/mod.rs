//! What containers see with isopod's kubelet and runtime, and with upstream's kubelet on containerd and runc.
//!
//! Every container of `pods.yaml` prints its view with `view.sh`, on whichever cgroup version the machine has.
//! `make test-all` runs this test on cgroup v2. `differences.txt` has the deliberate differences.

use super::kubelet::{Kubelet, Machine};
use crate::other_runtimes::{Node, tools};
use crate::{binary, control_plane, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, busybox, run, run_ok, until};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// The lines that each container prints, by `POD/CONTAINER`.
type Views = BTreeMap<String, Vec<String>>;

fn read(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/compat/container_view").join(name);
    Ok(fs::read_to_string(path)?)
}

/// Writes the image that `pods.yaml` names.
fn image(directory: &Path) -> Result<PathBuf> {
    let mut image = busybox("test.local/view:1")?.file("view.sh", read("view.sh")?, 0o755);
    image.entrypoint = ["sh", "/view.sh"].map(str::to_owned).into();
    image.cmd = vec!["main".to_owned()];
    image.env = ["PATH=/bin", "HOSTNAME=from-image", "TERM=dumb", "HOME="].map(str::to_owned).into();
    image.write(directory)
}

/// The complete logs of the containers in `names`, whose lines are `POD CONTAINER...`. One kubectl reads them all, since
/// each start takes seconds on an emulated CPU.
fn logs(cluster: &Cluster, names: &str) -> Result<Views> {
    let all =
        cluster.kubectl(&["logs", "--selector=!unused", "--all-containers", "--prefix", "--tail=-1"])?;
    let mut views = Views::new();
    for line in names.lines() {
        let (pod, containers) = line.split_once(' ').context("no containers")?;
        for container in containers.split(' ') {
            let prefix = format!("[pod/{pod}/{container}] ");
            let view: Vec<String> =
                all.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect();
            ensure!(view.last().is_some_and(|line| line == "end"), "{pod}/{container}: {view:#?}");
            views.insert(format!("{pod}/{container}"), view);
        }
    }
    Ok(views)
}

/// Runs the pods on a node, and removes them and the node.
fn views(cluster: &Cluster, node: Node, kubelet: Kubelet) -> Result<Views> {
    let mut machine = Machine::new(cluster, node)?;
    let views = machine.run(kubelet).and_then(|()| {
        let pods = read("pods.yaml")?;
        until("the pods are created", MINUTE, || cluster.apply(&pods))?;
        let ready = cluster.kubectl(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=90s"]);
        ready.with_context(|| cluster.kubectl(&["get", "events"]).unwrap_or_default())?;
        let names = r#"jsonpath={range .items[*]}{.metadata.name} {.spec.containers[*].name}{"\n"}{end}"#;
        let names = cluster.kubectl(&["get", "pods", "-o", names])?;
        let mut views = until("the containers have printed their views", MINUTE, || logs(cluster, &names))?;
        for pod in names.lines().filter_map(|line| line.split(' ').next()) {
            let exec = cluster.kubectl(&["exec", pod, "--", "sh", "/view.sh", "exec"])?;
            views.insert(format!("{pod}/exec"), exec.lines().map(str::to_owned).collect());
        }
        cluster.kubectl(&["delete", "pods", "--all", "--timeout=60s"])?;
        Ok(views)
    });
    views.with_context(|| machine.node.log("kubelet.log"))
}

/// Rewrites containerd's views as `differences.txt` says.
fn apply_differences(views: &mut Views) -> Result<()> {
    for rule in read("differences.txt")?.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let parts: Vec<&str> = rule.split(" | ").collect();
        let &[containers, theirs, ours] = parts.as_slice() else { anyhow::bail!("invalid rule {rule:?}") };
        let concerned =
            views.iter_mut().filter(|(name, _)| containers.split(' ').any(|start| name.starts_with(start)));
        for line in concerned.flat_map(|(_, lines)| lines) {
            *line = line.replace(theirs, ours);
        }
    }
    Ok(())
}

#[test]
fn containers_see_what_they_see_on_containerd_with_runc() -> Result<()> {
    sandbox!();
    // The test's runc is built with Go 1.19, whose programs pass on the soft limit that they have raised for themselves.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    // As systemd mounts it, and only in the sandbox.
    run_ok(Command::new("mount").args(["-n", "-o", "remount,bind,nosuid,nodev,noexec", "/sys"]))?;
    let cluster = control_plane()?;
    let directory = cluster.directory.path();
    let archive = image(directory)?;

    let mut node = Node::new(directory.join("containerd"))?;
    node.containerd(&cluster.host, "containerd-2.1")?;
    let mut import = Command::new(tools().join("containerd-2.1/usr/bin/ctr"));
    import.arg("--address").arg(node.directory.join("containerd.sock"));
    run_ok(import.args(["--namespace", "k8s.io", "images", "import"]).arg(&archive))?;
    let mut theirs = views(&cluster, node, Kubelet::Upstream)?;
    apply_differences(&mut theirs)?;

    let node = Node::with_isopod_runtime(&cluster.host, directory.join("isopod"))?;
    let mut import = cluster.host.command(&binary().to_string_lossy());
    import.current_dir(&node.directory).args(["image", "import", "--data-dir=data", "--run-dir=run"]);
    run_ok(import.arg(&archive))?;
    let ours = views(&cluster, node, Kubelet::Isopod)?;

    for (file, views) in [("containerd.txt", &theirs), ("isopod.txt", &ours)] {
        let lines =
            views.iter().flat_map(|(name, lines)| lines.iter().map(move |line| format!("{name}: {line}\n")));
        fs::write(directory.join(file), lines.collect::<String>())?;
    }
    let diff =
        run(Command::new("diff").current_dir(directory).args(["-U0", "containerd.txt", "isopod.txt"]), None)?;
    ensure!(diff.ok, "{}{}", diff.out, diff.err);
    // Equal views prove nothing if the script failed on both.
    for part in [
        "mount /proc ",
        "cgroup ",
        "device /dev/null ",
        "CapEff:",
        "env HOSTNAME=from-image",
        "Max open files",
    ] {
        ensure!(ours["plain/root"].iter().any(|line| line.starts_with(part)), "no {part:?} in the view");
    }
    Ok(())
}
