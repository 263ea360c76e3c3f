//! Tests the health that the kubelet reports to its owner.

use isopod_kubelet::{Health, HealthError};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kubelet_is_unhealthy_while_device_plugins_cannot_register() {
    let health = Health::default();
    let mut obstacle = std::path::PathBuf::new();
    let node = Node::start_with(|config| {
        config.health = health.clone();
        obstacle = config.data_dir.join("device-plugins/kubelet.sock");
        std::fs::create_dir_all(obstacle.join("in-the-way")).unwrap();
    })
    .await;
    node.eventually("the check fails", || async {
        match health.check() {
            Err(HealthError::DeviceRegistration(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    std::fs::remove_dir_all(obstacle).unwrap();
    node.eventually("the check passes", || async { health.check().map_err(|error| error.to_string()) }).await;
    node.end().await;
}
