//! Lets agents find a server whose address has changed.
//!
//! Agents learn the servers' addresses from the servers, so they would never learn that the only one has moved. The
//! server therefore calls each kubelet, and an agent adds the source address of a call with the API server's client
//! certificate to its servers. Another node could have relayed the call, and its kubelet's certificate is from the same
//! CA, so the address must first present a certificate that also has a name reserved for API servers.

use http::Uri;
use isopod_api::kind::ApiObject;
use isopod_api::names::url_segment;
use isopod_api::view::core::Node;
use isopod_client::Servers;
use isopod_client::{Api, Client};
use isopod_connections::dial;
use isopod_membership::Joined;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{debug, info};

/// Kubelets that are called at once, to bound the number of connections.
const CALLS_MAX: usize = 64;
/// The timeout of a call. An agent that is still cut off does not respond, since it cannot authorize the request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay between rounds of calls.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The length of an agent's server list beyond which callers are no longer added.
const SERVERS_MAX: usize = 32;
/// Queued addresses of callers. More are dropped, and servers call again.
const CALLERS_MAX: usize = 8;
/// The pause after a caller that is no API server at its source address, as with a second interface or NAT.
const REJECTED_PAUSE: Duration = Duration::from_secs(1);
/// A name that no kubelet's serving certificate is approved for.
const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// Calls the kubelet of every other node until it has responded or its Node is gone.
pub(super) async fn call_kubelets(client: Client, own: String) {
    let api = Api::<Node>::all(client.clone());
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY_MAX);
    let mut waiting: Vec<String> = loop {
        match api.list(&Default::default()).await {
            Ok(nodes) => {
                break nodes
                    .items
                    .iter()
                    .map(|node| node.name().to_owned())
                    .filter(|name| *name != own)
                    .collect();
            }
            Err(error) => debug!(%error, "failed to list nodes, retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    };
    backoff.reset();
    loop {
        for nodes in std::mem::take(&mut waiting).chunks(CALLS_MAX) {
            let mut calls = JoinSet::new();
            for node in nodes {
                calls.spawn(call(client.clone(), node.clone()));
            }
            waiting.extend(calls.join_all().await.into_iter().flatten());
        }
        if waiting.is_empty() {
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns the node if it has to be called again.
async fn call(client: Client, node: String) -> Option<String> {
    let request = http::Request::get(format!("/api/v1/nodes/{}/proxy/healthz", url_segment(&node)))
        .body(Vec::new())
        .ok()?;
    match tokio::time::timeout(CALL_TIMEOUT, client.request_text(request)).await {
        Ok(Ok(_)) => None,
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => None,
        _ => Some(node),
    }
}

/// Returns the channel on which the kubelet reports calling API servers, which are added to `servers`. The URL of
/// `--server` is added at once.
pub fn add_callers(servers: &Servers, flag: Option<&str>, data_dir: &Path) -> mpsc::Sender<IpAddr> {
    if let Some(url) = flag.and_then(|url| url.parse().ok()) {
        add(servers, url);
    }
    let (sender, mut callers) = mpsc::channel::<IpAddr>(CALLERS_MAX);
    let (servers, data_dir) = (servers.clone(), data_dir.to_owned());
    tokio::spawn(async move {
        while let Some(ip) = callers.recv().await {
            let known = servers.urls();
            let Some(url) = url_of(ip, &known).filter(|url| !known.contains(url)) else { continue };
            let at = SocketAddr::new(ip, url.port_u16().unwrap_or(443));
            if !matches!(tokio::time::timeout(CALL_TIMEOUT, verify(at, &data_dir)).await, Ok(Some(()))) {
                debug!(%at, "no API server answers at the address of a caller");
                tokio::time::sleep(REJECTED_PAUSE).await;
            } else if add(&servers, url) {
                info!(%ip, "an API server called from a new address");
            }
        }
    });
    sender
}

/// Succeeds if one certificate, presented `at` this address, is valid for both the address and [`API_SERVER_NAME`].
async fn verify(at: SocketAddr, data_dir: &Path) -> Option<()> {
    let joined = isopod_files::blocking::run(|| Joined::read(data_dir)).ok()??;
    let config = isopod_pki::tls::client_config(&joined.settings.serving_ca, None, &[]).ok()?;
    let stream = dial::tls(&config, at.ip().into(), dial::tcp(at).await.ok()?).await.ok()?;
    let certificate = ParsedCertificate::try_from(dial::server_certificate(&stream)?).ok()?;
    rustls::client::verify_server_name(&certificate, &ServerName::try_from(API_SERVER_NAME).ok()?).ok()
}

/// The URL of a calling server, with the port of the `known` ones. Calls through a reverse tunnel come from loopback.
fn url_of(caller: IpAddr, known: &[Uri]) -> Option<Uri> {
    let port = known.first()?.port_u16().unwrap_or(443);
    format!("https://{}", SocketAddr::new(caller, port)).parse().ok().filter(|_| !caller.is_loopback())
}

/// Returns whether the URL was added.
fn add(servers: &Servers, url: Uri) -> bool {
    let mut urls = servers.urls();
    let is_added = !urls.contains(&url) && urls.len() < SERVERS_MAX;
    if is_added {
        urls.push(url);
        servers.set_urls(urls);
    }
    is_added
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_calling_servers_url_uses_the_port_of_the_known_servers() {
        let known = [Uri::from_static("https://192.0.2.1:7443")];
        let url = |ip: &str| url_of(ip.parse().expect("an address"), &known);
        assert_eq!(url("192.0.2.1").as_ref(), known.first());
        assert_eq!(url("2001:db8::1"), Some(Uri::from_static("https://[2001:db8::1]:7443")));
        assert_eq!(url("127.0.0.1"), None);
    }
}
