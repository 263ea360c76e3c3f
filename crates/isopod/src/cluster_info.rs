//! Publishes `kube-public/cluster-info`, the API server's address and CA, as `kubeadm init` does.
//!
//! The bootstrap signer adds the signatures. Anonymous clients cannot read it unless an administrator allows that.

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{ObjectMeta, PostParams};
use std::net::SocketAddr;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const NAME: &str = "cluster-info";
const KEY: &str = "kubeconfig";
/// The label of a ConfigMap that a server created. Any other belongs to the administrator, and is left alone.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "isopod");
const RETRY: Duration = Duration::from_secs(5);

/// A kubeconfig with one unnamed cluster and no credentials.
pub(crate) fn kubeconfig(server: SocketAddr, ca_pem: &str) -> String {
    let ca = STANDARD.encode(ca_pem);
    format!(
        "apiVersion: v1\nkind: Config\nclusters:\n- name: \"\"\n  cluster:\n    server: https://{server}\n    \
         certificate-authority-data: {ca}\n"
    )
}

/// Writes the ConfigMap, retrying until that succeeds, and then waits for `stop`.
pub(crate) async fn publish(client: kube::Client, kubeconfig: String, stop: CancellationToken) -> Result<()> {
    let maps: Api<ConfigMap> = Api::namespaced(client, "kube-public");
    let written = async {
        while let Err(error) = write(&maps, &kubeconfig).await {
            tracing::info!(%error, "failed to publish cluster-info, retrying");
            tokio::time::sleep(RETRY).await;
        }
    };
    stop.run_until_cancelled(written).await;
    stop.cancelled().await;
    Ok(())
}

async fn write(maps: &Api<ConfigMap>, kubeconfig: &str) -> Result<(), kube::Error> {
    let Some(map) = updated(maps.get_opt(NAME).await?, kubeconfig) else { return Ok(()) };
    match map.metadata.resource_version {
        Some(_) => maps.replace(NAME, &PostParams::default(), &map).await.map(drop),
        None => maps.create(&PostParams::default(), &map).await.map(drop),
    }
}

/// The ConfigMap to write, if any.
fn updated(current: Option<ConfigMap>, kubeconfig: &str) -> Option<ConfigMap> {
    let mut map = current.unwrap_or_else(|| ConfigMap {
        metadata: ObjectMeta {
            name: Some(NAME.to_owned()),
            labels: Some([(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned())].into()),
            ..ObjectMeta::default()
        },
        ..ConfigMap::default()
    });
    let is_own = map.metadata.labels.as_ref()?.get(MANAGED_BY.0)? == MANAGED_BY.1;
    let before = map.data.get_or_insert_default().insert(KEY.to_owned(), kubeconfig.to_owned());
    (is_own && before.as_deref() != Some(kubeconfig)).then_some(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_own_config_map_is_updated() {
        let text = kubeconfig("[2001:db8::1]:6443".parse().expect("an address"), "PEM");
        let parsed: kube::config::Kubeconfig =
            isopod_api::yaml::from_slice(text.as_bytes()).expect("a kubeconfig");
        let cluster = parsed.clusters[0].cluster.as_ref().expect("a cluster");
        assert_eq!(cluster.server.as_deref(), Some("https://[2001:db8::1]:6443"));

        let mut map = updated(None, &text).expect("created");
        assert_eq!(updated(Some(map.clone()), &text), None);
        assert!(updated(Some(map.clone()), "rotated").is_some());
        map.metadata.labels = None;
        assert_eq!(updated(Some(map), "rotated"), None);
    }
}
