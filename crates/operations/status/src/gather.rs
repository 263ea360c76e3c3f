//! Collects the status. Every request has the same deadline and none waits for another's answer, so a component that
//! hangs costs only its own part of the report.

use crate::lost_files::LostFiles;
use crate::report::{
    ApiStatus, BackupStatus, CertificateStatus, MemberStatus, NetworkStatus, NodeStatus, ProcessRole, Report,
    SnapshotStatus, VirtualIpStatus, VolumeStatus,
};
use crate::store::{StoreStatus, failure_of};
use crate::{acme, assess, backups, local, registry, served_certificates, snapshots, virtual_ips, volumes};
use anyhow::{Context, Result, anyhow};
use futures::future::LocalBoxFuture;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::coordination::Lease;
use isopod_api::view::core::{Node, Secret};
use isopod_cli::output::format_error;
use isopod_cli::tls_files::etcd_client;
use isopod_client::Api;
use isopod_client::Servers;
use isopod_http_connection::client as http_client;
use isopod_ingress_core::acme::schedule::Failure;
use isopod_installation::admin::{self, text_of};
use isopod_installation::directories::Directories;
use isopod_installation::role::Role;
use isopod_installation::{data_dir, node, run_dir, runs};
use isopod_membership::Joined;
use isopod_membership::members::{self, Health, MemberState};
use isopod_rules::node::is_ready;
use jiff::Timestamp;
use kube::api::ListParams;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// kube-proxy's endpoint that reports its mode.
const PROXY_MODE: &str = "http://127.0.0.1:10249/proxyMode";
const PROXY_MODE_BYTES_MAX: usize = 1024;
/// The client port of an HA server's member of the store.
const LOCAL_MEMBER: &str = "https://127.0.0.1:2379";
const PRESSURES: [&str; 3] = ["DiskPressure", "MemoryPressure", "PIDPressure"];

/// The status of the server or agent of these directories, after `patience` at the latest.
pub fn report(directories: &Directories, patience: Duration) -> LocalBoxFuture<'_, Result<Report>> {
    Box::pin(async move {
        let (data_dir, deadline) = (&directories.data_dir, Instant::now() + patience);
        data_dir::require_entry(data_dir)?;
        data_dir::require_mounted(data_dir)?;
        let role = Role::of(data_dir)?;
        let mut report = Report {
            role: if matches!(role, Role::Agent(_)) { ProcessRole::Agent } else { ProcessRole::Server },
            process: local::process(directories),
            crashes: runs::crashes(data_dir, Timestamp::now()),
            hints: local::hints(data_dir),
            disk: local::disk(data_dir),
            log_disk: local::log_disk(data_dir),
            addons: local::addons(data_dir),
            certificates: local::certificates(data_dir, &role),
            registry: isopod_registry::usage(&data_dir.join(isopod_registry::DIRECTORY)).ok(),
            ..Report::default()
        };
        if report.process.as_ref().is_some_and(|process| !process.suspended) {
            let cluster = async {
                match &role {
                    Role::Agent(joined) => agent(&mut report, data_dir, joined, deadline).await,
                    _ => server(&mut report, data_dir, deadline).await,
                }
            };
            let run_dir = run_dir::of(directories);
            let shims = node::stuck_shims(data_dir, &run_dir, patience / 2);
            let ((), network, data, stuck_shims) =
                tokio::join!(cluster, network(data_dir, deadline), data(data_dir, &role, deadline), shims);
            report.network = network;
            if let Some(process) = &mut report.process {
                process.stuck_shims = stuck_shims;
            }
            // A process that is starting has not created its files yet.
            let has_started = report.api.error.is_none();
            if let Some(process) = report.process.as_mut().filter(|_| has_started) {
                process.lost_files =
                    LostFiles::of(directories, &role, process.pid, report.network.traffic.is_some());
            }
            let ClusterData {
                has_all_objects,
                volumes,
                virtual_ips,
                snapshots,
                backups,
                acme_failures,
                served_certificates,
                registry_server,
            } = data;
            report = Report {
                has_all_objects,
                volumes,
                virtual_ips,
                snapshots,
                backups,
                acme_failures,
                served_certificates,
                registry_server,
                ..report
            };
        }
        assess::assess(&mut report, Timestamp::now());
        Ok(report)
    })
}

/// The parts of a [`Report`] that are read from the cluster's objects.
#[derive(Default)]
struct ClusterData {
    has_all_objects: bool,
    volumes: VolumeStatus,
    virtual_ips: Vec<VirtualIpStatus>,
    snapshots: Option<SnapshotStatus>,
    backups: Option<BackupStatus>,
    acme_failures: Vec<Failure>,
    served_certificates: Vec<CertificateStatus>,
    registry_server: Option<registry::RegistryServer>,
}

/// If the API server does not answer, that is reported as a problem of its own.
async fn data(data_dir: &Path, role: &Role, deadline: Instant) -> ClusterData {
    let unchecked = |error| VolumeStatus { error: Some(format_error(&error)), ..Default::default() };
    if let Role::Agent(joined) = role {
        let own =
            async { volumes::of_own_pods(own_node(data_dir, joined).await?.0.client(), &joined.node).await };
        return ClusterData {
            volumes: within(deadline, own).await.unwrap_or_else(unchecked),
            ..Default::default()
        };
    }
    let Ok(client) = within(deadline, admin::admin_client(data_dir)).await else { return Default::default() };
    let (volumes, virtual_ips, snapshots, backups, orders, served, registry_server) = tokio::join!(
        volumes::of_cluster(&client, deadline),
        within(deadline, virtual_ips::gather(&client)),
        within(deadline, snapshots::gather(data_dir, Timestamp::now())),
        within(deadline, backups::gather(&client, Timestamp::now())),
        within(deadline, acme::gather(&client)),
        within(deadline, served_certificates::gather(&client)),
        within(deadline, registry::gather(&client, data_dir)),
    );
    ClusterData {
        has_all_objects: volumes.is_ok()
            && virtual_ips.is_ok()
            && backups.is_ok()
            && orders.is_ok()
            && served.is_ok(),
        volumes: volumes.unwrap_or_else(unchecked),
        virtual_ips: virtual_ips.unwrap_or_default(),
        snapshots: snapshots.ok(),
        backups: backups.unwrap_or_default(),
        acme_failures: orders.unwrap_or_default(),
        served_certificates: served.unwrap_or_default(),
        registry_server: registry_server.ok(),
    }
}

async fn within<T, E>(deadline: Instant, request: impl Future<Output = Result<T, E>>) -> Result<T>
where
    anyhow::Error: From<E>,
{
    Ok(tokio::time::timeout_at(deadline, request).await.map_err(|_| anyhow!("timed out"))??)
}

async fn server(report: &mut Report, data_dir: &Path, deadline: Instant) {
    report.api.kubeconfig = Some(admin::kubeconfig(data_dir));
    let is_clustered = isopod_membership::settings_path(data_dir).exists();
    let store = async {
        if !is_clustered {
            return (None, None);
        }
        let members = within(deadline, members::list(data_dir));
        let (members, alarms) = tokio::join!(members, within(deadline, corruption_alarms(data_dir)));
        (members.ok(), alarms.ok())
    };
    let (api_result, (members, alarms)) = tokio::join!(ask_api(report, data_dir, deadline), store);
    report.api.error = api_result.err().map(|error| format_error(&error));
    report.lacks_store_checks |= is_clustered && alarms.is_none();
    // A firewall may hide members from this command only. A store that passes its health check has quorum.
    let passes = report.api.checks.iter().any(|check| check == "[+]etcd ok");
    report.quorum = members.as_ref().map(|members| passes || members::has_quorum(members));
    report.members = members.into_iter().flatten().map(member_status).collect();
    for alarm in alarms.into_iter().flatten() {
        report.store.get_or_insert_default().add_corruption_alarm(&alarm, &report.members);
    }
}

fn member_status(member: MemberState) -> MemberStatus {
    MemberStatus {
        id: format!("{:x}", member.id),
        healthy: member.is_healthy(),
        disk_fault: member.health == Health::DiskFault,
        restored: member.health == Health::Restored,
        leader: matches!(member.health, Health::Leader),
        learner: member.is_learner,
        name: member.label(),
        address: member.address,
    }
}

/// The nodes and the members as a server sees them. Each is `None` if it could not be read. The members come with
/// whether they have a quorum.
pub(crate) async fn machines(
    data_dir: &Path,
    patience: Duration,
) -> (Option<Vec<NodeStatus>>, Option<(Vec<MemberStatus>, bool)>) {
    let deadline = Instant::now() + patience;
    let nodes = async {
        let client = within(deadline, admin::admin_client(data_dir)).await.ok()?;
        nodes(&client, deadline).await.ok().filter(|(_, is_current)| *is_current).map(|(nodes, _)| nodes)
    };
    let members = async {
        isopod_membership::settings_path(data_dir).exists().then_some(())?;
        let members = within(deadline, members::list(data_dir)).await.ok()?;
        let has_quorum = members::has_quorum(&members);
        Some((members.into_iter().map(member_status).collect(), has_quorum))
    };
    tokio::join!(nodes, members)
}

/// All nodes, and whether their heartbeats could be read.
async fn nodes(client: &isopod_client::Client, deadline: Instant) -> Result<(Vec<NodeStatus>, bool)> {
    let (nodes, leases) =
        (Api::<Node>::all(client.clone()), Api::<Lease>::namespaced(client.clone(), "kube-node-lease"));
    // The watch cache answers for the nodes even without quorum. Its Leases would then all look old.
    let (cached, consistent) = (ListParams::default().match_any(), ListParams::default());
    let (nodes, leases) =
        tokio::join!(within(deadline, nodes.list(&cached)), within(deadline, leases.list(&consistent)));
    let now = Timestamp::now();
    let late = leases.iter().flat_map(|leases| &leases.items).filter(|lease| is_late(lease, now));
    let late = BTreeSet::from_iter(late.map(ApiObject::name));
    let status = |node: &Node| NodeStatus { silent: late.contains(node.name()), ..node_status(node) };
    Ok((nodes?.items.iter().map(status).collect(), leases.is_ok()))
}

/// A kubelet renews its Lease four times in the Lease's duration. Managed fields have the time of an API server, so a
/// node whose clock is behind is not late.
fn is_late(lease: &Lease, now: Timestamp) -> bool {
    let written = lease.metadata().managed_fields().iter().filter_map(|entry| entry.time().get());
    let renewed = written.chain(lease.spec().renew_time().get()).max();
    let duration = lease.spec().lease_duration_seconds();
    renewed
        .zip(duration)
        .is_some_and(|(renewed, seconds)| now.duration_since(renewed).as_secs() > seconds / 2)
}

/// The API server reports only the alarms about space.
async fn corruption_alarms(data_dir: &Path) -> Result<Vec<String>> {
    let file = |name: &str| data_dir.join("pki").join(name);
    let [ca, cert, key] = ["etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key"].map(file);
    let store = etcd_client(&[LOCAL_MEMBER.to_owned()], Some(&ca), Some(&cert), Some(&key)).await?;
    Ok(store.status().await?.errors.into_iter().filter(|error| error.contains("alarm:CORRUPT")).collect())
}

/// Records the answers that arrive, and returns the first failure.
async fn ask_api(report: &mut Report, data_dir: &Path, deadline: Instant) -> Result<()> {
    let client = within(deadline, admin::admin_client(data_dir)).await?;
    let text = |path| within(deadline, text_of(&client, path));
    let (version, checks, metrics, space, store_check, nodes, secrets) = tokio::join!(
        within(deadline, client.apiserver_version()),
        text("/readyz?verbose"),
        text("/metrics"),
        text("/readyz/etcd-space"),
        text("/readyz/etcd"),
        nodes(&client, deadline),
        within(deadline, unreadable_secrets(&client)),
    );
    report.lacks_store_checks = secrets.is_err() || store_check.is_err();
    report.api.unreadable_secrets = secrets.ok().flatten();
    if let Ok(metrics) = &metrics {
        let store = report.store.insert(StoreStatus::new(metrics, space.as_deref().unwrap_or_default()));
        store.failure = store_check.ok().and_then(|check| failure_of(&check));
    }
    let nodes = nodes.map(|(nodes, _)| report.nodes = nodes);
    report.api.version = Some(version?.git_version);
    let checks = checks.context("/readyz")?;
    let lines = checks.lines().filter(|line| line.starts_with("[+]") || line.starts_with("[-]"));
    report.api.checks = lines.map(str::to_owned).collect();
    nodes.context("failed to list nodes")?;
    metrics.and(space).map(drop).context("failed to query the store")
}

/// The error of a list that returns no Secret, and yet covers all.
async fn unreadable_secrets(client: &isopod_client::Client) -> Result<Option<String>> {
    let none = ListParams::default().match_any().labels("any,!any");
    match Api::<Secret>::all(client.clone()).list_metadata(&none).await {
        Err(kube::Error::Api(status)) if status.message.contains("failed to decode") => {
            Ok(Some(status.message))
        }
        other => Ok(other.map(|_| None)?),
    }
}

fn node_status(node: &Node) -> NodeStatus {
    let conditions = node.status().conditions();
    let pressure = conditions.iter().filter(|c| {
        c.status() == "True"
            && PRESSURES.contains(&c.type_())
            && c.reason() != isopod_rules::node::DISK_FAULT_REASON
    });
    let disk_fault = conditions.iter().find(|c| c.reason() == isopod_rules::node::DISK_FAULT_REASON);
    NodeStatus {
        name: node.name().to_owned(),
        ready: is_ready(node),
        silent: false,
        is_cordoned: node.spec().unschedulable(),
        pressure: pressure.map(|condition| condition.type_().to_owned()).collect(),
        disk_fault: disk_fault.map(|c| c.message().to_owned()).filter(|message| !message.is_empty()),
        pod_cidrs: node.spec().pod_cidrs().iter().filter_map(|cidr| cidr.parse().ok()).collect(),
    }
}

async fn agent(report: &mut Report, data_dir: &Path, joined: &Joined, deadline: Instant) {
    report.api = ApiStatus { servers: joined.servers.clone(), ..ApiStatus::default() };
    match within(deadline, own_node(data_dir, joined)).await {
        Ok((_, node)) => {
            report.api.version =
                node.status().node_info().if_set().map(|info| info.kubelet_version().to_owned());
            report.nodes.push(node_status(&node));
        }
        Err(error) => report.api.error = Some(format_error(&error)),
    }
}

/// An agent's Node from the first server that answers, and a connection to that server with the node's identity.
pub async fn own_node(data_dir: &Path, joined: &Joined) -> Result<(Servers, Node)> {
    let path = data_dir.join("kubelet").join(isopod_client::node_certificate::CLIENT_FILE);
    let pem = std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let mut requests = JoinSet::new();
    for url in &joined.servers {
        let mut config = joined.config()?;
        config.cluster_url = url.parse().with_context(|| format!("{url:?} is not a URL"))?;
        let (servers, name) = (Servers::new(config)?, joined.node.clone());
        servers.set_certificate(&pem, &pem)?;
        requests.spawn(async move {
            let node = Api::<Node>::all(servers.client()).get(&name).await;
            node.map(|node| (servers, node))
        });
    }
    let mut failure = anyhow!("no API server is known");
    while let Some(answer) = requests.join_next().await {
        match answer? {
            Ok(found) => return Ok(found),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

async fn network(data_dir: &Path, deadline: Instant) -> NetworkStatus {
    let (traffic, proxy_mode, routes) = tokio::join!(
        within(deadline, isopod_network::check::socket::request(data_dir)),
        within(deadline, proxy_mode()),
        within(deadline, isopod_network::reached()),
    );
    NetworkStatus {
        error: traffic.as_ref().err().map(format_error),
        traffic: traffic.ok().flatten(),
        proxy_mode: proxy_mode.ok(),
        // There are no such routes with CNI plugins or without a node.
        other_pod_cidrs: routes.unwrap_or_default(),
        without_nftables: node::without_nftables(data_dir),
    }
}

/// The mode reported by the kube-proxy in this network namespace.
async fn proxy_mode() -> Result<String> {
    let request = http_client::Request::new(http::Method::GET, PROXY_MODE.parse()?);
    let mut response = http_client::Client::new(http_client::Settings::default()).send(request).await?;
    anyhow::ensure!(response.status.is_success(), "kube-proxy answered {}", response.status);
    Ok(String::from_utf8_lossy(&response.bytes(PROXY_MODE_BYTES_MAX).await?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_late_after_two_missed_renewals_by_either_clock() {
        let is_late = |renewed: &str, written: &str| {
            let lease = isopod_api::json!({"metadata": {"managedFields": [{"time": format!("2026-01-01T00:00:{written}Z")}]},
                "spec": {"leaseDurationSeconds": 40, "renewTime": format!("2026-01-01T00:00:{renewed}.000000Z")}});
            is_late(&Lease::from_json(lease), "2026-01-01T00:00:50Z".parse().unwrap())
        };
        assert_eq!([is_late("29", "29"), is_late("30", "29"), is_late("00", "45")], [true, false, false]);
    }
}
