//! Tests CSI volumes. The driver is this binary in a separate process, started next to the kubelet or in a pod.
//!
//! No controllers run, so the test binds claims and attaches volumes itself.

use std::fmt::Debug;
use std::process::Child;

use isopod_testkit::csi::Driver;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, VolumeAttachment};
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use sha2::Digest;

use crate::support::{Cluster, NODE};

/// Argument by which this binary is the driver.
pub const DRIVER: &str = "csi-driver";

/// The driver's process.
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn start(driver: &Driver) -> Self {
        Self(driver.command(&std::env::current_exe().unwrap(), DRIVER).spawn().unwrap())
    }

    pub(crate) fn stop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(crate) async fn create<K>(api: Api<K>, object: Value)
where
    K: Clone + Debug + serde::de::DeserializeOwned + serde::Serialize,
{
    api.create(&PostParams::default(), &serde_json::from_value(object).unwrap()).await.unwrap();
}

/// A volume of the driver, and a claim that is bound to it.
async fn volume(c: &Cluster, driver: &str, name: &str, mode: &str) {
    let secret = json!({"name": driver, "namespace": "default"});
    let volume = json!({"metadata": {"name": format!("pv-{name}")}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "volumeMode": mode,
        "persistentVolumeReclaimPolicy": "Retain", "mountOptions": ["noatime"],
        "claimRef": {"namespace": "default", "name": name},
        "csi": {"driver": driver, "volumeHandle": format!("h-{name}"), "fsType": "ext4",
            "volumeAttributes": {"color": "blue"}, "nodeStageSecretRef": secret, "nodePublishSecretRef": secret}}});
    create(Api::<PersistentVolume>::all(c.client.clone().into()), volume).await;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    let claim = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "volumeMode": mode,
        "storageClassName": "", "volumeName": format!("pv-{name}"), "resources": {"requests": {"storage": "1Gi"}}}});
    create(claims, claim).await;
    bind(c, name).await;
}

/// Completes the binding of a claim to the volume `pv-NAME`.
pub(crate) async fn bind(c: &Cluster, name: &str) {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    let uid = claims.get(name).await.unwrap().metadata.uid;
    patch_volume(c, name, json!({"claimRef": {"namespace": "default", "name": name, "uid": uid}})).await;
    claim_status(c, name, json!({"phase": "Bound", "capacity": {"storage": "1Gi"}})).await;
}

/// Changes the spec of the volume `pv-NAME`.
pub(crate) async fn patch_volume(c: &Cluster, name: &str, spec: Value) {
    let (volumes, patch) =
        (Api::<PersistentVolume>::all(c.client.clone().into()), Patch::Merge(json!({"spec": spec})));
    volumes.patch(&format!("pv-{name}"), &PatchParams::default(), &patch).await.unwrap();
}

pub(crate) async fn claim_status(c: &Cluster, name: &str, status: Value) {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    let patch = Patch::Merge(json!({"status": status}));
    claims.patch_status(name, &PatchParams::default(), &patch).await.unwrap();
}

async fn node(c: &Cluster) -> Value {
    serde_json::to_value(Api::<Node>::all(c.client.clone().into()).get(NODE).await.unwrap()).unwrap()
}

/// Attaches a volume once the node reports it in `volumesInUse`.
async fn attach(c: &Cluster, driver: &str, handle: &str) {
    let name = format!("kubernetes.io/csi/{driver}^{handle}");
    c.eventually("the node uses the volume", || async {
        let node = node(c).await;
        let used = node["status"]["volumesInUse"].as_array().is_some_and(|l| l.contains(&json!(name)));
        if used { Ok(()) } else { Err(format!("{:#}", node["status"]["volumesInUse"])) }
    })
    .await;
    let hash = sha2::Sha256::digest(format!("{handle}{driver}{NODE}"));
    let id = format!("csi-{}", hash.iter().map(|b| format!("{b:02x}")).collect::<String>());
    let api: Api<VolumeAttachment> = Api::all(c.client.clone().into());
    let spec = json!({"attacher": driver, "nodeName": NODE, "source": {"persistentVolumeName": "pv-rows"}});
    create(api.clone(), json!({"metadata": {"name": id}, "spec": spec})).await;
    let status = json!({"status": {"attached": true, "attachmentMetadata": {"device": "sdx"}}});
    api.patch_status(&id, &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    let status = json!({"status": {"volumesAttached": [{"name": name, "devicePath": ""}]}});
    let nodes: Api<Node> = Api::all(c.client.clone().into());
    nodes.patch_status(NODE, &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
}

pub(crate) async fn wait_for_event(c: &Cluster, reason: &str, text: &str) {
    let api: Api<Event> = Api::namespaced(c.client.clone().into(), "default");
    c.eventually(&format!("{reason} {text}"), || async {
        let list = api.list(&ListParams::default()).await.unwrap().items;
        let list: Vec<_> = list.into_iter().filter(|e| e.reason.as_deref() == Some(reason)).collect();
        let found = list.iter().any(|e| e.message.as_deref() == Some(text));
        if found {
            Ok(())
        } else {
            Err(format!("{:#?}", list.iter().map(|e| &e.message).collect::<Vec<_>>()))
        }
    })
    .await;
}

pub(crate) fn last(driver: &Driver, method: &str) -> String {
    let calls = driver.calls();
    let found = calls.iter().rfind(|call| call.starts_with(&format!("{method} ")));
    found.unwrap_or_else(|| panic!("no {method}: {calls:#?}")).clone()
}

pub(crate) fn count(driver: &Driver, method: &str) -> usize {
    driver.calls().iter().filter(|call| call.starts_with(&format!("{method} "))).count()
}

/// Waits until the driver has received that many calls for a volume.
pub(crate) async fn wait_for_calls(c: &Cluster, driver: &Driver, method: &str, handle: &str, times: usize) {
    c.eventually(&format!("{method} {handle}"), || async {
        let calls = driver.calls();
        let found =
            calls.iter().filter(|call| call.starts_with(&format!("{method} ")) && call.contains(handle));
        if found.count() >= times { Ok(()) } else { Err(format!("{calls:#?}")) }
    })
    .await;
}

/// Triggers a refresh of the pod's volumes.
pub(crate) async fn touch(c: &Cluster, pod: &str, value: &str) {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {"touched": value}}}));
    c.pods().patch(pod, &PatchParams::default(), &patch).await.unwrap();
}

pub(crate) async fn read(c: &Cluster, path: &str) -> String {
    let request = http::Request::get(format!("/api/v1/nodes/{NODE}/proxy/{path}")).body(Vec::new()).unwrap();
    c.client.request_text(request).await.unwrap()
}

pub async fn csi_volume_life_cycle_survives_driver_failures(c: &mut Cluster) {
    let name = "rows.example.com";
    let driver = Driver {
        name: name.into(),
        state: c.dir.path().join("driver"),
        kubelet: c.dir.path().join("kubelet"),
    };
    let mut process = Process::start(&driver);
    c.eventually("the driver is in the API", || async {
        let api: Api<CSINode> = Api::all(c.client.clone().into());
        let found = serde_json::to_value(api.get(NODE).await.map_err(|e| e.to_string())?).unwrap();
        let wanted = json!([{"name": name, "nodeID": "where-i-am", "allocatable": {"count": 7},
            "topologyKeys": ["topology.example.com/zone"]}]);
        if found["spec"]["drivers"] == wanted { Ok(()) } else { Err(format!("{found:#}")) }
    })
    .await;
    let metadata = node(c).await["metadata"].clone();
    assert_eq!(metadata["labels"]["topology.example.com/zone"], "z1");
    assert_eq!(
        metadata["annotations"]["csi.volume.kubernetes.io/nodeid"],
        json!({name: "where-i-am"}).to_string()
    );

    c.secret(name, json!({"key": "open"})).await;
    let about = json!({"metadata": {"name": name}, "spec": {"podInfoOnMount": true, "fsGroupPolicy": "File",
        "tokenRequests": [{"audience": "vault"}], "volumeLifecycleModes": ["Persistent", "Ephemeral"]}});
    create(Api::<CSIDriver>::all(c.client.clone().into()), about).await;
    volume(c, name, "rows", "Filesystem").await;

    // The driver fails at first, then does the work and dies before it responds.
    driver.fail("NodeStageVolume", Some("13 no luck"));
    let mount = json!([{"name": "data", "mountPath": "/data"}, {"name": "own", "mountPath": "/own"}]);
    let script = "echo row >> /data/rows; stat -c %g /data/rows; sleep 1000";
    c.pod(
        "db",
        json!({"terminationGracePeriodSeconds": 0, "securityContext": {"fsGroup": 2000},
        "containers": [{"name": "c", "command": ["sh", "-c", script], "volumeMounts": mount}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "rows"}},
            {"name": "own", "csi": {"driver": name, "volumeAttributes": {"size": "1"}}}]}),
    )
    .await;
    attach(c, name, "h-rows").await;
    let text =
        "MountVolume.MountDevice failed for volume \"pv-rows\" : rpc error: code = Internal desc = no luck";
    wait_for_event(c, "FailedMount", text).await;
    driver.fail("NodePublishVolume", Some("die"));
    driver.fail("NodeStageVolume", None);
    isopod_files::blocking::run(|| process.0.wait()).unwrap();
    // Others do not wait for it.
    c.pod("other", json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "command": ["sleep", "1000"]}]})).await;
    c.phase("other", "Running").await;
    driver.fail("NodePublishVolume", None);
    process = Process::start(&driver);
    let pod = c.phase("db", "Running").await;
    let rows = driver.state.join("volumes/h-rows/rows");
    c.file_has(&rows, "row\n").await;
    assert_eq!(std::os::unix::fs::MetadataExt::gid(&std::fs::metadata(&rows).unwrap()), 2000);

    let uid = pod["metadata"]["uid"].as_str().unwrap();
    let staged = last(&driver, "NodeStageVolume");
    for part in [
        "publish_context: {\"device\": \"sdx\"}",
        "secrets: {\"key\": \"open\"}",
        "fs_type: \"ext4\"",
        "mount_flags: [\"noatime\"]",
        "mode: SingleNodeMultiWriter",
        "volume_context: {\"color\": \"blue\"}",
    ] {
        assert!(staged.contains(part), "{part}: {staged}");
    }
    let calls = driver.calls();
    let published =
        calls.iter().rfind(|call| call.starts_with("NodePublish") && call.contains("\"h-rows\"")).unwrap();
    let target = format!("kubelet/pods/{uid}/volumes/kubernetes.io~csi/pv-rows/mount\"");
    for part in [
        target.as_str(),
        "/globalmount\"",
        "\"csi.storage.k8s.io/pod.name\": \"db\"",
        "\"color\": \"blue\"",
        "\"csi.storage.k8s.io/serviceAccount.tokens\": \"{\\\"vault\\\":{",
        "\"csi.storage.k8s.io/ephemeral\": \"false\"",
    ] {
        assert!(published.contains(part), "{part}: {published}");
    }
    assert!(calls.iter().any(|call| call.contains("\"csi.storage.k8s.io/ephemeral\": \"true\"")
        && call.contains("volume_id: \"csi-")));

    let summary: Value = serde_json::from_str(&read(c, "stats/summary").await).unwrap();
    let of_pod = summary["pods"].as_array().unwrap().iter().find(|p| p["podRef"]["name"] == "db").unwrap();
    let used = &of_pod["volume"][0];
    assert_eq!(
        (&used["pvcRef"]["name"], &used["usedBytes"], &used["inodes"]),
        (&json!("rows"), &json!(10), &json!(100))
    );
    let metrics = read(c, "metrics").await;
    let line =
        "kubelet_volume_stats_capacity_bytes{namespace=\"default\",persistentvolumeclaim=\"rows\"} 1000";
    assert!(metrics.contains(line) && metrics.contains("csi_operations_seconds"), "{metrics}");

    check_expansion(c, &driver).await;

    // A driver that hangs keeps its own pod waiting and no other, and the pod comes up once it answers.
    driver.fail("NodePublishVolume", Some("hang"));
    let inline = json!({"terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": [{"name": "own", "mountPath": "/own"}]}],
        "volumes": [{"name": "own", "csi": {"driver": name}}]});
    c.pod("stuck", inline).await;
    c.eventually("the driver hangs", || async {
        if last(&driver, "NodePublishVolume").ends_with(" hang") {
            Ok(())
        } else {
            Err(format!("{:#?}", driver.calls()))
        }
    })
    .await;
    let plain = json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "command": ["sleep", "1000"]}]});
    c.pod("free", plain).await;
    c.phase("free", "Running").await;
    assert_eq!(c.get("stuck").await.unwrap()["status"]["phase"], "Pending");
    driver.fail("NodePublishVolume", None);
    drop(process);
    process = Process::start(&driver);
    c.phase("stuck", "Running").await;
    // A driver that does not know a volume any more never unmounts it.
    driver.fail("NodeUnpublishVolume", Some("5 no such volume"));
    c.delete("stuck", 1).await;
    driver.fail("NodeUnpublishVolume", None);
    c.delete("free", 0).await;

    // A new kubelet has the driver repeat what it did, and the pod notices nothing.
    let before = count(&driver, "NodeStageVolume");
    c.stop_kubelet().await;
    c.start_kubelet().await;
    c.eventually("published again", || async {
        if count(&driver, "NodeStageVolume") > before {
            Ok(())
        } else {
            Err(format!("{:#?}", driver.calls()))
        }
    })
    .await;
    assert_eq!(c.phase("db", "Running").await["status"]["containerStatuses"][0]["restartCount"], 0);

    // Without the driver this pod cannot terminate, but others can.
    drop(process);
    // A grace period of zero would remove the pod from the API at once.
    c.pods().delete("db", &kube::api::DeleteParams::default().grace_period(1)).await.unwrap();
    c.delete("other", 0).await;
    assert!(c.get("db").await.is_ok());
    let process = Process::start(&driver);
    c.gone("db").await;
    wait_for_calls(c, &driver, "NodeUnstageVolume", "h-rows", 1).await;
    assert_eq!(std::fs::read_to_string(&rows).unwrap(), "row\n");
    c.eventually("the node uses no volume", || async {
        let used = node(c).await["status"]["volumesInUse"].clone();
        if used.as_array().is_none_or(Vec::is_empty) { Ok(()) } else { Err(used.to_string()) }
    })
    .await;
    drop(process);
    let socket = driver.kubelet.join(format!("plugins_registry/{name}-reg.sock"));
    std::fs::remove_file(socket).unwrap();
    c.eventually("the driver is gone from the API", || async {
        let found =
            Api::<CSINode>::all(c.client.clone().into()).get(NODE).await.map_err(|e| e.to_string())?;
        if found.spec.drivers.is_empty() { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// Expands a PVC: driver failures are reported, and a supported expansion is applied.
async fn check_expansion(c: &Cluster, driver: &Driver) {
    claim_status(c, "rows", json!({"allocatedResources": {"storage": "2Gi"}})).await;
    patch_volume(c, "rows", json!({"capacity": {"storage": "2Gi"}})).await;
    let pending = json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    let until = async |what: &str, check: fn(&Value) -> bool| {
        c.eventually(what, || async {
            let claim = serde_json::to_value(claims.get("rows").await.unwrap()).unwrap();
            if check(&claim["status"]) { Ok(()) } else { Err(format!("{:#}", claim["status"])) }
        })
        .await
    };
    driver.fail("NodeExpandVolume", Some("11 too large"));
    claim_status(c, "rows", pending.clone()).await;
    touch(c, "db", "1").await;
    until("it cannot grow", |status| {
        status["allocatedResourceStatuses"]["storage"] == "NodeResizeInfeasible"
            && status["conditions"][0]["type"] == "NodeResizeError"
    })
    .await;
    driver.fail("NodeExpandVolume", None);
    claim_status(c, "rows", pending).await;
    touch(c, "db", "2").await;
    until("it has grown", |status| {
        status["capacity"]["storage"] == "2Gi"
            && status["conditions"].is_null()
            && status["allocatedResourceStatuses"]["storage"].is_null()
    })
    .await;
    assert!(last(driver, "NodeExpandVolume").contains("required_bytes: 2147483648"));
    let text = format!("MountVolume.NodeExpandVolume succeeded for volume \"pv-rows\" {NODE}");
    wait_for_event(c, "FileSystemResizeSuccessful", &text).await;
}

/// A driver as usually deployed: in a pod whose manifest assumes upstream's kubelet root directory.
pub async fn csi_driver_in_a_pod_publishes_volumes(c: &mut Cluster) {
    let name = "pod.example.com";
    let state = c.dir.path().join("driver-in-pod");
    std::fs::create_dir_all(&state).unwrap();
    let host = |name: &str, path: &std::path::Path, kind: &str| json!({"name": name, "hostPath": {"path": path, "type": kind}});
    let kubelet = std::path::Path::new("/var/lib/kubelet");
    c.pod("driver", json!({"terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "command": ["/driver", DRIVER, name, "/state", kubelet],
            "securityContext": {"privileged": true},
            "volumeMounts": [{"name": "program", "mountPath": "/driver"}, {"name": "state", "mountPath": "/state"},
                {"name": "kubelet", "mountPath": kubelet, "mountPropagation": "Bidirectional"}]}],
        "volumes": [host("program", &std::env::current_exe().unwrap(), "File"), host("state", &state, "Directory"),
            host("kubelet", kubelet, "Directory")]})).await;
    c.phase("driver", "Running").await;
    c.secret(name, json!({"key": "open"})).await;
    let about = json!({"metadata": {"name": name}, "spec": {"attachRequired": false}});
    create(Api::<CSIDriver>::all(c.client.clone().into()), about).await;
    volume(c, name, "files", "Filesystem").await;
    volume(c, name, "fixed", "Filesystem").await;
    volume(c, name, "raw", "Block").await;
    let script = "echo hello > /data/f; stat -c %F /dev/raw > /data/kind; touch /fixed/x || touch /again/x || echo refused > /data/fixed; sleep 1000";
    c.pod("user", json!({"terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "command": ["sh", "-c", script],
            "volumeDevices": [{"name": "raw", "devicePath": "/dev/raw"}],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "fixed", "mountPath": "/fixed"}, {"name": "again", "mountPath": "/again"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "files"}},
            {"name": "fixed", "persistentVolumeClaim": {"claimName": "fixed", "readOnly": true}},
            {"name": "again", "persistentVolumeClaim": {"claimName": "files", "readOnly": true}},
            {"name": "raw", "persistentVolumeClaim": {"claimName": "raw"}}]})).await;
    c.phase("user", "Running").await;
    let volume = state.join("volumes/h-files");
    for (file, text) in [("f", "hello\n"), ("kind", "character special file\n"), ("fixed", "refused\n")] {
        c.file_has(&volume.join(file), text).await;
    }
    let driver = Driver { name: name.into(), state, kubelet: kubelet.into() };
    assert!(last(&driver, "NodePublishVolume").contains("target_path: \"/var/lib/kubelet/"));
    let published = c.dir.path().join("kubelet/plugins/kubernetes.io/csi/volumeDevices/publish/pv-raw");
    let open_files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let mut open_files = open_files.filter_map(|fd| std::fs::read_link(fd.path()).ok());
    assert!(open_files.any(|path| path.parent().is_some_and(|above| above.ends_with("publish/pv-raw"))));
    assert!(published.exists());
    c.delete("user", 1).await;
    wait_for_calls(c, &driver, "NodeUnstageVolume", "", 3).await;
    assert!(!published.exists());
    c.delete("driver", 0).await;
}
