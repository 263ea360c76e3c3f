//! Makes the kubelet wait for the NetworkPolicies of a pod whose network an external runtime has set up.

use isopod_cri::{Error, v1};
use isopod_kubelet::StartGate;
use isopod_netpolicy::{Policies, Sandbox};
use std::pin::Pin;

pub(super) struct PolicyGate(pub(super) Policies);

impl std::fmt::Debug for PolicyGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PolicyGate")
    }
}

impl StartGate for PolicyGate {
    fn wait(
        &self,
        status: v1::PodSandboxStatus,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        let (pod, network) = (status.metadata.unwrap_or_default(), status.network.unwrap_or_default());
        let ips = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|more| more.ip));
        let ips = ips.filter_map(|ip| ip.parse().ok()).collect();
        let sandbox = Sandbox { id: status.id, namespace: pod.namespace, name: pod.name, uid: pod.uid, ips };
        Box::pin(async move { self.0.isolate(sandbox).await.map_err(Error::unavailable) })
    }
}
