//! Tests PVs that share a CSI volume, and the recovery from failed expansions and registrations.

use isopod_testkit::csi::Driver;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode};
use kube::Api;
use serde_json::json;

use crate::claims::{bound_claim, output, pod_with_claims, wait_for_claim_status};
use crate::csi::{Process, claim_status, count, create, patch_volume, touch, wait_for_calls, wait_for_event};
use crate::support::{Cluster, NODE};

const NAME: &str = "twins.example.com";

pub async fn csi_volumes_recover_from_failures(c: &mut Cluster) {
    let driver = Driver {
        name: NAME.into(),
        state: c.dir.path().join("twins"),
        kubelet: c.dir.path().join("kubelet"),
    };
    let mut process = Process::start(&driver);
    let about = json!({"metadata": {"name": NAME}, "spec": {"attachRequired": false}});
    create(Api::<CSIDriver>::all(c.client.clone().into()), about).await;
    for name in ["left", "right"] {
        bound_claim(c, name, json!({}), json!({"csi": {"driver": NAME, "volumeHandle": "shared"}})).await;
    }
    c.pod("twins", pod_with_claims(&["left", "right"])).await;
    assert_eq!(output(c, "twins", "echo a > /left/a; echo b > /right/b; cat /right/a /left/b").await, "a\nb");
    assert_eq!(count(&driver, "NodePublishVolume"), 1);

    // The node gives up on a size that is no longer requested, and the resizer then allocates less.
    let allocate = |size: &str| json!({"allocatedResources": {"storage": size}, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    driver.fail("NodeExpandVolume", Some("13 no luck"));
    claim_status(c, "left", allocate("9Gi")).await;
    patch_volume(c, "left", json!({"capacity": {"storage": "9Gi"}})).await;
    touch(c, "twins", "1").await;
    wait_for_claim_status(c, "left", "/conditions/0/type", "NodeResizeError").await;
    touch(c, "twins", "2").await;
    wait_for_claim_status(c, "left", "/allocatedResourceStatuses/storage", "NodeResizeInfeasible").await;
    driver.fail("NodeExpandVolume", None);
    claim_status(c, "left", allocate("5Gi")).await;
    touch(c, "twins", "3").await;
    wait_for_claim_status(c, "left", "/capacity/storage", "5Gi").await;
    // VOLUME_CONDITION
    std::fs::write(driver.state.join("able"), "4").unwrap();
    std::fs::write(driver.state.join("abnormal"), "bad sectors").unwrap();
    touch(c, "twins", "4").await;
    wait_for_event(c, "VolumeConditionAbnormal", "Volume left: bad sectors").await;

    // A driver that cannot expand a volume in use is asked again only for the next pod.
    driver.fail("NodeExpandVolume", Some("9 in use"));
    claim_status(c, "left", allocate("7Gi")).await;
    touch(c, "twins", "5").await;
    wait_for_claim_status(c, "left", "/conditions/0/type", "NodeResizeError").await;
    driver.fail("NodeExpandVolume", None);
    let asked = count(&driver, "NodeExpandVolume");
    for round in ["6", "7"] {
        let refreshed = count(&driver, "NodeGetVolumeStats") + 2;
        touch(c, "twins", round).await;
        wait_for_calls(c, &driver, "NodeGetVolumeStats", "", refreshed).await;
    }
    assert_eq!(count(&driver, "NodeExpandVolume"), asked);
    c.pod("heir", pod_with_claims(&["left"])).await;
    wait_for_claim_status(c, "left", "/capacity/storage", "7Gi").await;
    c.delete("heir", 1).await;

    // The resizer waits for a node whose driver has no EXPAND_VOLUME.
    std::fs::write(driver.state.join("unable"), "3").unwrap();
    claim_status(c, "left", allocate("8Gi")).await;
    touch(c, "twins", "8").await;
    let message = format!("failed to expand pvc with NodeExpand is not supported by the CSI driver {NAME}");
    wait_for_claim_status(c, "left", "/conditions/0/message", &message).await;
    c.delete("twins", 1).await;
    wait_for_calls(c, &driver, "NodeUnstageVolume", "shared", 1).await;

    // A driver that fails to register with a new kubelet loses its entry.
    c.stop_kubelet().await;
    driver.fail("NodeGetInfo", Some("13 no luck"));
    c.start_kubelet().await;
    c.eventually("the driver is gone from the CSINode", || async {
        let found =
            Api::<CSINode>::all(c.client.clone().into()).get(NODE).await.map_err(|e| e.to_string())?;
        if found.spec.drivers.iter().all(|d| d.name != NAME) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
    process.stop();
    std::fs::remove_file(driver.kubelet.join(format!("plugins_registry/{NAME}-reg.sock"))).unwrap();
}
