//! The node's heartbeat: its Lease, renewed four times within its duration.

use std::sync::Arc;
use std::time::Duration;

use isopod_client::Api;
use isopod_client::recovery::{self, Remedy};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use kube::api::PostParams;
use tokio::sync::Notify;

use crate::kubelet::Kubelet;

const NAMESPACE: &str = "kube-node-lease";
const RETRY: Duration = Duration::from_millis(500);
/// The timeout of a renewal. It leaves time for another one before the node counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Renews the lease until shutdown. Notifies `changed` when the node's view of the cluster has become stale.
pub(crate) async fn run(kubelet: Arc<Kubelet>, changed: Arc<Notify>) {
    let api: Api<Lease> = Api::namespaced(kubelet.client.clone(), NAMESPACE);
    let mut held: Option<Lease> = None;
    let mut acknowledged = None;
    loop {
        let renewal = tokio::time::timeout(TIMEOUT, renew(&kubelet, &api, held.take(), &mut acknowledged));
        match renewal.await.unwrap_or_else(|late| Err(kube::Error::Service(late.into()))) {
            Ok(lease) => {
                acknowledged = version(&lease);
                if kubelet.view.renewed(kubelet.config.lease_renew) {
                    changed.notify_one();
                }
                held = Some(lease);
                tokio::time::sleep(kubelet.config.lease_renew).await;
            }
            Err(error) => {
                kubelet.view.failed();
                tracing::debug!(error = &error as &dyn std::error::Error, "failed to renew node lease");
                tokio::time::sleep(RETRY.min(kubelet.config.lease_renew)).await;
            }
        }
    }
}

fn version(lease: &Lease) -> Option<u64> {
    lease.metadata.resource_version.as_ref()?.parse().ok()
}

/// Updates the cached Lease. Fetches it first if there is none or another writer changed it. `acknowledged` is the
/// version of the last renewal.
async fn renew(
    kubelet: &Kubelet,
    api: &Api<Lease>,
    held: Option<Lease>,
    acknowledged: &mut Option<u64>,
) -> Result<Lease, kube::Error> {
    let name = &kubelet.config.node_name;
    let params = PostParams::default();
    let mut lease = match held {
        Some(lease) => lease,
        None => {
            let stored = api.get_opt(name).await?;
            // This shows a restored store even if its revision has overtaken those of the watches meanwhile.
            if stored.as_ref().and_then(version) < acknowledged.take() {
                tracing::warn!("node lease is missing or older than its last renewal, relisting all watches");
                recovery::request(Remedy::Relist);
            }
            match stored {
                Some(lease) => lease,
                None => return api.create(&params, &fill(kubelet, Lease::default())).await,
            }
        }
    };
    lease = fill(kubelet, lease);
    lease.metadata.managed_fields = None;
    api.replace(name, &params, &lease).await
}

fn fill(kubelet: &Kubelet, mut lease: Lease) -> Lease {
    let name = kubelet.config.node_name.clone();
    lease.metadata.name = Some(name.clone());
    lease.metadata.namespace = Some(NAMESPACE.to_owned());
    if let Some(uid) = kubelet.node().metadata.uid.clone() {
        lease.metadata.owner_references = Some(vec![OwnerReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: name.clone(),
            uid,
            ..OwnerReference::default()
        }]);
    }
    let spec = lease.spec.get_or_insert_with(LeaseSpec::default);
    spec.holder_identity = Some(name);
    spec.lease_duration_seconds = Some(kubelet.config.lease_duration_seconds);
    spec.renew_time = Some(MicroTime(kubelet.now()));
    lease
}
