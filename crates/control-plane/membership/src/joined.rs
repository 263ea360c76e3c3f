//! Joins a machine to the cluster as a node, and persists what it learns about the cluster.
//!
//! The token pins the CA by its hash, and lets its holder read the node settings and request a node client certificate.
//! The rest is standard TLS bootstrapping: a CSR, auto-approved for the token's group and signed by the controllers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{BoxFuture, TryFutureExt as _};
use isopod_api::view::core::ConfigMap;
use isopod_client::Servers;
use isopod_client::node_certificate::{self, Purpose};
use isopod_pki::{Identity, Leaf};
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};
use crate::failover;
use crate::join_request::{self, Join};
use crate::node_settings::{NAME, NAMESPACE, NodeSettings};
use crate::shared_secret::Joiner;
use crate::token::Token;

/// File in the data directory that records the cluster this node has joined.
const FILE: &str = "agent.json";

/// The node's last known view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Joined {
    /// Name of this node.
    pub node: String,
    /// URLs of the API servers.
    pub servers: Vec<String>,
    /// The cluster-wide node settings.
    pub settings: NodeSettings,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

impl Joined {
    /// Reads the state saved by an earlier run.
    ///
    /// # Errors
    /// The file is unreadable or corrupt.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, Error> {
        let path = path(data_dir);
        match std::fs::read(&path) {
            Ok(text) => {
                let corrupt =
                    format!("{} is corrupt: run `isopod rejoin --server URL --token TOKEN`", path.display());
                let joined: Self =
                    isopod_files::checksummed::json::from_slice(&text).context(corrupt.clone())?;
                let bundles = [&joined.settings.serving_ca, &joined.settings.client_ca];
                let is_damaged = |pem: &&String| {
                    pem.contains("CERTIFICATE")
                        && isopod_pki::x509::Roots::from_pem(pem.as_bytes()).is_empty()
                };
                if bundles.iter().any(is_damaged) {
                    return Err(crate::error::refused(corrupt));
                }
                Ok(Some(joined))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(format!("failed to read {}", path.display())),
        }
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), Error> {
        let (path, text) = (
            path(data_dir),
            isopod_files::checksummed::json::to_vec_pretty(self)
                .context("failed to encode the join state")?,
        );
        isopod_pki::write_private(&path, &text).context(format!("failed to write {}", path.display()))
    }

    /// A client configuration for an arbitrary API server, so that nodes spread across them.
    ///
    /// # Errors
    /// The saved state is invalid.
    pub fn config(&self) -> Result<kube::Config, Error> {
        let url = self.servers.choose(&mut rand::rng()).context("no API server is known")?;
        let mut config = kube::Config::new(url.parse().context(format!("{url:?} is not a URL"))?);
        // Set up front, because the machine may have no system CA certificates.
        let ca_certs = isopod_pki::tls::certificates(&self.settings.serving_ca)?;
        config.root_cert = Some(ca_certs.iter().map(|der| der.to_vec()).collect());
        isopod_client::Component::Kubelet.identify(&mut config);
        Ok(config)
    }
}

/// Joins a cluster: fetches its settings and obtains the node's client certificate, which is stored in `kubelet_dir`.
///
/// # Errors
/// The server rejects the node, or its CSR is not signed.
pub fn join<'a>(
    join: &'a Join,
    node: &'a str,
    data_dir: &'a Path,
    kubelet_dir: &'a Path,
) -> BoxFuture<'a, Result<Joined, Error>> {
    Box::pin(become_node(join, node, data_dir, kubelet_dir))
}

async fn become_node(join: &Join, node: &str, data_dir: &Path, kubelet_dir: &Path) -> Result<Joined, Error> {
    let token = join.token(Joiner::Node).await?;
    let settings = NodeSettings::read(&settings_object(&join.server, &token).await?)?;
    let joined = Joined { node: node.to_owned(), servers: vec![join.server.clone()], settings };
    certify(&joined, &token, stored_certificate(kubelet_dir).as_ref(), data_dir, kubelet_dir).await?;
    join.token.accept(data_dir);
    Ok(joined)
}

/// The node's client certificate and key, if it has them.
pub(crate) fn stored_certificate(kubelet_dir: &Path) -> Option<Leaf> {
    let pem = std::fs::read_to_string(kubelet_dir.join(node_certificate::CLIENT_FILE)).ok()?;
    isopod_pki::not_after(pem.as_bytes())?;
    Some(Leaf { certificate_pem: pem.clone(), key_pem: pem })
}

/// The path of the node settings in the API.
pub(crate) fn settings_api_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{NAME}")
}

/// Fetches the ConfigMap with the node settings.
pub(crate) async fn settings_object(server: &str, token: &Token) -> Result<ConfigMap, Error> {
    let response = join_request::get(server, token, &settings_api_path()).await?;
    join_request::of_kind(response).context("the response is not a ConfigMap")
}

/// Obtains the node's client certificate with a token, and stores it and `joined`.
pub(crate) async fn certify(
    joined: &Joined,
    token: &Token,
    previous: Option<&Leaf>,
    data_dir: &Path,
    kubelet_dir: &Path,
) -> Result<(), Error> {
    let mut config = joined.config()?;
    config.auth_info.token = Some(token.bearer().into());
    let client = Servers::new(config)?.client();
    let identity = Identity::client(&format!("system:node:{}", joined.node), Some("system:nodes"));
    let request = || node_certificate::request_replacement(&client, Purpose::Client, &identity, previous);
    // An approval can take a minute, and this client notices a silent server itself.
    let leaf = failover::repeat(Duration::MAX, || request().err_into()).await?;
    node_certificate::keep(&kubelet_dir.join(node_certificate::CLIENT_FILE), &leaf)?;
    // Written last, since it marks the join as complete.
    joined.write(data_dir)
}
