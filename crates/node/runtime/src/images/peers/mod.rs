//! Takes an image's layers from other nodes before its registry is asked for them.
//!
//! The registry still resolves the name, with the pod's credentials, and a node sends only what it has pulled from the
//! same repository. So sharing lets nobody run an image that they could not pull. While the registry is down, nodes
//! resolve names too, but only for the [`Access`] with which they got the image.
//!
//! Nodes that want an image at the same time take [`turns`], so that one of them downloads it. No node is needed or
//! believed: every layer is verified, and whatever is missing in the end comes from the registry.

mod origins;
mod serve;
#[cfg(test)]
mod tests;
mod turns;

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt};
use http::Method;
use isopod_cri::Reference;
use isopod_http_connection::client::{Client, Request, Response, Settings, Url};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::{StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use origins::Proof;
pub(super) use origins::{Access, Origin};
pub(super) use turns::PullTurns;
use turns::{State, Turn};

use super::config::Descriptor;
use super::layers::Keep;
use super::registry::ResolvedImage;
use super::{DOCUMENT_BYTES_MAX, ImageConfig, ImageStore};
use crate::client::blocking;
use isopod_shim::error::Error;

/// The path of these requests on the kubelet's port.
const PREFIX: &str = "/isopod/images/";
/// A node that takes longer to respond is not asked again in this pull.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);
/// Interval between questions to the node whose turn it is.
const POLL: Duration = Duration::from_millis(100);
/// Another node's download is waited for this long, plus its time at the [slowest rate](BYTES_PER_SECOND_MIN).
const PATIENCE: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// How far a transfer may fall behind that rate.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A layer may be this many times its blob, and [`LAYER_SLACK_BYTES`] more, so that a wrong one cannot fill the disk.
const COMPRESSION_MAX: u64 = 100;
const LAYER_SLACK_BYTES: u64 = 64 << 20;

/// Another node.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The name of its Node.
    pub name: String,
    /// The URL of its kubelet.
    pub url: String,
}

/// The nodes to ask in one pull.
pub struct Peers {
    own_name: String,
    client: Client,
    nodes: Vec<Peer>,
}

/// Why the nodes cannot stand in for a registry.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unresolved {
    #[error("no node offers the image")]
    Unknown,
    #[error("nodes have different builds of the tag, so none is used")]
    Disputed,
}

/// An image whose manifest and configuration are known.
pub(super) struct TargetImage<'a> {
    pub(super) repository: String,
    pub(super) id: String,
    pub(super) config: &'a ImageConfig,
    pub(super) layers: &'a [Descriptor],
}

impl Peers {
    /// `tls` has this node's client certificate, and verifies the kubelets'.
    pub fn new(own_name: String, nodes: Vec<Peer>, tls: Option<Arc<rustls::ClientConfig>>) -> Self {
        Self { own_name, nodes, client: Client::new(Settings { tls, ..Settings::default() }) }
    }

    async fn get(&self, peer: &Peer, what: &str, query: &[(&str, &str)]) -> io::Result<Response> {
        let url = Url::parse_with_params(&format!("{}{PREFIX}{what}", peer.url), query)
            .map_err(io::Error::other)?;
        let response = timeout(RESPONSE_TIME_MAX, self.client.send(Request::new(Method::GET, url))).await?;
        match response.map_err(io::Error::other)? {
            response if response.status.is_success() => Ok(response),
            response => Err(io::Error::other(format!("it returned {}", response.status))),
        }
    }

    async fn json<T: DeserializeOwned>(&self, peer: &Peer, what: &str, query: &[(&str, &str)]) -> Option<T> {
        let mut response = self.get(peer, what, query).await.ok()?;
        let body = timeout(RESPONSE_TIME_MAX, response.bytes(4 * DOCUMENT_BYTES_MAX as usize)).await;
        serde_json::from_slice(&body.ok()?.ok()?).ok()
    }

    async fn state(&self, peer: &Peer, wanted: &TargetImage<'_>) -> Option<State> {
        self.json(
            peer,
            "state",
            &[("repository", &wanted.repository), ("id", &wanted.id), ("from", &self.own_name)],
        )
        .await
    }

    /// The manifest and configuration of an image whose registry is down. A tag cannot be verified, so all nodes that
    /// know it must agree, this one included.
    pub(super) async fn resolve(
        &self,
        store: &ImageStore,
        image: &Reference,
        access: &Access,
    ) -> Result<(ResolvedImage, Vec<u8>), Unresolved> {
        let name = image.canonical();
        let query = [("image", name.as_str()), ("access", access.as_str())];
        let requests: Vec<_> =
            self.nodes.iter().map(|peer| self.json::<Proof>(peer, "origin", &query)).collect();
        let proofs =
            futures::future::join_all(requests).await.into_iter().chain([store.proof(image, access)]);
        let mut found: Vec<_> = proofs.filter_map(|proof| proof?.verify(image)).collect();
        let last = found.pop().ok_or(Unresolved::Unknown)?;
        // This node may have a newer build for which it has no proof, as an imported one.
        let own = store.find(&name).ok().flatten().map(|own| own.id);
        let is_agreed = found.iter().all(|(_, config)| *config == last.1)
            && own
                .is_none_or(|own| last.0.manifest.config.as_ref().is_some_and(|config| config.digest == own));
        if is_agreed { Ok(last) } else { Err(Unresolved::Disputed) }
    }

    /// Installs the layers that other nodes have, or soon will. It is then this node's turn to download the rest.
    pub(super) async fn fetch(
        &self,
        store: &ImageStore,
        wanted: &TargetImage<'_>,
        busy: &Arc<File>,
    ) -> Result<Turn, Error> {
        let turn = store.turns.enter(&wanted.repository, &wanted.id, &self.own_name).await;
        let bytes = wanted.layers.iter().fold(0, |sum: u64, layer| sum.saturating_add(layer.size));
        let (begun, patience) =
            (Instant::now(), PATIENCE + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
        let (chain_ids, mut nodes) = (wanted.config.chain_ids(), self.nodes.iter().collect::<Vec<_>>());
        while chain_ids.last().map(|top| store.has_layer(top)).transpose()? == Some(false) {
            turn.set(State::Asking);
            let (ahead, is_patient) = (self.survey(&mut nodes, wanted).await, begun.elapsed() < patience);
            match ahead {
                Some((peer, State::Has)) => {
                    turn.set(State::Lacks);
                    nodes.retain(|other| other.name != peer.name);
                    if let Err(error) = self.copy(store, peer, wanted, &chain_ids, busy).await {
                        tracing::info!(node = peer.name, repository = wanted.repository, %error, "failed to get a layer from a node");
                    }
                }
                Some((peer, _)) if is_patient => {
                    turn.set(State::Lacks);
                    sleep(POLL).await;
                    while begun.elapsed() < patience
                        && self.state(peer, wanted).await == Some(State::Downloading)
                    {
                        sleep(POLL).await;
                    }
                }
                _ if turn.lead() || !is_patient => break,
                _ => {}
            }
        }
        turn.set(State::Downloading);
        Ok(turn)
    }

    /// The first node that has the image, or else one whose turn comes before this node's. Drops those that fail.
    async fn survey<'p>(
        &self,
        nodes: &mut Vec<&'p Peer>,
        wanted: &TargetImage<'_>,
    ) -> Option<(&'p Peer, State)> {
        let mut answers = FuturesUnordered::new();
        for &peer in nodes.iter() {
            answers.push(async move { (peer, self.state(peer, wanted).await) });
        }
        let mut ahead = None;
        while let Some((peer, state)) = answers.next().await {
            match state {
                None => nodes.retain(|other| other.name != peer.name),
                Some(State::Has) => return Some((peer, State::Has)),
                Some(State::Downloading) => ahead = Some((peer, State::Downloading)),
                Some(State::Asking) if peer.name < self.own_name => {
                    ahead = ahead.or(Some((peer, State::Asking)))
                }
                Some(State::Asking | State::Lacks) => {}
            }
        }
        ahead
    }

    /// Installs the missing layers from one node, lowest first.
    async fn copy(
        &self,
        store: &ImageStore,
        peer: &Peer,
        wanted: &TargetImage<'_>,
        chain_ids: &[String],
        busy: &Arc<File>,
    ) -> Result<(), Error> {
        // If the pull is dropped, the layer is cut short and therefore removed.
        let dropped = CancellationToken::new();
        let _guard = dropped.clone().drop_guard();
        for (i, (chain_id, layer)) in chain_ids.iter().zip(wanted.layers).enumerate() {
            if store.has_layer(chain_id)? {
                continue;
            }
            // The transfer has a minimum rate, so it may take a reserved slot.
            let slot = store.unpack_slots.early_or_after(async {}).await;
            let query = [("repository", wanted.repository.as_str()), ("id", &wanted.id), ("layer", chain_id)];
            let response =
                self.get(peer, "layer", &query).await.map_err(|error| Error::Registry(error.to_string()))?;
            let bytes_max = layer.size.saturating_mul(COMPRESSION_MAX).saturating_add(LAYER_SLACK_BYTES);
            let body = paced(response, bytes_max).take_until(dropped.clone().cancelled_owned());
            let mut tar = SyncIoBridge::new(StreamReader::new(body.fuse().boxed()));
            let (store, busy) = (store.clone(), busy.clone());
            let (chain_ids, diff_id) = (chain_ids[..=i].to_vec(), wanted.config.diff_ids[i].clone());
            blocking(move || {
                let _held = (busy, slot);
                store.install_layer(Keep::Recipe, &chain_ids, &diff_id, &mut tar)
            })
            .await?;
        }
        Ok(())
    }
}

/// A body that fails if it is too long, or too slow. The reader's own time does not count.
fn paced(response: Response, bytes_max: u64) -> impl futures::Stream<Item = io::Result<Bytes>> + Send {
    stream::try_unfold((response, bytes_max, LAG_MAX), |(mut response, left, allowed)| async move {
        let begun = Instant::now();
        let chunk =
            timeout(allowed, response.chunk()).await.map_err(|_| io::Error::other("the node is too slow"))?;
        let Some(chunk) = chunk.map_err(io::Error::other)? else { return Ok(None) };
        let left =
            left.checked_sub(chunk.len() as u64).ok_or_else(|| io::Error::other("the layer is too large"))?;
        let earned = Duration::from_secs_f64(chunk.len() as f64 / BYTES_PER_SECOND_MIN as f64);
        Ok(Some((chunk, (response, left, (allowed.saturating_sub(begun.elapsed()) + earned).min(LAG_MAX)))))
    })
}
