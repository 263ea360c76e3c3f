//! Selects and [checks](check) the node IPs, and follows their changes, as with DHCP, by a [`restart`].
//!
//! The address is in certificates, listeners, the etcd member list, the `kubernetes` endpoints and the Node. A start
//! derives all of these from it anyway and stops no container, so no component has a second path for a change.

pub mod announce;
pub mod check;
pub mod external;
mod select;

use anyhow::{Context, Result};
use futures::future::LocalBoxFuture;
use ipnet::IpNet;
use isopod_cli::output::list;
use isopod_installation::daemon::restart;
use isopod_membership::NodeSettings;
use isopod_network::host;
use select::{Change, HostNetwork, Selection};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

/// Changes within this time are handled together: a DHCP client removes an address, adds one, and then adds routes.
const SETTLE: Duration = Duration::from_millis(300);
/// How long a lost address may take to return, as after `netplan apply` or a link flap, before the node does without it.
const GRACE: Duration = Duration::from_secs(5);
/// The longest wait after a failure to list the addresses.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long the components have to stop. Without their address, those that need other machines would only time out.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);

/// What a server's configuration says about its addresses.
#[derive(Debug, Clone)]
pub struct Server {
    /// Shows whether the server has started before.
    pub data_dir: PathBuf,
    /// At most one per IP family.
    pub node_ips: Vec<IpAddr>,
    /// Whether `--node-ip` has set them.
    pub has_explicit_node_ips: bool,
    /// The address that the API server listens on.
    pub bind_address: IpAddr,
    /// At most one per IP family.
    pub cluster_cidrs: Vec<IpNet>,
    /// At least one. The first decides the primary IP family.
    pub service_cidrs: Vec<IpNet>,
    /// Whether the server also runs a node.
    pub has_node: bool,
    /// Whether that node uses neither CNI plugins nor an external runtime.
    pub has_built_in_network: bool,
    /// Whether the server is, or is about to become, part of an HA cluster.
    pub is_clustered: bool,
}

/// Compares the machine's addresses with the node IPs in use.
struct Follower {
    /// The node IPs that the process started with, without loopback or offline addresses.
    ips: Vec<IpAddr>,
    cluster_cidrs: Vec<IpNet>,
    /// The IP family without which the node waits instead of restarting, as whether it is IPv6.
    needs_ipv6: Option<bool>,
}

/// The node's address for each IP family of the cluster CIDRs (IPv4 if there are none), or loopback if it has no
/// address.
pub fn node_addresses(ranges: &[IpNet]) -> Vec<IpAddr> {
    let found = HostNetwork::read().select(ranges, &Selection::inherited()).ips;
    match &found[..] {
        [] if ranges.first().is_some_and(|range| range.addr().is_ipv6()) => vec![Ipv6Addr::LOCALHOST.into()],
        [] => vec![Ipv4Addr::LOCALHOST.into()],
        _ => found,
    }
}

/// The wildcard address that covers all of the node's addresses; an IPv6 socket also accepts IPv4.
pub fn everywhere(node: &[IpAddr]) -> IpAddr {
    if node.iter().any(IpAddr::is_ipv6) { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// Prepares the node IPs of a server, and follows them until `shutdown`. If the machine has no address of the primary IP
/// family, returns the node IPs to start with instead.
pub fn follow_server<'a>(
    server: &'a Server,
    shutdown: &'a CancellationToken,
) -> LocalBoxFuture<'a, Result<Option<Vec<IpAddr>>>> {
    Box::pin(async move {
        let ipv6 = server.service_cidrs[0].addr().is_ipv6();
        let is_bound = !server.bind_address.is_unspecified() && !server.bind_address.is_loopback();
        let mut offline: Option<Vec<IpAddr>> = None;
        if is_bound || server.has_explicit_node_ips {
            spawn(shutdown, |changes| report_loss(server.node_ips.clone(), changes));
        } else {
            let ips = without_loopback(&server.node_ips);
            let works_offline = server.has_node && !server.is_clustered;
            let needs_ipv6 = (!works_offline).then_some(ipv6);
            let follower =
                Follower { ips: ips.clone(), cluster_cidrs: server.cluster_cidrs.clone(), needs_ipv6 };
            spawn(shutdown, |changes| follower.run(changes));
            if works_offline && !ips.iter().any(|ip| ip.is_ipv6() == ipv6) {
                let ip = host::OFFLINE[usize::from(ipv6)];
                let family = if ipv6 { "IPv6" } else { "IPv4" };
                warn!("this machine has no {family} address: the node IP is {ip} until it gets one");
                offline = Some(std::iter::once(ip).chain(ips).collect());
            } else if ips.is_empty() && isopod_membership::settings_path(&server.data_dir).exists() {
                warn!("this machine has no network address: waiting for one to reach the other servers");
                std::future::pending::<()>().await;
            }
        }
        if server.has_node {
            host::set_offline_address(offline.as_ref().map(|ips| ips[0]))
                .await
                .context("failed to set up the node IP")?;
        }
        Ok(offline)
    })
}

/// Tells the agents where this server is, if its certificate was issued again, as it is for a new address.
pub fn announce_server(
    name: &str,
    node_ip: IpAddr,
    pki: &isopod_pki::Pki,
    admin_client: impl FnOnce() -> isopod_client::Client,
    shutdown: &CancellationToken,
) {
    let is_issued = |stem: &str| pki.changed.iter().any(|changed| changed == stem);
    // A cluster whose service account key is new has no nodes.
    if is_issued("apiserver") && !is_issued("sa") && !host::OFFLINE.contains(&node_ip) {
        let calls = announce::call_kubelets(admin_client(), name.to_owned());
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(calls));
    }
}

/// Returns the node IPs of an agent, whose `--node-ip` is `configured_ips`, and follows them until `shutdown`.
pub fn follow_agent<'a>(
    configured_ips: &'a [IpAddr],
    settings: &'a NodeSettings,
    data_dir: &'a Path,
    has_built_in_network: bool,
    shutdown: &'a CancellationToken,
) -> LocalBoxFuture<'a, Result<Vec<IpAddr>>> {
    Box::pin(async move {
        check::agent(settings, data_dir, has_built_in_network).await?;
        if !configured_ips.is_empty() {
            spawn(shutdown, |changes| report_loss(configured_ips.to_vec(), changes));
            return Ok(configured_ips.to_vec());
        }
        let addresses = node_addresses(&settings.cluster_cidr);
        let follower = Follower {
            ips: without_loopback(&addresses),
            cluster_cidrs: settings.cluster_cidr.clone(),
            needs_ipv6: addresses.first().map(IpAddr::is_ipv6),
        };
        spawn(shutdown, |changes| follower.run(changes));
        Ok(addresses)
    })
}

fn without_loopback(ips: &[IpAddr]) -> Vec<IpAddr> {
    ips.iter().copied().filter(|ip| !ip.is_loopback()).collect()
}

/// Runs a task on the changes of the machine's addresses until `shutdown`.
fn spawn<F>(shutdown: &CancellationToken, task: impl FnOnce(watch::Receiver<()>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    match host::changes() {
        Ok(changes) => drop(tokio::spawn(shutdown.clone().run_until_cancelled_owned(task(changes)))),
        Err(error) => warn!(error = error.report(), "failed to watch for changes of the node IP"),
    }
}

/// Waits for the next changes to settle. Returns false if there will be none.
async fn settled(changes: &mut watch::Receiver<()>) -> bool {
    let is_open = changes.changed().await.is_ok();
    tokio::time::sleep(SETTLE).await;
    changes.mark_unchanged();
    is_open
}

/// Logs the loss of a node IP that flags have fixed.
async fn report_loss(ips: Vec<IpAddr>, mut changes: watch::Receiver<()>) {
    let mut was_lost = check::node_ips(&ips).is_err();
    while settled(&mut changes).await {
        let is_lost = check::node_ips(&ips).is_err();
        if is_lost && !was_lost {
            error!(
                node_ips = list(&ips),
                "this machine has lost its node IP, which is set by --node-ip or --bind-address: restore \
                 the address, or restart with another address"
            );
        }
        was_lost = is_lost;
    }
}

impl Follower {
    async fn run(self, mut changes: watch::Receiver<()>) {
        let mut last = Selection::inherited();
        last.ips.clone_from(&self.ips);
        let mut grace_end = None;
        let mut backoff = isopod_backoff::Backoff::up_to(RETRY_MAX);
        loop {
            let checked = Instant::now();
            let next = match HostNetwork::try_read() {
                Ok(network) => network.select(&self.cluster_cidrs, &last),
                // A process without free descriptors has not lost its address.
                Err(error) => {
                    warn!(error = error.report(), "failed to check the node IP, retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                    continue;
                }
            };
            backoff.reset();
            let is_due = match last.change_to(&next, self.needs_ipv6) {
                Change::Kept => {
                    next.pass_on();
                    last.clone_from(&next);
                    grace_end = None;
                    false
                }
                Change::Replaced => true,
                change @ (Change::Fallback | Change::Lost) => {
                    let end = *grace_end.get_or_insert_with(|| {
                        warn!(node_ips = list(&self.ips), "this machine has lost a node IP, waiting for one");
                        checked + GRACE
                    });
                    change == Change::Fallback && end <= checked
                }
            };
            if is_due {
                next.pass_on();
                info!(from = list(&self.ips), to = list(&next.ips), "the node IP changed, restarting");
                return restart::request(restart::same_command(), STOP_TIME_MAX);
            }
            let is_open = match grace_end.filter(|end| *end > checked) {
                Some(end) => tokio::time::timeout_at(end, settled(&mut changes)).await.unwrap_or(true),
                None => settled(&mut changes).await,
            };
            if !is_open {
                return;
            }
        }
    }
}
