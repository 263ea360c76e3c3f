//! WireGuard between nodes that cannot use a direct route: pod traffic is encrypted and traverses NAT.
//!
//! Every node generates a key when it first needs one, and publishes the public key in the Node annotation
//! [`WIREGUARD`]. [`crate::path_selection`] decides which nodes are peers. Both ends send a keepalive every
//! [`KEEPALIVE_SECONDS`], which keeps NAT mappings open and restores the tunnel after a partition.

mod kernel;
mod key;

use crate::error::Error;
use crate::{links, overlay};
use ipnet::IpNet;
use isopod_api::keys::WIREGUARD;
use isopod_api::view::core::Node;
use isopod_client::{Api, Client};
use kube::api::{Patch, PatchParams};
use rtnetlink::{Handle, LinkUnspec, LinkWireguard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tokio::sync::watch;

pub(crate) use key::Key;
use key::Secret;

/// Name of this node's tunnel link.
pub(crate) const LINK: &str = "isopod-wg";
/// The listening UDP port, next to VXLAN's. WireGuard's usual port may be in use by the administrator.
pub const PORT: u16 = 8473;
/// The private key file, in the format that `wg` reads.
pub(crate) const KEY_FILE: &str = "wireguard.key";
/// The last known endpoints of nodes behind NAT, so that after a restart this node can contact them first.
pub(crate) const PLACES_FILE: &str = "wireguard-places.json";
/// NAT mappings expire after 30 s or more of inactivity.
const KEEPALIVE_SECONDS: u16 = 25;

/// WireGuard configuration of this node.
pub struct Config {
    /// A client that may patch this node's Node object.
    pub client: Client,
    /// Whether WireGuard is enabled. If not, the annotation from a previous run is removed.
    pub on: bool,
    /// Where the key is kept.
    pub state_dir: PathBuf,
    /// The endpoint at which nodes behind NAT reach this node, if it differs from the node's own address.
    pub endpoint: Option<SocketAddr>,
    /// Whether an API server cannot connect to this node.
    pub hidden: watch::Receiver<Option<UnreachableNode>>,
}

/// A node that API servers cannot connect to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreachableNode {
    /// The source address that they observe, if it is not the node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<IpAddr>,
}

/// The content of a Node's WireGuard annotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WireguardAnnotation {
    pub(crate) public_key: Key,
    /// The endpoint at which nodes behind NAT reach it.
    pub(crate) endpoint: SocketAddr,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hidden: Option<UnreachableNode>,
}

impl WireguardAnnotation {
    pub(crate) fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(WIREGUARD.get(node.metadata().annotations())?).ok()
    }
}

/// The desired configuration of a WireGuard peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Remote {
    /// Its endpoint. `None`: learnt from its packets.
    pub(crate) endpoint: Option<SocketAddr>,
    /// Its allowed IPs.
    pub(crate) ranges: BTreeSet<IpNet>,
}

/// This node's WireGuard link.
pub(crate) struct Wireguard {
    config: Config,
    key: Option<Secret>,
    /// Once queried: the public key, or `None` if the kernel has no WireGuard.
    known_as: Option<Option<Key>>,
    remotes: BTreeMap<Key, Remote>,
    places: BTreeMap<Key, SocketAddr>,
}

impl Wireguard {
    pub(crate) fn new(config: Config) -> Self {
        let places = isopod_files::blocking::run(|| std::fs::read(config.state_dir.join(PLACES_FILE)))
            .unwrap_or_default();
        // Without the saved endpoints, reconnecting only takes longer.
        let places = serde_json::from_slice(&places).unwrap_or_default();
        Self { config, key: None, known_as: None, remotes: BTreeMap::new(), places }
    }

    /// Waits until this node's reachability from the API servers changes.
    pub(crate) async fn changed(&mut self) {
        if self.config.hidden.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.config.hidden.borrow().is_some()
    }

    /// Publishes the WireGuard annotation, if it is needed and not up to date.
    pub(crate) async fn publish(
        &mut self,
        handle: &Handle,
        node: &str,
        address: Option<IpAddr>,
        known: Option<&WireguardAnnotation>,
        is_needed: bool,
    ) -> Result<(), Error> {
        let hidden = self.config.hidden.borrow().clone();
        let wanted = match address.filter(|_| is_needed && self.config.on) {
            None => None,
            Some(address) => self.public_key(handle).await?.map(|public_key| WireguardAnnotation {
                public_key,
                endpoint: self.config.endpoint.unwrap_or(SocketAddr::new(address, PORT)),
                hidden,
            }),
        };
        if wanted.as_ref() == known {
            return Ok(());
        }
        let text = wanted.map(|end| serde_json::to_string(&end).expect("text and numbers"));
        let annotations = serde_json::json!({WIREGUARD.legacy: text, WIREGUARD.name: null});
        self.annotate(node, annotations).await
    }

    /// Merges annotations into this node's Node object.
    pub(crate) async fn annotate(&self, node: &str, annotations: serde_json::Value) -> Result<(), Error> {
        let patch = serde_json::json!({"metadata": {"annotations": annotations}});
        let nodes: Api<Node> = Api::all(self.config.client.clone());
        let patched = nodes.patch_metadata(node, &PatchParams::default(), &Patch::Merge(patch)).await;
        patched.map(drop).map_err(Error::Publish)
    }

    fn key(&mut self) -> Result<Secret, Error> {
        match &self.key {
            Some(key) => Ok(key.clone()),
            None => Ok(self
                .key
                .insert(isopod_files::blocking::run(|| Secret::kept(&self.config.state_dir.join(KEY_FILE)))?)
                .clone()),
        }
    }

    /// The public key, as derived by the kernel. `None` if the kernel has no WireGuard.
    async fn public_key(&mut self, handle: &Handle) -> Result<Option<Key>, Error> {
        if let Some(known) = self.known_as {
            return Ok(known);
        }
        let key = self.key()?;
        let known = if links::find(handle, LINK).await?.is_some() || make(handle).await {
            Some(kernel::identify(key).await.map_err(Error::io("set up", LINK))?)
        } else {
            tracing::info!("kernel WireGuard is unavailable");
            None
        };
        self.known_as = Some(known);
        Ok(known)
    }

    /// Creates or updates the link and returns its index.
    pub(crate) async fn ensure(
        &mut self,
        handle: &Handle,
        remotes: &BTreeMap<Key, Remote>,
        gateways: &[IpAddr],
        mtu: u32,
    ) -> Result<u32, Error> {
        let key = self.key()?;
        let mut wanted = remotes.clone();
        let mut link = links::find(handle, LINK).await?;
        if link.is_none() {
            self.remotes.clear();
            for (key, remote) in &mut wanted {
                remote.endpoint = remote.endpoint.or(self.places.get(key).copied());
            }
            make(handle).await;
            link = links::find(handle, LINK).await?;
        }
        let index = link.ok_or_else(|| Error::NoLink(LINK.into()))?.header.index;
        let before = self.remotes.clone();
        kernel::connect(key, before, wanted).await.map_err(Error::io("set up", LINK))?;
        self.remotes.clone_from(remotes);
        overlay::closed(LINK)?;
        let set = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
        handle.link().set(set).execute().await.map_err(Error::netlink(format!("set up {LINK}")))?;
        let gateways: Vec<IpNet> = gateways.iter().copied().map(IpNet::from).collect();
        links::set_gateways(handle, index, &gateways).await?;
        Ok(index)
    }

    /// The peers with a completed handshake, which proves that no firewall blocks WireGuard.
    pub(crate) async fn open(&mut self, handle: &Handle) -> Result<BTreeSet<Key>, Error> {
        // An earlier process may have created the link.
        if links::find(handle, LINK).await?.is_none() {
            return Ok(BTreeSet::new());
        }
        let open = kernel::open_to().await.map_err(Error::io("inspect", LINK))?;
        let is_silent = |key: &Key| self.remotes.get(key).is_some_and(|remote| remote.endpoint.is_none());
        let places: BTreeMap<Key, SocketAddr> = open
            .iter()
            .filter(|(key, _)| is_silent(key))
            .filter_map(|(key, at)| Some((*key, (*at)?)))
            .collect();
        if places != self.places && !places.is_empty() {
            let text = serde_json::to_vec(&places).expect("keys are texts");
            if let Err(error) = isopod_pki::write_private(&self.config.state_dir.join(PLACES_FILE), &text) {
                tracing::debug!(%error, "failed to save WireGuard peer endpoints");
            }
            self.places = places;
        }
        Ok(open.into_keys().collect())
    }

    /// Removes the link, if it exists.
    pub(crate) async fn remove(&mut self, handle: &Handle) -> Result<(), Error> {
        self.remotes.clear();
        if links::find(handle, LINK).await?.is_some() {
            links::remove(handle, LINK).await?;
        }
        Ok(())
    }
}

/// Creates the link. Returns false if the kernel has no WireGuard.
async fn make(handle: &Handle) -> bool {
    let creation = handle.link().add(LinkWireguard::new(LINK).build()).execute().await;
    if let Err(error) = &creation {
        tracing::debug!(%error, "failed to create kernel WireGuard link");
    }
    creation.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wireguard_peer_is_read_from_either_spelling_of_its_annotation() {
        let peer = WireguardAnnotation {
            public_key: Key([7; 32]),
            endpoint: ([192, 0, 2, 1], PORT).into(),
            hidden: None,
        };
        for key in ["isopod.io/wireguard", "isopod.dev/wireguard"] {
            let mut node = Node::default();
            node.metadata_mut().annotations_mut().insert(key, serde_json::to_string(&peer).unwrap());
            assert_eq!(WireguardAnnotation::of(&node).as_ref(), Some(&peer), "{key}");
        }
    }
}
