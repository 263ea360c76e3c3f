//! Publishes `kube-public/cluster-info`, the API server's address and CA, as `kubeadm init` does.
//!
//! The bootstrap signer adds the signatures. Anonymous clients cannot read it unless an administrator allows that.
//!
//! A server writes it when it starts, which it also does when its address or the CA changes. After that it only repairs
//! it, so that the servers of an HA cluster do not overwrite each other.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::ConfigMap;
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::Watch;
use isopod_client::{Api, Client};
use kube::api::PostParams;
use std::net::SocketAddr;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
const KEY: &str = "kubeconfig";
/// The label of a ConfigMap that a server created. Any other belongs to the administrator, and is left alone.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "isopod");
const RETRY: Duration = Duration::from_secs(5);

/// A kubeconfig with one unnamed cluster and no credentials.
fn kubeconfig(server: SocketAddr, ca_pem: &str) -> String {
    let ca = STANDARD.encode(ca_pem);
    format!(
        "apiVersion: v1\nkind: Config\nclusters:\n- name: \"\"\n  cluster:\n    server: https://{server}\n    \
         certificate-authority-data: {ca}\n"
    )
}

/// What a server publishes.
pub(crate) struct ClusterInfo {
    pub(crate) server: SocketAddr,
    pub(crate) ca_pem: String,
    /// Whether the ConfigMap may name another server, which can leave the cluster.
    pub(crate) has_other_servers: bool,
}

impl ClusterInfo {
    /// Writes the ConfigMap, and does so again whenever it is of no use, until `stop`.
    pub(crate) async fn publish(self, client: Client, stop: CancellationToken) {
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
        let text = kubeconfig(self.server, &self.ca_pem);
        let published = async {
            loop {
                match write(&maps, &text).await {
                    Ok(()) => self.until_outdated(&client).await,
                    Err(error) => tracing::info!(%error, "failed to publish cluster-info, retrying"),
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        stop.run_until_cancelled(published).await;
    }

    async fn until_outdated(&self, client: &Client) {
        let mut maps = Watch::<ConfigMap>::object(client.clone(), Some(NAMESPACE), NAME);
        let mut slices = Watch::<EndpointSlice>::object(client.clone(), Some("default"), "kubernetes");
        let (mut map, mut servers) = (None, None);
        loop {
            // After an error, the next call waits out a back-off.
            tokio::select! {
                state = maps.state() => map = state.ok().or(map),
                state = slices.state(), if self.has_other_servers => servers = state.ok().unwrap_or(servers),
            }
            if map.as_ref().is_some_and(|map: &Option<ConfigMap>| is_outdated(map.as_ref(), servers.as_ref()))
            {
                return;
            }
        }
    }
}

fn is_managed(map: &ConfigMap) -> bool {
    map.metadata().labels().get(MANAGED_BY.0) == Some(MANAGED_BY.1)
}

/// Whether the ConfigMap is missing, has lost its kubeconfig, or names none of the API `servers`.
fn is_outdated(map: Option<&ConfigMap>, servers: Option<&EndpointSlice>) -> bool {
    let Some(map) = map else { return true };
    let is_named = |text: &str, address: &str| {
        text.contains(&format!("https://{address}:")) || text.contains(&format!("https://[{address}]:"))
    };
    let is_gone = |text: &str| {
        servers.is_some_and(|slice| {
            !slice
                .endpoints()
                .iter()
                .flat_map(|endpoint| endpoint.addresses())
                .any(|address| is_named(text, address))
        })
    };
    is_managed(map) && map.data().get(KEY).is_none_or(is_gone)
}

async fn write(maps: &Api<ConfigMap>, kubeconfig: &str) -> Result<(), kube::Error> {
    let Some(map) = updated(maps.get_opt(NAME).await?, kubeconfig) else { return Ok(()) };
    match map.resource_version() {
        "" => maps.create(&PostParams::default(), &map).await.map(drop),
        _ => maps.replace(NAME, &PostParams::default(), &map).await.map(drop),
    }
}

/// The ConfigMap to write, if any.
fn updated(current: Option<ConfigMap>, kubeconfig: &str) -> Option<ConfigMap> {
    let mut map = current.unwrap_or_else(|| {
        let mut map = ConfigMap::named(NAMESPACE, NAME);
        map.metadata_mut().labels_mut().insert(MANAGED_BY.0, MANAGED_BY.1);
        map
    });
    let needs_write = is_managed(&map) && map.data().get(KEY) != Some(kubeconfig);
    map.data_mut().insert(KEY, kubeconfig);
    needs_write.then_some(map)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;
    use isopod_api::view::meta::ObjectMeta;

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
        map.metadata_mut().remove(ObjectMeta::LABELS);
        assert_eq!(updated(Some(map), "rotated"), None);
    }

    #[test]
    fn a_config_map_that_is_gone_or_names_a_former_server_is_outdated() {
        let mut map = updated(None, &kubeconfig("192.0.2.1:6443".parse().unwrap(), "PEM")).unwrap();
        let servers = |address: &str| -> EndpointSlice {
            let slice = isopod_api::json!({"addressType": "IPv4", "endpoints": [{"addresses": [address]}]});
            EndpointSlice::from_json(slice)
        };
        assert!(is_outdated(None, None) && !is_outdated(Some(&map), None));
        assert!(!is_outdated(Some(&map), Some(&servers("192.0.2.1"))));
        assert!(is_outdated(Some(&map), Some(&servers("192.0.2.10"))));
        map.remove(ConfigMap::DATA);
        assert!(is_outdated(Some(&map), None));
        map.metadata_mut().remove(ObjectMeta::LABELS);
        assert!(!is_outdated(Some(&map), None));
    }
}
