//! Tells the runtime where its cluster has an image: in the built-in registry, or on other nodes.
//!
//! Everything is looked up when an image is pulled, so nothing is watched for this.

use crate::config::Config;
use crate::control_plane::ControlPlane;
use anyhow::{Context, Result, bail};
use futures::future::BoxFuture;
use isopod_api::identity::GROUP_NODES;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Node;
use isopod_client::node_certificate::CLIENT_FILE;
use isopod_client::{Api, Client, Clock, SystemClock};
use isopod_cri::Reference;
use isopod_membership::{ImageSettings, Joined, NodeSettings};
use isopod_pki::{Identity, Leaf, Pki};
use isopod_registry::{Address, NODE_PREFIX, PublishedTag, published_tag};
use isopod_rules::node::{is_fake, is_ready};
use isopod_runtime::images::{Cluster, Endpoint, Peer, Peers, Sharing, Source};
use kube::api::ListParams;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the API may delay a pull.
const API_TIME_MAX: Duration = Duration::from_secs(3);
/// Limits on the Nodes that are read for a pull, and on those of them that are asked.
const NODES_MAX: u32 = 500;
const PEERS_MAX: usize = 32;
/// A server issues its node a client certificate for each pull.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(24 * 3600);

/// A node's view of its cluster's images.
pub(crate) struct ClusterImages {
    node_name: String,
    /// With the node's identity.
    client: Client,
    role: Role,
}

enum Role {
    Server { pki: Arc<Pki>, own: ImageSettings, is_clustered: bool },
    Agent { data_dir: PathBuf },
}

impl ClusterImages {
    pub(super) fn of_server(config: &Config, plane: &ControlPlane) -> Arc<dyn Cluster> {
        let own =
            ImageSettings { registry_url: Some(config.local_url()), ..crate::registry::settings(config) };
        let role = Role::Server { pki: plane.pki.clone(), own, is_clustered: config.is_clustered() };
        Arc::new(Self {
            node_name: config.node_name.clone(),
            client: plane.kubelet_client(&config.node_name),
            role,
        })
    }

    pub(super) fn of_agent(node_name: &str, data_dir: PathBuf, client: Client) -> Arc<dyn Cluster> {
        Arc::new(Self { node_name: node_name.to_owned(), client, role: Role::Agent { data_dir } })
    }

    /// The settings, and the CA of the servers and kubelets.
    async fn settings(&self) -> Result<(ImageSettings, String)> {
        match &self.role {
            Role::Agent { data_dir } => {
                let settings =
                    Joined::read(data_dir)?.context("this node has not joined a cluster")?.settings;
                Ok((settings.images, settings.serving_ca))
            }
            Role::Server { pki, own, is_clustered } => {
                let mut settings = own.clone();
                if (*is_clustered || own.registry.is_some())
                    && let Ok(Ok(published)) =
                        timeout(API_TIME_MAX, NodeSettings::fetch(self.client.clone())).await
                {
                    settings = match is_clustered {
                        true => published.images,
                        false => own.over(&published.images, &self.node_name, false),
                    };
                }
                Ok((settings, pki.serving_ca.certificate_pem().to_owned()))
            }
        }
    }

    fn tls(&self, ca_pem: &str) -> Result<Arc<rustls::ClientConfig>> {
        let leaf = match &self.role {
            Role::Server { pki, .. } => {
                let identity =
                    Identity::client(&format!("system:node:{}", self.node_name), Some(GROUP_NODES));
                pki.client_ca.issue(&identity, CERTIFICATE_LIFE, SystemClock.now())?
            }
            Role::Agent { data_dir } => {
                let pem = std::fs::read_to_string(data_dir.join("kubelet").join(CLIENT_FILE));
                let pem = pem.context("failed to read this node's client certificate")?;
                Leaf { certificate_pem: pem.clone(), key_pem: pem }
            }
        };
        Ok(isopod_pki::tls::client_config(ca_pem, Some(&leaf), &["http/1.1"])?)
    }

    async fn find(&self, image: &Reference) -> Result<Source> {
        let (settings, ca_pem) = self.settings().await?;
        let names_image =
            |address: &str| address.parse::<Address>().is_ok_and(|at| at.names(&image.registry));
        let registry_url = settings.registry_url.as_deref();
        let url = registry_url.filter(|_| settings.registry.as_deref().is_some_and(names_image));
        // Another registry may have taken an alias since, and comes first.
        let fallback = registry_url.filter(|_| url.is_none() && settings.aliases().any(names_image));
        let endpoint = |url: &str| -> Result<Endpoint> {
            Ok(Endpoint {
                cluster_tls: Some(self.tls(&ca_pem)?),
                ..Endpoint::new(format!("{url}{NODE_PREFIX}/v2"))
            })
        };
        let sharing = match (settings.share_images.as_deref(), &url) {
            (Some("true"), _) => Sharing::First,
            // Every node may read the built-in registry, so sharing its images reveals nothing.
            (_, Some(_)) => Sharing::AsFallback,
            (_, None) => Sharing::Never,
        };
        Ok(Source {
            built_in: url.map(endpoint).transpose()?,
            fallback: fallback.map(endpoint).transpose()?,
            sharing,
        })
    }

    async fn resolve_tag(&self, image: &Reference) -> Result<Option<String>> {
        let Some(tag) = image.tag.as_deref().filter(|_| image.digest.is_none()) else { return Ok(None) };
        if self.find(image).await?.built_in.is_none() {
            return Ok(None);
        }
        let published =
            timeout(API_TIME_MAX, published_tag(self.client.clone(), &image.repository, tag)).await;
        let unknown = "failed to get the tag's current digest from the API server";
        match published.context(unknown)?.context(unknown)? {
            PublishedTag::Current(digest) => Ok(Some(digest)),
            PublishedTag::Unlisted => bail!("the registry has not listed the tag"),
            PublishedTag::NoTable => Ok(None),
        }
    }

    async fn find_peers(&self, image: &Reference) -> Result<Peers> {
        let (nodes, first) = (Api::<Node>::all(self.client.clone()), ListParams::default().limit(NODES_MAX));
        // Without the others, the registry has to do.
        let (nodes, settings) = tokio::join!(timeout(API_TIME_MAX, nodes.list(&first)), self.settings());
        let nodes = nodes.ok().and_then(Result::ok).map(|nodes| nodes.items).unwrap_or_default();
        let tls = self.tls(&settings?.1)?;
        Ok(Peers::new(self.node_name.clone(), peers(nodes, &self.node_name, image), Some(tls)))
    }
}

fn failed(image: &Reference, error: &anyhow::Error) -> isopod_runtime::Error {
    isopod_runtime::Error::Registry(format!("pull {image}: {error:#}"))
}

impl Cluster for ClusterImages {
    fn current_digest<'a>(
        &'a self,
        image: &'a Reference,
    ) -> BoxFuture<'a, Result<Option<String>, isopod_runtime::Error>> {
        Box::pin(async move {
            self.resolve_tag(image)
                .await
                .map_err(|error| isopod_runtime::Error::Registry(format!("{error:#}")))
        })
    }

    fn source<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Source, isopod_runtime::Error>> {
        Box::pin(async move { self.find(image).await.map_err(|error| failed(image, &error)) })
    }

    fn peers<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Peers, isopod_runtime::Error>> {
        Box::pin(async move { self.find_peers(image).await.map_err(|error| failed(image, &error)) })
    }
}

/// The nodes to ask: those that report the image or its repository, and then the same ones for every node that pulls it.
fn peers(mut nodes: Vec<Node>, own: &str, image: &Reference) -> Vec<Peer> {
    let (name, repository) = (image.canonical(), format!("{}@", image.name()));
    nodes.retain(|node| is_ready(node) && !is_fake(node) && node.name() != own);
    nodes.sort_by_cached_key(|node| {
        let names = || node.status().images().iter().flat_map(|image| image.names());
        let order = isopod_api::fnv::fnv32a(format!("{} {name}", node.name()).as_bytes());
        (!names().any(|known| known == name), !names().any(|known| known.starts_with(&repository)), order)
    });
    let peer = |node: &Node| {
        let address = node.status().addresses().iter().find(|address| address.type_() == "InternalIP")?;
        let port = node.status().daemon_endpoints().kubelet_endpoint().if_set()?.port();
        let at = SocketAddr::new(isopod_api::ip::parse(address.address())?, port.try_into().ok()?);
        Some(Peer { name: node.name().to_owned(), url: format!("https://{at}") })
    };
    nodes.iter().filter_map(peer).take(PEERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_nodes_that_report_the_image_are_asked_first() -> Result<()> {
        let node = |number: usize| {
            let status = isopod_api::json!({
                "conditions": [{"type": "Ready", "status": if number == 1 { "Unknown" } else { "True" }}],
                "addresses": [{"type": "InternalIP", "address": format!("2001:db8::{number}")}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
                "images": [{"names": [if number < 3 { "docker.io/library/app:1" } else { "other" }]}],
            });
            Node::from_json(isopod_api::json!({"metadata": {"name": format!("n{number}")}, "status": status}))
        };
        let peers = peers((0..100).map(node).collect(), "n0", &Reference::parse("app:1")?);
        assert_eq!((peers.len(), peers[0].url.as_str()), (PEERS_MAX, "https://[2001:db8::2]:10250"));
        assert!(peers.iter().all(|peer| !["n0", "n1"].contains(&peer.name.as_str())));
        Ok(())
    }
}
