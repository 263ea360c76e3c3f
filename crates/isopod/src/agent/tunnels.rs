//! Reverse tunnels to all API servers, for servers that cannot connect to this node directly.

use isopod_client::{Client, Servers};
use isopod_kubelet::certificates;
use isopod_kubelet::tunnel::{self, Reached};
use isopod_membership::Joined;
use isopod_network::wireguard::UnreachableNode;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often to check for new API servers.
const LOOK: Duration = Duration::from_secs(10);

/// The local address of a server that is bound to `bind`.
pub(super) fn near(bind: IpAddr, port: u16) -> SocketAddr {
    let ip = match bind {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, port)
}

/// A client of one API server with this node's identity, from the stored cluster settings. Unavailable until the
/// kubelet has a client certificate.
fn client(url: &str, data_dir: &Path, kubelet_dir: &Path) -> Option<Client> {
    if !kubelet_dir.join(certificates::SERVING_FILE).exists() {
        return None;
    }
    let certificate = std::fs::read_to_string(kubelet_dir.join(certificates::CLIENT_FILE)).ok()?;
    let mut config = Joined::read(data_dir).ok()??.config().ok()?;
    config.cluster_url = url.parse().ok()?;
    let server = Servers::new(config).ok()?;
    server.set_certificate(&certificate, &certificate).ok()?;
    Some(server.client())
}

/// Whether each API server can reach this node, by server URL.
type ReachabilityByServer = Arc<Mutex<HashMap<String, Reached>>>;

/// Whether any API server cannot connect to this node, and the NAT address that it sees instead.
fn hidden(answers: &HashMap<String, Reached>, is_own: impl Fn(IpAddr) -> bool) -> Option<UnreachableNode> {
    let seen: Vec<Option<IpAddr>> = answers
        .values()
        .filter_map(|reached| match reached {
            Reached::Directly => None,
            Reached::ByTunnel { seen_from } => Some(*seen_from),
        })
        .collect();
    let router = seen.iter().flatten().copied().filter(|ip| !is_own(*ip)).min();
    (!seen.is_empty()).then_some(UnreachableNode { router })
}

/// Whether the address is on an interface of this machine.
fn is_own(ip: IpAddr) -> bool {
    isopod_connections::addresses::local_ips().contains(&ip)
}

/// Maintains a tunnel to each API server that needs one, until `stop`. Publishes on `hidden_sender` whether there
/// are any.
pub(super) async fn run(
    data_dir: PathBuf,
    kubelet_dir: PathBuf,
    kubelet: SocketAddr,
    hidden_sender: watch::Sender<Option<UnreachableNode>>,
    stop: CancellationToken,
) {
    let mut kept: HashMap<String, CancellationToken> = HashMap::new();
    let (answers, hidden_sender) = (ReachabilityByServer::default(), Arc::new(hidden_sender));
    loop {
        // A file that is unreadable now was read at startup, and will be rewritten.
        let known = Joined::read(&data_dir).ok().flatten().map(|joined| joined.servers);
        if let Some(urls) = known {
            answers.lock().unwrap_or_else(PoisonError::into_inner).retain(|url, _| urls.contains(url));
            kept.retain(|url, stop| {
                let stays = urls.contains(url);
                if !stays {
                    stop.cancel();
                }
                stays
            });
            for url in urls {
                kept.entry(url.clone()).or_insert_with(|| {
                    let stop = stop.child_token();
                    let (data_dir, kubelet_dir) = (data_dir.clone(), kubelet_dir.clone());
                    let (answers, hidden_sender, server) =
                        (answers.clone(), hidden_sender.clone(), url.clone());
                    let tell = move |reached| {
                        let mut answers = answers.lock().unwrap_or_else(PoisonError::into_inner);
                        answers.insert(server.clone(), reached);
                        let hidden = hidden(&answers, is_own);
                        hidden_sender
                            .send_if_modified(|old| std::mem::replace(old, hidden.clone()) != hidden);
                    };
                    let client =
                        move || isopod_files::blocking::run(|| client(&url, &data_dir, &kubelet_dir));
                    tokio::spawn(tunnel::keep(client, kubelet, tell, stop.clone()));
                    stop
                });
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_behind_nat_if_any_server_needs_a_tunnel() {
        let (router, own) = (IpAddr::from([203, 0, 113, 7]), IpAddr::from([192, 168, 1, 2]));
        let by_tunnel = |seen_from| Reached::ByTunnel { seen_from };
        for (answers, want) in [
            (&[][..], None),
            (&[Reached::Directly], None),
            (&[Reached::Directly, by_tunnel(Some(router))], Some(Some(router))),
            (&[by_tunnel(Some(own))], Some(None)),
            (&[by_tunnel(None)], Some(None)),
        ] {
            let answers = answers.iter().enumerate().map(|(n, answer)| (n.to_string(), *answer)).collect();
            assert_eq!(hidden(&answers, |ip| ip == own).map(|hidden| hidden.router), want, "{answers:?}");
        }
    }
}
