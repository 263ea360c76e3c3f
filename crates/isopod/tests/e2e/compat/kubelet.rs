//! Upstream's real kubelet: on `isopod runtime`, and handing its node over to isopod's kubelet and back.

use crate::other_runtimes::{Node, check_pod_life_cycle, tools};
use crate::{BUSYBOX, binary, control_plane, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, eventually, until, upstream_node};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kubelet {
    Upstream,
    Isopod,
}

/// A node of the cluster, with one configuration for both kubelets.
pub(super) struct Machine<'a> {
    cluster: &'a Cluster,
    pub(super) node: Node,
    /// Further flags of the kubelet.
    pub(super) flags: Vec<String>,
}

impl<'a> Machine<'a> {
    pub(super) fn new(cluster: &'a Cluster, node: Node) -> Result<Self> {
        let file = |name: &str| node.directory.join(name);
        let mut config = upstream_node::kubelet_config(cluster, &node.directory, &node.endpoint())?;
        config["staticPodPath"] = json!(file("manifests"));
        config["nodeStatusUpdateFrequency"] = json!("2s");
        config["syncFrequency"] = json!("2s");
        config["volumeStatsAggPeriod"] = json!("2s");
        fs::write(file("kubelet.json"), config.to_string())?;
        fs::create_dir(file("manifests"))?;
        Ok(Self { cluster, node, flags: Vec::new() })
    }

    /// Replaces the running kubelet, and waits until the new one has reported the node as Ready.
    pub(super) fn run(&mut self, kubelet: Kubelet) -> Result<()> {
        self.node.stop_kubelet();
        let (program, subcommand) = match kubelet {
            Kubelet::Upstream => (tools().join("kubernetes-server/bin/kubelet"), None),
            Kubelet::Isopod => (binary().to_owned(), Some("kubelet")),
        };
        let mut command = self.cluster.host.command(&program.to_string_lossy());
        command.current_dir(&self.node.directory).args(subcommand).args(&self.flags);
        command.args([
            "--config=kubelet.json",
            "--kubeconfig=kubelet.kubeconfig",
            "--root-dir=/var/lib/kubelet",
        ]);
        command.args(["--hostname-override=n", "--node-ip", &self.cluster.host.address.to_string()]);
        self.node.start(command, "kubelet.log")?;
        let state =
            "jsonpath={.status.conditions[?(@.type=='Ready')].status} {.status.nodeInfo.kubeletVersion}";
        until("the node is ready", MINUTE, || {
            let state = self.cluster.kubectl(&["get", "node", "n", "-o", state])?;
            let is_new = state.contains("isopod") == matches!(kubelet, Kubelet::Isopod);
            ensure!(is_new && state.starts_with("True"), "{state}");
            Ok(())
        })
    }

    /// Creates a pod with every kind of volume whose files the kubelet keeps, and waits until it is ready.
    fn create(&self, name: &str) -> Result<()> {
        let script = "echo kept > /disk/file; echo kept > /memory/file; echo started; \
                      until [ -e /disk/end ]; do sleep 0.1; done; echo bye > /dev/termination-log";
        let mount = |name: &str| json!({"name": name, "mountPath": format!("/{name}")});
        let spec = json!({
            "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1,
            "initContainers": [{"name": "init", "image": BUSYBOX, "command": ["true"]}],
            "containers": [{
                "name": "main", "image": BUSYBOX, "command": ["sh", "-c", script],
                "readinessProbe": {"exec": {"command": ["test", "-e", "/memory/file"]}, "periodSeconds": 1},
                "resources": {"limits": {"memory": "64Mi"}},
                "volumeMounts": [
                    mount("disk"), mount("memory"), mount("labels"),
                    {"name": "disk", "mountPath": "/part", "subPath": "part"},
                ],
            }],
            "volumes": [
                {"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}},
                {"name": "labels", "downwardAPI": {"items": [
                    {"path": "round", "fieldRef": {"fieldPath": "metadata.labels['round']"}},
                ]}},
            ],
        });
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        until("the pod is created", MINUTE, || self.cluster.apply(&pod.to_string()))?;
        self.wait_ready(name)
    }

    fn wait_ready(&self, pod: &str) -> Result<()> {
        let wait = ["wait", "--for=condition=Ready", "pod", pod, "--timeout=10s"];
        until("the pod is ready", MINUTE, || self.cluster.kubectl(&wait)).map(drop)
    }

    fn write_manifest(&self, seconds: &str) -> Result<()> {
        let container = json!({"name": "main", "image": BUSYBOX, "command": ["sleep", seconds]});
        let spec =
            json!({"hostNetwork": true, "terminationGracePeriodSeconds": 1, "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static"}, "spec": spec});
        Ok(fs::write(self.node.directory.join("manifests/static.json"), pod.to_string())?)
    }

    fn pod(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.cluster.kubectl(&["get", "pod", name, "-o", "json"])?)?)
    }

    /// Checks that the kubelet manages these pods, with the volumes and logs that they had.
    fn check_managed(&self, pods: &[&str], round: &str) -> Result<()> {
        for &pod in pods {
            self.cluster.kubectl(&["label", "--overwrite", "pod", pod, &format!("round={round}")])?;
            let files =
                ["exec", pod, "-c", "main", "--", "cat", "/disk/file", "/memory/file", "/labels/round"];
            until("the volume is updated", MINUTE, || {
                let text = self.cluster.kubectl(&files)?;
                ensure!(text == format!("kept\nkept\n{round}"), "{text:?}");
                Ok(())
            })?;
            ensure!(self.cluster.kubectl(&["logs", pod, "-c", "main"])? == "started\n");
            self.wait_ready(pod)?;
        }
        self.wait_ready("static-n")
    }

    fn check_running(&self, wanted: &BTreeSet<String>) -> Result<()> {
        let running = self.node.containers()?;
        ensure!(running == *wanted, "{wanted:?} were replaced by {running:?}");
        Ok(())
    }

    /// Lets a pod complete, and checks that the kubelet reports that and cleans up after it.
    fn finish(&self, name: &str) -> Result<()> {
        let uid = self.pod(name)?["metadata"]["uid"].as_str().context("no UID")?.to_owned();
        let directory = Path::new("/var/lib/kubelet/pods").join(uid);
        fs::write(directory.join("volumes/kubernetes.io~empty-dir/disk/end"), "")?;
        self.cluster.kubectl(&[
            "wait",
            "--for=jsonpath={.status.phase}=Succeeded",
            "pod",
            name,
            "--timeout=60s",
        ])?;
        let status = &self.pod(name)?["status"]["containerStatuses"][0];
        ensure!(
            status["restartCount"] == 0 && status["state"]["terminated"]["message"] == "bye\n",
            "{status}"
        );
        self.cluster.kubectl(&["delete", "pod", name, "--timeout=60s"])?;
        eventually("the pod's directory is removed", MINUTE, || !directory.exists())
    }

    /// `new` names a pod that isopod starts, if upstream's kubelet is to keep that too.
    fn hand_over_and_back(&mut self, new: Option<&str>) -> Result<()> {
        self.write_manifest("10000")?;
        self.run(Kubelet::Upstream)?;
        self.create("old")?;
        self.create("old-ending")?;
        self.wait_ready("static-n")?;
        let (running, mirror) = (self.node.containers()?, self.pod("static-n")?["metadata"]["uid"].take());
        ensure!(running.len() == 3, "{running:?}");

        self.run(Kubelet::Isopod)?;
        self.check_managed(&["old", "old-ending"], "isopod")?;
        self.check_running(&running)?;
        self.finish("old-ending")?;
        new.map_or(Ok(()), |name| self.create(name))?;
        let running = self.node.containers()?;

        self.run(Kubelet::Upstream)?;
        self.check_managed(&Vec::from_iter(new.into_iter().chain(["old"])), "upstream")?;
        self.check_running(&running)?;
        ensure!(self.pod("static-n")?["metadata"]["uid"] == mirror, "the mirror pod was replaced");
        self.finish(new.unwrap_or("old"))?;

        // An edit between the two kubelets must not be taken for the pod that runs.
        self.node.stop_kubelet();
        self.write_manifest("20000")?;
        self.run(Kubelet::Isopod)?;
        let command = ["exec", "static-n", "--", "cat", "/proc/1/cmdline"];
        eventually("the edit is applied", MINUTE, || {
            self.cluster.kubectl(&command).is_ok_and(|line| line.contains("20000"))
        })
    }
}

#[test]
fn upstreams_kubelet_runs_pods_on_the_runtime_service() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    let node = Node::with_isopod_runtime(&cluster.host, cluster.directory.path().join("node"))?;
    let mut machine = Machine::new(&cluster, node)?;
    let result = machine.run(Kubelet::Upstream).and_then(|()| check_pod_life_cycle(&cluster));
    result.with_context(|| machine.node.log("kubelet.log"))
}

#[test]
fn kubelets_replace_each_other_on_the_runtime_service() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    let node = Node::with_isopod_runtime(&cluster.host, cluster.directory.path().join("node"))?;
    let mut machine = Machine::new(&cluster, node)?;
    // On this runtime, upstream's kubelet restarts a pod that isopod's has started.
    machine.hand_over_and_back(None).with_context(|| machine.node.log("kubelet.log"))
}

#[test]
fn kubelets_replace_each_other_on_containerd() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    let mut node = Node::new(cluster.directory.path().join("node"))?;
    node.containerd(&cluster.host, "containerd-2.1")?;
    let mut machine = Machine::new(&cluster, node)?;
    machine.hand_over_and_back(Some("new")).with_context(|| machine.node.log("kubelet.log"))
}
