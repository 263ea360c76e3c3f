//! The objects and patches that the clients send. Those that are sent once per pod are formatted as text, which costs
//! the client least.

use isopod_client::{Clock, SystemClock};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// Room for 16,384 nodes with a /24 each; the default has room for 256.
pub(crate) const CLUSTER_CIDR: &str = "10.64.0.0/10";
const FIRST_POD_IP: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 2);
const FIRST_NODE_IP: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 1);
/// Pod addresses that a node uses in turn.
const POD_IPS: usize = 250;
const IMAGE: &str = "registry.k8s.io/pause:3.10";
const DIGEST: &str = "sha256:ee6521f290b2168b6e0935a181d4cff9be1ac3f505666ef0e3c98fae8199917a";
/// Images in a node's status.
const NODE_IMAGES: usize = 10;
const ZONES: usize = 3;

fn now() -> String {
    format!("{:.0}", SystemClock.now())
}

fn address(first: Ipv4Addr, offset: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(first.to_bits() + offset as u32)
}

pub(crate) fn node_name(node: usize) -> String {
    format!("node-{node}")
}

fn node_conditions() -> Vec<Value> {
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
    ];
    let condition = |(kind, status, reason, message): (&str, &str, &str, &str)| json!({"type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now()});
    conditions.map(condition).into()
}

pub(crate) fn node(node: usize) -> Value {
    let name = node_name(node);
    let labels = json!({
        "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
        "beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64",
        "topology.kubernetes.io/zone": format!("zone-{}", node % ZONES),
    });
    let capacity = json!({"cpu": "16", "memory": "64Gi", "ephemeral-storage": "100Gi", "pods": "110"});
    let image = |number: usize| {
        let repository = format!("registry.example/image-{number}");
        json!({"names": [format!("{repository}@{DIGEST}"), format!("{repository}:1.0")], "sizeBytes": 50_000_000})
    };
    let mut conditions = node_conditions();
    conditions.iter_mut().for_each(|condition| condition["lastTransitionTime"] = now().into());
    let id = format!("{node:032x}");
    let info = json!({
        "machineID": id, "systemUUID": id, "bootID": id, "kernelVersion": "6.12.0", "osImage": "Debian GNU/Linux 13",
        "containerRuntimeVersion": "containerd://2.1.0", "kubeletVersion": "v1.36.0", "operatingSystem": "linux",
        "architecture": "amd64",
    });
    let addresses = json!([
        {"type": "InternalIP", "address": address(FIRST_NODE_IP, node)},
        {"type": "Hostname", "address": name},
    ]);
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "status": {
        "capacity": capacity, "allocatable": capacity, "conditions": conditions, "nodeInfo": info,
        "addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
        "images": (0..NODE_IMAGES).map(image).collect::<Value>(),
    }})
}

pub(crate) fn node_heartbeat() -> Value {
    json!({"status": {"conditions": node_conditions()}})
}

pub(crate) fn lease(node: &str, uid: &str) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid});
    let renewed = format!("{:.6}", SystemClock.now());
    json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": node, "ownerReferences": [owner]},
        "spec": {"holderIdentity": node, "leaseDurationSeconds": 40, "renewTime": renewed}})
}

pub(crate) fn token_request(pod: &str, uid: &str) -> String {
    format!(
        r#"{{"apiVersion":"authentication.k8s.io/v1","kind":"TokenRequest","spec":{{"expirationSeconds":3607,
"boundObjectRef":{{"apiVersion":"v1","kind":"Pod","name":"{pod}","uid":"{uid}"}}}}}}"#
    )
}

/// A status patch. The UID keeps it from applying to another pod of the same name.
fn status_patch(uid: &str, conditions: &[&str], ready: bool, state: &str, fields: &str) -> String {
    let (now, status) = (now(), if ready { "True" } else { "False" });
    let condition = |kind| format!(r#"{{"type":"{kind}","status":"{status}","lastTransitionTime":"{now}"}}"#);
    let conditions = conditions.iter().map(condition).collect::<Vec<_>>().join(",");
    let id = uid.replace('-', "");
    format!(
        r#"{{"metadata":{{"uid":"{uid}"}},"status":{{{fields},"conditions":[{conditions}],"containerStatuses":[{{
"name":"main","image":"{IMAGE}","imageID":"registry.k8s.io/pause@{DIGEST}","containerID":"containerd://{id}{id}",
"ready":{ready},"started":{ready},"restartCount":0,"state":{{{state}}}}}]}}}}"#
    )
}

/// The status of the `number`th pod that a node starts.
pub(crate) fn running_status(uid: &str, node: usize, number: usize) -> String {
    let (host, ip) = (address(FIRST_NODE_IP, node), address(FIRST_POD_IP, (node << 8) + number % POD_IPS));
    let now = now();
    let fields = format!(
        r#""phase":"Running","startTime":"{now}","hostIP":"{host}","hostIPs":[{{"ip":"{host}"}}],
"podIP":"{ip}","podIPs":[{{"ip":"{ip}"}}]"#
    );
    let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady"];
    status_patch(uid, &conditions, true, &format!(r#""running":{{"startedAt":"{now}"}}"#), &fields)
}

pub(crate) fn succeeded_status(uid: &str) -> String {
    let state = format!(r#""terminated":{{"exitCode":0,"reason":"Completed","finishedAt":"{}"}}"#, now());
    let conditions = ["PodReadyToStartContainers", "Ready", "ContainersReady"];
    status_patch(uid, &conditions, false, &state, r#""phase":"Succeeded""#)
}

/// The template of the pods that have the label `name`.
pub(crate) fn template(name: &str) -> Value {
    let container = json!({"name": "main", "image": IMAGE, "ports": [{"containerPort": 80}],
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}}});
    json!({"metadata": {"labels": {"group": "load", "name": name}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}})
}

fn controller(kind: &str, name: &str, template: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"name": name}}, "template": template}})
}

pub(crate) fn deployment(name: &str, replicas: usize, template: Value) -> Value {
    let mut deployment = controller("Deployment", name, template);
    deployment["spec"]["replicas"] = replicas.into();
    deployment
}

pub(crate) fn daemon_set(name: &str) -> Value {
    let mut daemon_set = controller("DaemonSet", name, template(name));
    // The default would update one node at a time.
    daemon_set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxUnavailable": "25%"}});
    daemon_set
}

pub(crate) fn job(name: &str, pods: usize) -> Value {
    let mut template = template(name);
    template["spec"]["restartPolicy"] = "Never".into();
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"parallelism": pods, "completions": pods, "template": template}})
}

pub(crate) fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"name": name}, "ports": [{"port": 80}]}})
}
