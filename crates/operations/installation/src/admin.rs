//! Admin access to the server of a data directory, and the health queries that several commands share.

use crate::process::Process;
use anyhow::{Context, Result, bail};
use isopod_api::view::core::Node;
use isopod_client::{Api, Client};
use kube::api::ListParams;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// File in the data directory that holds the admin kubeconfig's path, if it is not the default.
pub(crate) const KUBECONFIG_AT: &str = "kubeconfig.path";

/// Remembers where the administrator's kubeconfig of this data directory was written to.
pub fn remember_kubeconfig(data_dir: &Path, path: &Path) -> Result<()> {
    let text = path.to_string_lossy();
    isopod_pki::write_private(&data_dir.join(KUBECONFIG_AT), text.as_bytes())
        .context("failed to record the kubeconfig's path")
}

/// Where the administrator's kubeconfig is.
pub fn kubeconfig(data_dir: &Path) -> PathBuf {
    match std::fs::read_to_string(data_dir.join(KUBECONFIG_AT)) {
        Ok(path) => PathBuf::from(path),
        Err(_) => data_dir.join("admin.kubeconfig"),
    }
}

/// Waits until the server has written the admin kubeconfig with an RSA key, which it does just after its first start. Call this
/// before copying the credentials, so that the copy suits all Java clients. The earlier key works too, so it gives up
/// after a while.
pub async fn wait_for_rsa_key(data_dir: &Path) {
    const PAUSE: Duration = Duration::from_millis(10);
    const TRIES: u32 = 300;
    let path = kubeconfig(data_dir);
    for _ in 0..TRIES {
        if !std::fs::read_to_string(&path).is_ok_and(|text| isopod_pki::embeds_ec_key(&text)) {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A client with the administrator's rights on the cluster of a data directory.
pub async fn admin_client(data_dir: &Path) -> Result<Client> {
    Process::running_server(data_dir)?;
    let path = kubeconfig(data_dir);
    if !path.exists() {
        bail!("the server on {} has not written {} yet", data_dir.display(), path.display());
    }
    isopod_client::from_kubeconfig(&path).await.with_context(|| format!("failed to load {}", path.display()))
}

/// The Nodes that are not simulated.
pub async fn real_nodes(client: &Client) -> Result<Vec<Node>> {
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await;
    let mut nodes = nodes.context("failed to list the Nodes")?.items;
    nodes.retain(|node| !isopod_rules::node::is_fake(node));
    Ok(nodes)
}

/// The text of a path such as `/readyz?verbose`, whatever its status code.
pub async fn text_of(client: &Client, path: &str) -> Result<String> {
    let request = http::Request::get(path).body(Vec::new())?;
    match client.request_text(request).await {
        Ok(text) => Ok(text),
        Err(kube::Error::Api(status)) => Ok(status.message.clone()),
        Err(error) => Err(error.into()),
    }
}
