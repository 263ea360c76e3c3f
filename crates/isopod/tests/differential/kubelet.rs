//! The scripted kubelets of a scenario's nodes, and a volume provisioner.
//!
//! The nodes form a zone of their own, so that the node lifecycle controller's rate limits do not couple scenarios.

use crate::control_plane::ControlPlane;
use crate::heartbeats::lease_path;
use crate::workload::{NODES, TEMPLATE, Template};
use anyhow::Result;
use isopod_api::{Value, json};
use isopod_client::{Clock, SystemClock};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The exit code of a container that SIGTERM ended.
const TERMINATED: i64 = 143;

#[derive(Clone, Copy)]
pub(crate) struct Nodes<'a> {
    pub(crate) plane: &'a ControlPlane,
    pub(crate) namespace: &'a str,
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn is_terminal(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

pub(crate) fn is_deleted(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn now() -> String {
    format!("{:.0}", SystemClock.now())
}

/// Replaces the conditions that the kubelet owns.
fn set_ready(status: &mut Value, ready: bool) {
    let own = ["Ready", "ContainersReady"];
    let others =
        items(&status["conditions"]).iter().filter(|other| !own.contains(&text(&other["type"]))).cloned();
    let value = if ready { "True" } else { "False" };
    let own = own.map(|name| json!({"type": name, "status": value, "lastTransitionTime": now()}));
    status["conditions"] = others.chain(own.iter().cloned()).collect();
}

impl Nodes<'_> {
    pub(crate) fn name(&self, node: usize) -> String {
        format!("{}-node{node}", self.namespace)
    }

    /// Registers the nodes, or updates them. A DaemonSet selects the first `selected` of them.
    ///
    /// A lost node is cordoned, because upstream adds and removes its NoSchedule and NoExecute taints in separate writes.
    /// A pod that is scheduled between them would be evicted in some runs only.
    pub(crate) async fn register(&self, selected: usize, first_is_lost: bool) -> Result<()> {
        for node in 0..NODES {
            let labels = json!({
                "kubernetes.io/hostname": self.name(node),
                "topology.kubernetes.io/zone": self.namespace,
                "test/selected": (node < selected).to_string(),
            });
            let mut object = json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": self.name(node), "labels": labels}});
            if first_is_lost && node == 0 {
                object["spec"] = json!({"unschedulable": true});
            }
            self.plane.apply(&format!("/api/v1/nodes/{}", self.name(node)), &object).await?;
        }
        Ok(())
    }

    /// Reports a node as ready, and starts its heartbeats.
    pub(crate) async fn report_ready(&self, node: usize) -> Result<()> {
        self.plane.heartbeats.set(self.name(node), true);
        let room = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
        let condition = |name: &str, status: &str| {
            json!({"type": name, "status": status, "reason": "Scripted", "message": "scripted",
                "lastHeartbeatTime": now(), "lastTransitionTime": now()})
        };
        let pressures =
            ["MemoryPressure", "DiskPressure", "PIDPressure"].map(|name| condition(name, "False"));
        let conditions: Value = pressures.into_iter().chain([condition("Ready", "True")]).collect();
        let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name(node)},
            "status": {"capacity": room, "allocatable": room, "conditions": conditions}});
        self.plane.apply(&format!("/api/v1/nodes/{}/status", self.name(node)), &object).await
    }

    /// Reports the first node as ready, and waits until it no longer evicts pods.
    pub(crate) async fn recover(&self) -> Result<()> {
        self.report_ready(0).await?;
        let path = format!("/api/v1/nodes?labelSelector=kubernetes.io/hostname={}", self.name(0));
        for _ in 0..600 {
            let nodes = self.plane.list(&path).await?;
            let mut taints = nodes.iter().flat_map(|node| items(&node["spec"]["taints"]));
            if taints.all(|taint| taint["effect"] != "NoExecute") {
                return Ok(());
            }
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
        anyhow::bail!("{}: a ready node keeps its NoExecute taint", self.plane.name)
    }

    pub(crate) async fn remove(&self) -> Result<()> {
        for node in 0..NODES {
            self.plane.heartbeats.set(self.name(node), false);
            self.plane.send("DELETE", &format!("/api/v1/nodes/{}", self.name(node)), &Value::Null).await?;
            self.plane.send("DELETE", &lease_path(&self.name(node)), &Value::Null).await?;
        }
        Ok(())
    }

    pub(crate) fn pod_path(&self, pod: &Value) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", self.namespace, text(&pod["metadata"]["name"]))
    }

    async fn put_status(&self, pod: &Value) -> Result<()> {
        self.plane.attempt("PUT", &format!("{}/status", self.pod_path(pod)), pod).await
    }

    fn container_status(pod: &Value, ready: bool, state: &Value) -> Value {
        let image = &pod["spec"]["containers"][0]["image"];
        json!([{"name": "main", "image": image, "imageID": "", "restartCount": 0, "ready": ready, "state": state}])
    }

    /// Reports that a pod's container has exited.
    pub(crate) async fn end(&self, pod: &Value, exit_code: i64) -> Result<()> {
        let state = json!({"terminated": {"exitCode": exit_code, "startedAt": now(), "finishedAt": now()}});
        let mut ended = pod.clone();
        ended["status"]["phase"] = if exit_code == 0 { "Succeeded" } else { "Failed" }.into();
        ended["status"]["containerStatuses"] = Self::container_status(pod, false, &state);
        set_ready(&mut ended["status"], false);
        self.put_status(&ended).await
    }

    /// Takes a bound pod one step further: starts it, or stops and then removes it.
    pub(crate) async fn sync_pod(&self, pod: &Value, first_is_lost: bool) -> Result<()> {
        let node = text(&pod["spec"]["nodeName"]);
        if node.is_empty() || first_is_lost && node == self.name(0) {
            return Ok(());
        }
        match (is_deleted(pod), is_terminal(pod)) {
            (true, false) => self.end(pod, TERMINATED).await,
            (true, true) if pod["metadata"]["deletionGracePeriodSeconds"] != 0 => {
                let options =
                    json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}});
                self.plane.attempt("DELETE", &self.pod_path(pod), &options).await
            }
            (_, true) => Ok(()),
            (false, false) => self.run(pod).await,
        }
    }

    async fn run(&self, pod: &Value) -> Result<()> {
        let ready = text(&pod["metadata"]["labels"][TEMPLATE]) != Template::NeverReady.name();
        let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        if pod["status"]["phase"] == "Running"
            && items(&pod["status"]["conditions"]).iter().any(is_ready) == ready
        {
            return Ok(());
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text(&pod["metadata"]["uid"]));
        let [a, b, ..] = hash.to_le_bytes();
        let ip = format!("10.42.{a}.{b}");
        let mut running = pod.clone();
        let status = &mut running["status"];
        if status["startTime"].is_null() {
            status["startTime"] = now().into();
        }
        status["phase"] = "Running".into();
        status["podIPs"] = json!([{"ip": ip}]);
        status["podIP"] = ip.into();
        status["containerStatuses"] =
            Self::container_status(pod, ready, &json!({"running": {"startedAt": now()}}));
        set_ready(status, ready);
        self.put_status(&running).await
    }

    /// Creates a volume for a claim that the volume controller has handed to the provisioner.
    pub(crate) async fn provision(&self, claim: &Value) -> Result<()> {
        let metadata = &claim["metadata"];
        let requested = !metadata["annotations"]["volume.kubernetes.io/storage-provisioner"].is_null();
        if !requested || !claim["spec"]["volumeName"].is_null() {
            return Ok(());
        }
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": format!("pvc-{}", text(&metadata["uid"]))},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "scripted", "capacity": {"storage": "1Gi"},
                "hostPath": {"path": "/scripted"},
                "claimRef": {"namespace": self.namespace, "name": metadata["name"], "uid": metadata["uid"]},
        }});
        self.plane.attempt("POST", "/api/v1/persistentvolumes", &volume).await
    }
}
