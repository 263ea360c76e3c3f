//! Watches the cluster's API server addresses and CAs. Changes take effect immediately and are saved for the next
//! start.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use isopod_api::release::Release;
use isopod_api::view::core::ConfigMap;
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::node_certificate::CaBundles;
use isopod_client::{Servers, Watch};
use isopod_pki::tls::ClientTrust;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::error::Error;
use crate::joined::Joined;
use crate::node_settings::{NAME, NAMESPACE, NodeSettings};

/// URLs of the API servers behind the Service `kubernetes`.
pub fn server_urls(slice: &EndpointSlice) -> Vec<String> {
    let port = slice.ports().iter().find_map(|port| port.port()).unwrap_or(443);
    let addresses = slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses());
    let address = addresses.filter_map(|address| address.parse::<std::net::IpAddr>().ok());
    let mut urls: Vec<String> = address
        .map(|ip| format!("https://{}", std::net::SocketAddr::new(ip, u16::try_from(port).unwrap_or(443))))
        .collect();
    urls.sort();
    urls
}

/// Whether the node reaches the cluster only at an address that no server advertises, such as a forwarded port.
async fn is_forwarded(servers: &Servers, advertised: &[String]) -> bool {
    let advertised: Vec<_> = advertised.iter().filter_map(|url| url.parse().ok()).collect();
    !advertised.contains(&servers.current_url()) && !servers.reaches_any(&advertised).await
}

/// Runs until `stop`, updating `servers`, `clients` and `signer` whenever the cluster differs from `known`.
///
/// Returns the cluster's Kubernetes release once another one has been saved, with which the node must restart.
pub fn follow(
    known: Joined,
    data_dir: PathBuf,
    servers: Servers,
    clients: Arc<ClientTrust>,
    signer: watch::Sender<CaBundles>,
    stop: CancellationToken,
) -> BoxFuture<'static, Option<Release>> {
    Box::pin(keep_up(known, data_dir, servers, clients, signer, stop))
}

async fn keep_up(
    mut known: Joined,
    data_dir: PathBuf,
    servers: Servers,
    clients: Arc<ClientTrust>,
    signer: watch::Sender<CaBundles>,
    stop: CancellationToken,
) -> Option<Release> {
    let (client, release) = (servers.client(), known.settings.release());
    let mut settings = Watch::<ConfigMap>::object(client.clone(), Some(NAMESPACE), NAME);
    let mut slices = Watch::<EndpointSlice>::object(client, Some("default"), "kubernetes");
    // Once the node has reached an advertised address, an address that leaves the list belongs to a server that has left.
    let mut may_be_forwarded = true;
    loop {
        let before = known.clone();
        tokio::select! {
            () = stop.cancelled() => return None,
            map = settings.state() => match map.map(|map| map.as_ref().map(NodeSettings::read)) {
                Ok(Some(Ok(settings))) => known.settings = settings,
                Ok(Some(Err(error))) => warn!(error = error.report(), "failed to parse the node settings ConfigMap"),
                // The watch logs its own failures and retries.
                Ok(None) | Err(_) => {}
            },
            slice = slices.state() => {
                let found = slice.ok().flatten().map_or_else(Vec::new, |slice| server_urls(&slice));
                // With an empty list there would be no server to get updates from.
                if !found.is_empty() {
                    may_be_forwarded = may_be_forwarded && is_forwarded(&servers, &found).await;
                    known.servers = if may_be_forwarded {
                        vec![servers.current_url().to_string().trim_end_matches('/').to_owned()]
                    } else {
                        found
                    };
                }
            }
        }
        if known == before {
            continue;
        }
        if let Err(error) = take(&known, &before, &servers, &clients, &signer) {
            warn!(error = error.report(), "failed to apply updated API server addresses or CAs");
            known = before;
        } else if let Err(error) = known.write(&data_dir) {
            warn!(error = error.report(), "failed to save updated API server addresses or CAs");
        } else if known.settings.release() != release {
            return Some(known.settings.release());
        }
    }
}

/// Applies the changes.
fn take(
    known: &Joined,
    before: &Joined,
    servers: &Servers,
    clients: &ClientTrust,
    signer: &watch::Sender<CaBundles>,
) -> Result<(), Error> {
    let settings = &known.settings;
    if known.servers != before.servers {
        info!(servers = ?known.servers, "API server addresses changed");
        servers.set_urls(known.servers.iter().filter_map(|url| url.parse().ok()).collect());
    }
    if settings.ca_bundles() != before.settings.ca_bundles() {
        info!("cluster CA bundles changed");
        clients.replace(&settings.client_ca)?;
        servers.set_authorities(&settings.serving_ca)?;
        signer.send_replace(settings.ca_bundles());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;

    #[test]
    fn server_urls_are_built_from_the_endpoint_slice_and_sorted() {
        let slice = EndpointSlice::from_json(isopod_api::json!({"metadata": {}, "addressType": "IPv4",
            "ports": [{"name": "https", "port": 6443}],
            "endpoints": [{"addresses": ["192.0.2.2"]}, {"addresses": ["192.0.2.1"]}]}));
        let found = server_urls(&slice);
        assert_eq!(found, ["https://192.0.2.1:6443", "https://192.0.2.2:6443"]);
    }
}
