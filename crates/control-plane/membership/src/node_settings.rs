//! Cluster-wide node settings: a ConfigMap that servers write and that nodes, including joining ones, may read.
//!
//! It has an annotation for each serving CA that the cluster has had, by which a node that has missed a CA rotation
//! recognizes its cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::keys::SERVING_CA_PREFIX;
use isopod_api::kind::BuiltInKind;
use isopod_api::release::Release;
use isopod_api::release::cluster::ClusterVersion;
use isopod_api::view::View;
use isopod_api::view::core::ConfigMap;
use isopod_api::view::meta::ObjectMeta;
use isopod_client::node_certificate::CaBundles;
use isopod_client::{Api, Client};
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::error::{Context, Error};
use crate::image_settings::ImageSettings;

pub(crate) const NAMESPACE: &str = "kube-system";
/// Name of the ConfigMap, which the RBAC roles also refer to.
pub(crate) const NAME: &str = "isopod-node-settings";
/// The longest pause before a failed write is tried again.
const RETRY: Duration = Duration::from_secs(5);

/// The data of the ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct NodeSettings {
    /// The client CA bundle, with the signing CA first.
    #[serde(rename = "client-ca.crt")]
    pub client_ca: String,
    /// The serving CA bundle.
    #[serde(rename = "serving-ca.crt")]
    pub serving_ca: String,
    /// The pod CIDRs: one, or one per IP family.
    #[serde(with = "ranges")]
    pub cluster_cidr: Vec<ipnet::IpNet>,
    /// The Service CIDRs.
    #[serde(with = "ranges")]
    pub service_cluster_ip_range: Vec<ipnet::IpNet>,
    /// Usually `cluster.local`.
    pub cluster_domain: String,
    /// The address of cluster DNS.
    pub cluster_dns: IpAddr,
    /// The cluster's Kubernetes release; `None` from a server that has only [one](ClusterVersion::UNRECORDED).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes_version: Option<Release>,
    /// Written by [`ImageSettings::publish`], so a server leaves it empty here.
    #[serde(flatten)]
    pub images: ImageSettings,
}

/// Serializes CIDRs as a comma-separated list.
mod ranges {
    use ipnet::IpNet;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(ranges: &[IpNet], to: S) -> Result<S::Ok, S::Error> {
        let all: Vec<String> = ranges.iter().map(IpNet::to_string).collect();
        to.serialize_str(&all.join(","))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<IpNet>, D::Error> {
        let text = String::deserialize(from)?;
        text.split(',').map(|range| range.parse().map_err(serde::de::Error::custom)).collect()
    }
}

impl NodeSettings {
    /// The release that a node runs: the cluster's, or the nearest one that this binary has.
    pub fn release(&self) -> Release {
        self.kubernetes_version
            .unwrap_or(ClusterVersion::UNRECORDED.release)
            .clamp(Release::OLDEST, Release::NEWEST)
    }

    /// The client and serving CA bundles.
    pub fn ca_bundles(&self) -> CaBundles {
        CaBundles { client: self.client_ca.clone(), serving: self.serving_ca.clone() }
    }

    /// Fetches the settings that the servers have published.
    ///
    /// # Errors
    /// The request fails, or the ConfigMap is invalid.
    pub fn fetch(client: Client) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let map = Api::<ConfigMap>::namespaced(client, NAMESPACE).get(NAME).await;
            Self::read(&map.context("failed to get the node settings")?)
        })
    }

    /// Reads the ConfigMap.
    pub(crate) fn read(map: &ConfigMap) -> Result<Self, Error> {
        isopod_api::object::typed(map.data().json())
            .context(format!("ConfigMap {NAME} has an unsupported format"))
    }

    /// The annotations that stand for these serving CAs.
    fn ca_annotations(&self) -> Result<BTreeMap<String, String>, Error> {
        let fingerprints = isopod_pki::key_fingerprints(&self.serving_ca)?;
        let keys = fingerprints
            .iter()
            .flat_map(|ca| SERVING_CA_PREFIX.spellings().map(|prefix| format!("{prefix}{ca}")));
        Ok(keys.map(|key| (key, String::new())).collect())
    }

    /// Whether the ConfigMap is that of a cluster that has, or once had, one of these serving CAs.
    pub(crate) fn is_same_cluster(&self, map: &ConfigMap) -> Result<bool, Error> {
        let mut known = Self::read(map)?.ca_annotations()?;
        known.extend(map.metadata().annotations().to_map());
        Ok(self.ca_annotations()?.keys().any(|own| known.contains_key(own)))
    }

    fn object(&self) -> ConfigMap {
        ConfigMap::named("", NAME).with(ConfigMap::DATA, isopod_api::object::value_of(self))
    }

    /// Writes the ConfigMap, then waits for `stop`.
    ///
    /// # Errors
    /// API server errors are not returned: the write is retried until it succeeds.
    pub fn publish(self, client: Client, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let object = self.object();
            let maps: Api<ConfigMap> = Api::namespaced(client, NAMESPACE);
            let params = PatchParams::apply("isopod").force();
            // Merged, since applying would remove those of earlier CAs.
            let mut history = ConfigMap::named("", "");
            history.metadata_mut().set(ObjectMeta::ANNOTATIONS, self.ca_annotations()?);
            let write = || async {
                maps.patch(NAME, &params, &Patch::Apply(&object)).await?;
                // With a second owner, the key outlives the write of a server that does not know it.
                if let Some(release) =
                    self.kubernetes_version.filter(|own| *own != ClusterVersion::UNRECORDED.release)
                {
                    let mut key = ConfigMap::named("", NAME);
                    key.data_mut().insert("kubernetes-version", release.to_string());
                    let owner = PatchParams::apply("isopod-release");
                    maps.patch(NAME, &owner.force(), &Patch::Apply(&key)).await?;
                }
                maps.patch(NAME, &PatchParams::default(), &Patch::Merge(&history)).await
            };
            let mut backoff = isopod_backoff::Backoff::up_to(RETRY);
            while let Err(error) = write().await {
                tracing::info!(%error, "failed to publish node settings, retrying");
                tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    () = tokio::time::sleep(backoff.next_delay()) => {}
                }
            }
            stop.cancelled().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_settings_round_trip_through_a_configmap() {
        let settings = NodeSettings {
            client_ca: "a".into(),
            serving_ca: "b".into(),
            cluster_cidr: ["10.42.0.0/16", "fd42::/48"].map(|range| range.parse().expect("a range")).into(),
            service_cluster_ip_range: vec!["10.43.0.0/16".parse().expect("a range")],
            cluster_domain: "cluster.local".into(),
            cluster_dns: [10, 43, 0, 10].into(),
            kubernetes_version: Some(Release::V1_35),
            images: ImageSettings::default(),
        };
        let map = settings.object();
        let data = map.data().to_map();
        assert_eq!(data["cluster-dns"], "10.43.0.10");
        assert_eq!(data["kubernetes-version"], "1.35");
        assert_eq!(
            (&*data["cluster-cidr"], &*data["service-cluster-ip-range"]),
            ("10.42.0.0/16,fd42::/48", "10.43.0.0/16")
        );
        assert_eq!(NodeSettings::read(&map).expect("settings"), settings);
        assert!(NodeSettings::read(&ConfigMap::default()).is_err());
    }

    #[test]
    fn earlier_serving_ca_is_recognized_by_either_spelling_of_its_annotation() {
        let [old, new] = [(); 2].map(|()| {
            let identity = isopod_pki::Identity::client("ca", None);
            let ca = isopod_pki::Leaf::self_signed(&identity, RETRY, jiff::Timestamp::UNIX_EPOCH).unwrap();
            NodeSettings {
                client_ca: String::new(),
                serving_ca: ca.certificate_pem,
                cluster_cidr: vec!["10.42.0.0/16".parse().unwrap()],
                service_cluster_ip_range: vec!["10.43.0.0/16".parse().unwrap()],
                cluster_domain: "cluster.local".into(),
                cluster_dns: [10, 43, 0, 10].into(),
                kubernetes_version: Some(Release::V1_35),
                images: ImageSettings::default(),
            }
        });
        let fingerprint = isopod_pki::key_fingerprints(&old.serving_ca).unwrap().remove(0);
        let mut map = new.object();
        assert!(!old.is_same_cluster(&map).unwrap());
        for prefix in ["serving-ca.isopod.io/", "serving-ca.isopod.dev/"] {
            map.metadata_mut()
                .set(ObjectMeta::ANNOTATIONS, BTreeMap::from([(format!("{prefix}{fingerprint}"), "")]));
            assert!(old.is_same_cluster(&map).unwrap(), "{prefix}");
        }
    }
}
