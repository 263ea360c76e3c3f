//! Lets an HA server whose store fails follow the cluster through another server, as an agent does.
//!
//! Its kubelet, kube-proxy, DNS and ingress thus stay current. Its controllers, its scheduler and its claim to the API's
//! virtual IP keep using the local API server, and so pass to other servers. Other clients are sent away,
//! since their watches would stay open without any change.

use crate::config::Config;
use crate::control_plane::ControlPlane;
use anyhow::Result;
use futures::future::BoxFuture;
use isopod_api::identity::GROUP_MASTERS;
use isopod_api::view::discovery::EndpointSlice;
use isopod_apiserver::ApiServer;
use isopod_client::{Clock, Fallback, Servers, Store, SystemClock};
use isopod_etcd::Engine;
use isopod_kv::RangeRequest;
use isopod_pki::{Identity, Pki};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the search for another server delays the node's start. A machine without power takes seconds to time out.
const START_DELAY_MAX: Duration = Duration::from_millis(700);
/// As for `/readyz`.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
/// For the check after another server has answered. It tells a failure from the election of a Raft leader.
const RECHECK_TIME_MAX: Duration = Duration::from_millis(300);
/// Checks in a row that the store must pass before it is used again.
const RECOVERY_CHECKS: u32 = 10;
/// How often clients are sent away. They may return until the `kubernetes` Service has lost this server.
const SEND_AWAY_INTERVAL: Duration = Duration::from_secs(5);
/// The certificate is only in memory, and is issued for each failure.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(365 * 24 * 3600);

struct Follower {
    api: Arc<ApiServer>,
    engine: Arc<Engine>,
    pki: Arc<Pki>,
    slices: Store<EndpointSlice>,
    own_url: String,
    fallback: Fallback,
}

/// Returns a task that runs until `stop`. If the store `is_failing` already, another server is in use on return, if there
/// is one, so that the node does not begin with stale data.
pub(crate) async fn follow_others(
    config: &Config,
    engine: Arc<Engine>,
    is_failing: bool,
    plane: &ControlPlane,
    stop: &CancellationToken,
) -> BoxFuture<'static, ()> {
    let address = config.flags.advertise_address.unwrap_or(config.node_ip());
    let (slices, stop) = (plane.informers.get(), stop.clone());
    let follower = Follower {
        api: plane.api.clone(),
        engine,
        pki: plane.pki.clone(),
        slices: slices.store(),
        own_url: format!("https://{}", SocketAddr::new(address, config.flags.https_port)),
        fallback: plane.clients.fallback.clone().unwrap_or_default(),
    };
    let mut others = None;
    if is_failing && timeout(CHECK_TIME_MAX, slices.wait_synced()).await.is_ok() {
        others = timeout(START_DELAY_MAX, Box::pin(follower.leave())).await.ok().flatten();
    }
    Box::pin(async move {
        stop.run_until_cancelled(async {
            loop {
                if let Some(servers) = others.take() {
                    Box::pin(follower.follow(&servers, &stop)).await;
                }
                sleep(CHECK_INTERVAL).await;
                if !follower.is_store_well(CHECK_TIME_MAX).await {
                    others = Box::pin(follower.leave()).await;
                }
            }
        })
        .await;
    })
}

impl Follower {
    /// A linearizable read needs a leader, a quorum, and a member that applies the log.
    async fn is_store_well(&self, time_max: Duration) -> bool {
        matches!(timeout(time_max, self.engine.range(&RangeRequest::key("health"))).await, Ok(Ok(_)))
    }

    /// Sets the servers as this one last knew them.
    fn update(&self, servers: &Servers) {
        let urls =
            self.slices.find("default", "kubernetes").map(|slice| isopod_membership::server_urls(&slice));
        let others = urls.iter().flatten().filter(|url| **url != self.own_url);
        servers.set_urls(others.filter_map(|url| url.parse().ok()).collect());
    }

    fn connect(&self) -> Result<Servers> {
        let identity = Identity::client("isopod:server", Some(GROUP_MASTERS));
        let leaf = self.pki.client_ca.issue(&identity, CERTIFICATE_LIFE, SystemClock.now())?;
        let mut config = kube::Config::new(self.own_url.parse()?);
        isopod_client::Component::Command.identify(&mut config);
        let servers = Servers::new(config)?;
        servers.set_authorities(self.pki.serving_ca.certificate_pem())?;
        servers.set_certificate(&leaf.certificate_pem, &leaf.key_pem)?;
        self.update(&servers);
        Ok(servers)
    }

    /// Switches to another server, if one is healthy.
    async fn leave(&self) -> Option<Servers> {
        let log = |error: &anyhow::Error| {
            warn!(error = format!("{error:#}"), "failed to connect to the other servers")
        };
        let servers = self.connect().inspect_err(log).ok()?;
        if !servers.fail_over().await || self.is_store_well(RECHECK_TIME_MAX).await {
            return None;
        }
        warn!(server = %servers.current_url(), "this server's store fails, so its node uses another server");
        self.fallback.set(Some(servers.clone()));
        Some(servers)
    }

    /// Uses the other servers until the store has recovered.
    async fn follow(&self, servers: &Servers, stop: &CancellationToken) {
        let recovered = async {
            let mut passed = 0;
            while passed < RECOVERY_CHECKS {
                sleep(CHECK_INTERVAL).await;
                self.update(servers);
                passed = if self.is_store_well(CHECK_TIME_MAX).await { passed + 1 } else { 0 };
            }
            info!("this server's store works again, so its node uses it");
            self.fallback.set(None);
        };
        let send_away = async {
            loop {
                if !self.is_store_well(CHECK_TIME_MAX).await {
                    self.api.send_clients_away();
                }
                sleep(SEND_AWAY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = recovered => {}
            () = send_away => {}
            () = servers.watch(stop.clone()) => {}
        }
    }
}
