//! The processes of the control plane, configured as `isopod server` configures them.
//!
//! They differ from it in that each can crash alone, so the scheduler has informers of its own. What needs keys or a real
//! node is off: service account tokens, certificate signing and local volumes.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use isopod_api::identity::UserInfo;
use isopod_api::release::Gate;
use isopod_apiserver::ApiServer;
use isopod_client::{Informers, LeaderElectionConfig};
use isopod_controller_manager as manager;
use isopod_scheduler as scheduler;
use tokio_util::sync::CancellationToken;

use super::conditions::Latency;
use super::network::{Network, Process};
use super::store::Connection;
use crate::world::Component;

/// The range of cluster IPs. It is small, so that addresses are contested and reused.
pub const SERVICE_CIDR: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 27));
/// The range of node ports, which is small for the same reason.
pub const NODE_PORTS: RangeInclusive<u16> = 30_000..=30_011;
/// The range from which nodes get their pod CIDRs.
pub const CLUSTER_CIDR: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 16));

/// The cluster's CA, whose key nobody has. A kubelet's configuration and a ClusterTrustBundle need a valid certificate.
pub const CA: &str = include_str!("ca.crt");

/// The store is near its API servers, however slow the network is. One request may need dozens of round trips.
const STORE_LATENCY_MAX: Duration = Duration::from_millis(5);

/// The delay before a component that lost its lease rejoins the election, or one that failed to start is started again.
const AGAIN: Duration = Duration::from_secs(1);

/// How often a candidate renews or reads the lease. It is twice the default, which halves the cost of an election, and
/// leaves a leader a second attempt before its deadline.
const ELECTION_PERIOD: Duration = Duration::from_secs(4);

/// Starts a life of a process of the control plane, with empty caches.
pub(super) fn start(network: &Network, component: Component) -> Process {
    let process = network.process(component);
    let (network, own, life) = (network.clone(), process.clone(), process.life.clone());
    let is_elected = network.server_count > 1;
    tokio::spawn(life.run_until_cancelled_owned(async move {
        match component {
            Component::ApiServer(number) => run_api_server(&network, number, &own.life).await,
            Component::ControllerManager(number) => run_manager(own, is_elected.then(|| host(number))).await,
            Component::Scheduler(number) => run_scheduler(own, is_elected.then(|| host(number))).await,
            other => unreachable!("{other} is not part of the control plane"),
        }
    }));
    process
}

fn host(number: u8) -> String {
    format!("server-{number}")
}

fn slowed(election: LeaderElectionConfig) -> LeaderElectionConfig {
    LeaderElectionConfig { retry_period: ELECTION_PERIOD, ..election }
}

fn api_config(number: u8) -> isopod_apiserver::Config {
    let address = Ipv4Addr::new(10, 1, number, 1).into();
    let mut config = isopod_apiserver::Config::new(address, 6443, SERVICE_CIDR);
    config.node_ports = NODE_PORTS;
    config.hostname = Some(host(number));
    config.admission.disabled.push("ServiceAccount".to_owned());
    // It takes a thread.
    config.prebuilds_openapi = false;
    config
}

/// Starts an API server again while faults keep it from starting, as a service manager does.
async fn run_api_server(network: &Network, number: u8, process: &CancellationToken) {
    loop {
        let faults = network.conditions.subscribe();
        let Err(error) = serve(network, number, process.child_token()).await;
        let was_disturbed = faults.has_changed().unwrap_or(true) || !faults.borrow().is_empty();
        assert!(was_disturbed, "apiserver-{number} failed to start: {error}");
        tokio::time::sleep(AGAIN).await;
    }
}

/// Stops the background tasks of an API server when it is dropped.
struct Running(Arc<ApiServer>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

async fn serve(
    network: &Network,
    number: u8,
    life: CancellationToken,
) -> Result<std::convert::Infallible, isopod_apiserver::Error> {
    let _connected = life.clone().drop_guard();
    let connection = Connection {
        store: network.store.clone(),
        conditions: network.conditions.clone(),
        server: Component::ApiServer(number),
        latency: Latency(network.latency.0.min(STORE_LATENCY_MAX)),
        life: life.clone(),
    };
    let running = Running(ApiServer::new(api_config(number), Arc::new(connection)).await?);
    running.0.start().await?;
    network.listen(number, running.0.clone(), life);
    std::future::pending().await
}

async fn run_manager(process: Process, candidate: Option<String>) {
    let config = manager::Config {
        leader_elect: candidate.as_deref().map(manager::leader_election).map(slowed),
        allocate_node_cidrs: true,
        cluster_cidrs: vec![CLUSTER_CIDR],
        service_cidrs: vec![SERVICE_CIDR],
        root_ca: Some(CA.to_owned().into()),
        ..manager::Config::default()
    };
    let life = process.life.clone();
    let clients: manager::Clients = Arc::new(move |name| {
        process.client(match name {
            "kube-controller-manager" => UserInfo::authenticated("system:kube-controller-manager", &[]),
            controller => UserInfo::service_account("kube-system", controller, ""),
        })
    });
    let informers = Informers::new(clients("kube-controller-manager"), life.clone());
    let run = || manager::run(config.clone(), clients.clone(), informers.clone(), life.clone());
    lead_again("kube-controller-manager", &life, run, |error| matches!(error, manager::Error::LostLease))
        .await;
}

async fn run_scheduler(process: Process, candidate: Option<String>) {
    let config = scheduler::Config {
        leader_elect: candidate.as_deref().map(scheduler::leader_election).map(slowed),
        gang_scheduling: Gate::GangScheduling.is_on(),
        ..scheduler::Config::default()
    };
    let (client, life) =
        (process.client(UserInfo::authenticated("system:kube-scheduler", &[])), &process.life);
    let informers = Informers::new(client.clone(), life.clone());
    let run = || scheduler::run(config.clone(), client.clone(), informers.clone(), life.clone());
    lead_again("kube-scheduler", life, run, |error| matches!(error, scheduler::Error::LostLease)).await;
}

/// Runs a component, which keeps its informers and rejoins the election whenever it loses its lease.
async fn lead_again<E: std::error::Error, F: Future<Output = Result<(), E>>>(
    name: &str,
    life: &CancellationToken,
    run: impl Fn() -> F,
    has_lost_lease: impl Fn(&E) -> bool,
) {
    loop {
        match run().await {
            _ if life.is_cancelled() => return,
            Err(error) if has_lost_lease(&error) => {}
            Err(error) => panic!("{name} failed: {error}"),
            Ok(()) => panic!("{name} stopped by itself"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}
