//! Tests `local` PVs on directories and on a loop device, and volumes that are first used after a pod has started.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use kube::api::{LogParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::claims::{bound_claim, output, pod_with_claims, wait_for_claim_status};
use crate::csi::{claim_status, patch_volume, read, touch, wait_for_event};
use crate::support::{Cluster, NODE};

fn local(path: &Path, node: &str) -> Value {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    json!({"local": {"path": path}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})
}

pub async fn local_directory_volumes_are_checked_and_mounted(c: &mut Cluster) {
    let path = c.dir.path().join("directory");
    std::fs::create_dir(&path).unwrap();
    let mut spec = local(&path, NODE);
    spec["mountOptions"] = json!(["noexec"]);
    bound_claim(c, "dir", json!({"pv.beta.kubernetes.io/gid": "1234"}), spec).await;
    for (pod, group) in [("owner", 2000), ("guest", 3000)] {
        let mut spec = pod_with_claims(&["dir"]);
        spec["securityContext"] = json!({"fsGroup": group});
        c.pod(pod, spec).await;
        let seen = output(c, pod, "id -G; grep ' /dir ' /proc/mounts").await;
        assert!(seen.contains("1234") && seen.contains("noexec"), "{seen}");
        assert_eq!(std::fs::metadata(&path).unwrap().gid(), 2000);
    }
    let text =
        "The requested fsGroup is 3000, but the volume pv-dir has GID 2000. The volume may not be shareable.";
    wait_for_event(c, "AlreadyMountedVolume", text).await;
    // A directory has no file system of its own to grow.
    patch_volume(c, "dir", json!({"capacity": {"storage": "2Gi"}})).await;
    touch(c, "owner", "1").await;
    wait_for_claim_status(c, "dir", "/capacity/storage", "2Gi").await;
    std::fs::write(path.join("kept"), "").unwrap();
    c.delete("owner", 1).await;
    c.delete("guest", 1).await;
    assert!(path.join("kept").exists());

    patch_volume(c, "dir", json!({"accessModes": ["ReadWriteOncePod"]})).await;
    c.pod("sole", pod_with_claims(&["dir"])).await;
    c.phase("sole", "Running").await;
    c.pod("rival", pod_with_claims(&["dir"])).await;
    let text = "MountVolume.SetUp failed for volume \"pv-dir\" : volume uses the ReadWriteOncePod access mode and is \
                already in use by another pod";
    wait_for_event(c, "FailedMount", text).await;
    c.delete("sole", 1).await;
    c.phase("rival", "Running").await;
    c.delete("rival", 1).await;

    raw_directories(c, &path).await;

    // Each volume that cannot be mounted is reported.
    bound_claim(c, "far", json!({}), local(&path, "other")).await;
    bound_claim(c, "file", json!({}), local(&path.join("kept"), NODE)).await;
    bound_claim(c, "lost", json!({}), local(&path, NODE)).await;
    claim_status(c, "lost", json!({"phase": "Lost"})).await;
    let mut spec = pod_with_claims(&["far", "file", "lost", "parts"]);
    let sources = json!([{"configMap": {"name": "no-map"}}, {"secret": {"name": "no-secret"}}]);
    spec["volumes"][3] = json!({"name": "parts", "projected": {"sources": sources}});
    c.pod("refused", spec).await;
    for text in [
        "MountVolume.SetUp failed for volume \"parts\" : [configmap \"no-map\" not found, secret \"no-secret\" not found]",
        "Unable to attach or mount volumes: unmounted volumes=[lost], unattached volumes=[], failed to process \
         volumes=[lost]: error processing PVC default/lost: PVC is not bound",
        "MountVolume.NodeAffinity check failed for volume \"pv-far\" : no matching NodeSelectorTerms",
        "MountVolume.NewMounter initialization failed for volume \"pv-file\" : only directory and block device are \
         supported",
    ] {
        wait_for_event(c, "FailedMount", text).await;
    }
    c.delete("refused", 1).await;
}

/// A directory is not passed to a container as a device.
async fn raw_directories(c: &Cluster, path: &Path) {
    let names = ["raw-local", "raw-host"];
    for (name, mut spec) in names.into_iter().zip([local(path, NODE), json!({"hostPath": {"path": path}})]) {
        spec["volumeMode"] = json!("Block");
        bound_claim(c, name, json!({}), spec).await;
    }
    let mut spec = pod_with_claims(&names);
    spec["containers"][0]["volumeMounts"] = json!([]);
    spec["containers"][0]["volumeDevices"] =
        json!(names.map(|name| json!({"name": name, "devicePath": format!("/{name}")})));
    c.pod("raw", spec).await;
    let text =
        format!("MapVolume.SetUpDevice failed for volume \"pv-raw-local\" : {path:?} is not a block device");
    wait_for_event(c, "FailedMapVolume", &text).await;
    let text = "MapVolume.FindMapperPluginBySpec failed for volume \"pv-raw-host\" : this volume type does not support \
                volumeMode Block";
    wait_for_event(c, "FailedMapVolume", text).await;
    c.delete("raw", 1).await;
}

/// A loop device on a file of the test.
struct LoopDevice(String);

fn losetup(arguments: &[&str]) -> String {
    let output = Command::new("losetup").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

/// Growing a mounted ext4 file system needs `CAP_SYS_RESOURCE`, which root lacks in some containers.
fn may_resize_online() -> bool {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    u64::from_str_radix(effective.trim(), 16).unwrap() & CAP_SYS_RESOURCE != 0
}

pub async fn local_block_device_is_formatted_shared_and_resized(c: &mut Cluster) {
    let image = c.dir.path().join("disk.img");
    let file = std::fs::File::create(&image).unwrap();
    file.set_len(20 << 20).unwrap();
    let device = LoopDevice(losetup(&["--find", "--show", image.to_str().unwrap()]));
    let is_mounted =
        || std::fs::read_to_string("/proc/self/mounts").unwrap().contains(&format!("{} ", device.0));
    bound_claim(c, "disk", json!({}), local(Path::new(&device.0), NODE)).await;
    for pod in ["writer", "reader"] {
        c.pod(pod, pod_with_claims(&["disk"])).await;
    }
    assert!(output(c, "writer", "echo row > /disk/f; grep ' /disk ' /proc/mounts").await.contains("ext4"));
    assert_eq!(output(c, "reader", "cat /disk/f").await, "row");
    c.delete("writer", 1).await;

    let blocks = async || output(c, "reader", "stat -f -c %b /disk").await.parse::<u64>().unwrap();
    let before = blocks().await;
    file.set_len(40 << 20).unwrap();
    losetup(&["--set-capacity", &device.0]);
    patch_volume(c, "disk", json!({"capacity": {"storage": "2Gi"}})).await;
    touch(c, "reader", "1").await;
    if may_resize_online() {
        wait_for_claim_status(c, "disk", "/capacity/storage", "2Gi").await;
        assert!(blocks().await > before);
    } else {
        wait_for_claim_status(c, "disk", "/conditions/0/type", "NodeResizeError").await;
        patch_volume(c, "disk", json!({"capacity": {"storage": "1Gi"}})).await;
    }
    c.delete("reader", 1).await;
    assert!(!is_mounted());

    c.pod("later", pod_with_claims(&["disk"])).await;
    assert_eq!(output(c, "later", "cat /disk/f").await, "row");
    c.delete("later", 1).await;

    let mut spec = local(Path::new(&device.0), NODE);
    spec["local"]["fsType"] = json!("xfs");
    bound_claim(c, "mistyped", json!({}), spec).await;
    c.pod("mistaken", pod_with_claims(&["mistyped"])).await;
    let events: kube::Api<k8s_openapi::api::core::v1::Event> = kube::Api::all(c.client.clone().into());
    let selector = "reason=FailedMountOnFilesystemMismatch,involvedObject.name=pv-mistyped";
    c.eventually("the PV has an event", || async {
        let found = events.list(&kube::api::ListParams::default().fields(selector)).await.unwrap();
        if found.items.is_empty() { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    c.delete("mistaken", 1).await;
}

pub async fn volume_is_mounted_for_an_ephemeral_container(c: &mut Cluster) {
    // A new kubelet has no cached stats.
    c.stop_kubelet().await;
    c.start_kubelet().await;
    c.secret("unused", json!({"key": "value"})).await;
    let mut spec = pod_with_claims(&[]);
    spec["volumes"] = json!([{"name": "unused", "secret": {"secretName": "unused"}}]);
    c.pod("debugged", spec).await;
    c.phase("debugged", "Running").await;
    let container = json!({"name": "debug", "image": crate::support::IMAGE, "imagePullPolicy": "Never",
        "command": ["sh", "-c", "stat -c %a /unused; cat /unused/key"],
        "volumeMounts": [{"name": "unused", "mountPath": "/unused"}]});
    let patch = Patch::Merge(json!({"spec": {"ephemeralContainers": [container]}}));
    c.pods().patch_ephemeral_containers("debugged", &PatchParams::default(), &patch).await.unwrap();
    c.field("debugged", "/status/ephemeralContainerStatuses/0/state/terminated/exitCode", json!(0)).await;
    let log = c.log("debugged", LogParams { container: Some("debug".into()), ..LogParams::default() }).await;
    assert_eq!(log.trim(), "1777\nvalue");
    let summary: Value = serde_json::from_str(&read(c, "stats/summary").await).unwrap();
    let of_pod =
        summary["pods"].as_array().unwrap().iter().find(|p| p["podRef"]["name"] == "debugged").unwrap();
    assert_eq!(of_pod["volume"][0]["name"], "unused", "{of_pod:#}");
    c.delete("debugged", 1).await;
}
