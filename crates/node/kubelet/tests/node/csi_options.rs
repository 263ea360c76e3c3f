//! Tests CSIDriver options and driver failures. The driver is the migration target of an in-tree plugin, so no volume
//! has a `csi` source.

use std::os::unix::fs::MetadataExt;

use isopod_testkit::csi::Driver;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode};
use kube::Api;
use serde_json::{Value, json};

use crate::csi::{Process, bind, count, create, last, touch, wait_for_calls};
use crate::support::{Cluster, NODE};

const NAME: &str = "ebs.csi.aws.com";

fn pod() -> Value {
    let mounts = json!([{"name": "data", "mountPath": "/data"}, {"name": "own", "mountPath": "/own"}]);
    json!({"terminationGracePeriodSeconds": 1,
        "securityContext": {"fsGroup": 2000, "seLinuxOptions": {"level": "s0:c0,c1"}},
        "containers": [{"name": "c", "volumeMounts": mounts,
            "command": ["sh", "-c", "echo row | tee -a /data/rows > /own/rows; exec sleep 1000"]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "old"}},
            {"name": "own", "awsElasticBlockStore": {"volumeID": "vol-own"}}]})
}

async fn objects(c: &Cluster) {
    let about = json!({"metadata": {"name": NAME}, "spec": {"attachRequired": false, "fsGroupPolicy": "File",
        "nodeAllocatableUpdatePeriodSeconds": 10, "requiresRepublish": true, "seLinuxMount": true, "serviceAccountTokenInSecrets": true,
        "tokenRequests": [{"audience": "vault"}]}});
    create(Api::<CSIDriver>::all(c.client.clone().into()), about).await;
    let volume = json!({"metadata": {"name": "pv-old"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOncePod"],
        "persistentVolumeReclaimPolicy": "Retain", "claimRef": {"namespace": "default", "name": "old"},
        "awsElasticBlockStore": {"volumeID": "aws://zone/vol-1", "fsType": "ext4"}}});
    create(Api::<PersistentVolume>::all(c.client.clone().into()), volume).await;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    let claim = json!({"metadata": {"name": "old"}, "spec": {"accessModes": ["ReadWriteOncePod"],
        "storageClassName": "", "volumeName": "pv-old", "resources": {"requests": {"storage": "1Gi"}}}});
    create(claims, claim).await;
    bind(c, "old").await;
}

pub async fn csi_driver_options_reach_the_driver(c: &mut Cluster) {
    let driver =
        Driver { name: NAME.into(), state: c.dir.path().join("ebs"), kubelet: c.dir.path().join("kubelet") };
    std::fs::create_dir_all(&driver.state).unwrap();
    // VOLUME_MOUNT_GROUP
    std::fs::write(driver.state.join("able"), "6").unwrap();
    let mut process = Process::start(&driver);
    objects(c).await;
    c.pod("first", pod()).await;
    c.phase("first", "Running").await;
    let rows = |volume: &str| driver.state.join("volumes").join(volume).join("rows");
    for volume in ["vol-1", "vol-own"] {
        c.file_has(&rows(volume), "row\n").await;
        // The `fsGroup` is left to the driver.
        assert_eq!(std::fs::metadata(rows(volume)).unwrap().gid(), 0, "{volume}");
    }
    check_requested_options(&driver);
    std::fs::write(driver.state.join("limit"), "9").unwrap();

    // The volume is republished on each sync of the pod. The pod keeps running if that fails.
    let before = count(&driver, "NodePublishVolume");
    touch(c, "first", "1").await;
    wait_for_calls(c, &driver, "NodePublishVolume", "", before + 2).await;
    driver.fail("NodePublishVolume", Some("13 no luck"));
    touch(c, "first", "2").await;
    wait_for_calls(c, &driver, "NodePublishVolume", "no luck", 1).await;
    driver.fail("NodePublishVolume", None);
    let first = c.phase("first", "Running").await;
    assert_eq!(first["status"]["containerStatuses"][0]["restartCount"], 0);

    // A failed unstage blocks nothing: the pod terminates, and the volume is staged again for the next one.
    driver.fail("NodeUnstageVolume", Some("3 no luck"));
    c.delete("first", 1).await;
    wait_for_calls(c, &driver, "NodeUnstageVolume", "no luck", 1).await;
    c.pod("second", pod()).await;
    c.phase("second", "Running").await;
    c.file_has(&rows("vol-1"), "row\nrow\n").await;
    wait_for_calls(c, &driver, "NodeStageVolume", "\"vol-1\"", 2).await;
    driver.fail("NodeUnstageVolume", None);

    c.eventually("the node can have more volumes, as the driver says by now", || async {
        let found =
            Api::<CSINode>::all(c.client.clone().into()).get(NODE).await.map_err(|e| e.to_string())?;
        let count =
            found.spec.drivers.iter().find(|d| d.name == NAME).and_then(|d| d.allocatable.as_ref()?.count);
        if count == Some(9) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;

    check_pod_deleted_during_shutdown(c, &driver, &mut process).await;
    assert_eq!(std::fs::read_to_string(rows("vol-1")).unwrap(), "row\nrow\n");
    drop(process);
    std::fs::remove_file(driver.kubelet.join(format!("plugins_registry/{NAME}-reg.sock"))).unwrap();
}

fn check_requested_options(driver: &Driver) {
    let calls = driver.calls();
    let of = |method: &str| {
        let found = calls.iter().find(|call| call.starts_with(method) && call.contains("\"vol-1\""));
        found.unwrap_or_else(|| panic!("{calls:#?}"))
    };
    let (staged, published) = (of("NodeStageVolume "), of("NodePublishVolume "));
    for call in [staged, published] {
        assert!(call.contains("volume_mount_group: \"2000\""), "{call}");
        // There is no SELinux here.
        assert!(call.contains("mount_flags: []"), "{call}");
    }
    let tokens = "csi.storage.k8s.io/serviceAccount.tokens";
    let (context, secrets) =
        (published.find("volume_context:").unwrap(), published.find("secrets:").unwrap());
    let token = published.find(tokens).unwrap();
    assert!(secrets < token && (context < secrets || token < context), "{published}");
    assert_eq!(published.matches(tokens).count(), 1, "{published}");
    assert!(last(driver, "NodePublishVolume").contains("readonly: false"));
}

/// Node and driver go down together, and the pod is deleted before either comes back.
async fn check_pod_deleted_during_shutdown(c: &mut Cluster, driver: &Driver, process: &mut Process) {
    let before = count(driver, "NodeUnpublishVolume");
    c.stop_kubelet().await;
    process.stop();
    c.delete("second", 0).await;
    c.start_kubelet().await;
    let plain = json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "command": ["sleep", "1000"]}]});
    c.pod("third", plain).await;
    c.phase("third", "Running").await;
    c.delete("third", 0).await;
    assert_eq!(count(driver, "NodeUnpublishVolume"), before);
    *process = Process::start(driver);
    wait_for_calls(c, driver, "NodeUnpublishVolume", "", before + 2).await;
    c.eventually("nothing is left of its volumes", || async {
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        let left: Vec<&str> =
            mounts.lines().filter(|line| line.contains(NAME) || line.contains("pv-old")).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
    })
    .await;
}
