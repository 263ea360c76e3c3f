//! High availability (HA) settings and tasks of a server.

use crate::config::Config;
use crate::control_plane::ControlPlane;
use anyhow::{Context, Result, bail, ensure};
use futures::future::BoxFuture;
use isopod_cli::output::list;
use isopod_client::SystemClock;
use isopod_connections::handover::{Departure, Stage};
use isopod_membership::{
    Member, OwnApiServer, Server, VirtualIp, remove_members_of_deleted_nodes, settings_path, shared_cas,
};
use isopod_pki::shared::Settings;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// How long the node waits for its server's quorum. The election of a Raft leader takes up to two seconds.
const QUORUM_WAIT_MAX: Duration = Duration::from_millis(2500);

/// The settings that must be equal on all servers.
pub(crate) fn settings(config: &Config) -> Settings {
    Settings {
        cluster_cidr: list(&config.cluster_cidrs),
        service_cidr: list(&config.service_cidrs),
        cluster_domain: config.flags.cluster_domain.clone(),
    }
}

/// This server as a member of an HA cluster.
pub(crate) fn server(config: &Config) -> Result<Server> {
    Ok(Server {
        data_dir: config.data_dir.clone(),
        name: config.node_name.clone(),
        address: config.node_ip(),
        settings: settings(config),
        join: config.join.clone(),
        disk_reserve_bytes: config.disk_reserve_bytes,
        tls_options: if config.control_plane.has_etcd_tls {
            config.control_plane.etcd.tls.options()?
        } else {
            config.flags.api.tls.parse()?
        },
    })
}

/// Validates the HA settings and, when joining, fetches the cluster's shared keys. Runs before anything else.
pub(crate) async fn prepare(config: &Config) -> Result<()> {
    if let Some(vip) = virtual_ip(config) {
        check_virtual_ip(config, &vip).with_context(|| format!("--api-vip {}", vip.address))?;
    }
    if !config.is_clustered() {
        return Ok(());
    }
    if config.etcd.is_some() {
        bail!("--cluster-init and --server require the embedded etcd and cannot be used with --etcd-servers");
    }
    if config.node_ip().is_loopback() {
        bail!("an HA server needs an IP address that the other servers can reach: pass --node-ip");
    }
    let store = config.data_dir.join("etcd");
    let has_data =
        isopod_etcd::is_member(&store).with_context(|| format!("failed to read {}", store.display()))?;
    // --cluster-init usually stays in the first server's configuration. It must not create a second cluster with the
    // same CAs, which clients and agents would trust. The kubeconfig shows that an earlier start got as far as the API.
    let settings = settings_path(&config.data_dir);
    let has_served = settings.exists() && config.kubeconfig.exists();
    if !has_data && config.join.is_none() && (has_served || !config.flags.cluster_init) {
        bail!(
            "this server belongs to an HA cluster, but {} has no data: run `isopod rejoin --server URL \
             --token TOKEN` or, to \
             create an empty cluster, delete {} and {} and pass --cluster-init",
            store.display(),
            settings.display(),
            config.data_dir.join(isopod_installation::node_record::FILE).display()
        );
    }
    let server = server(config)?;
    isopod_admin::certificates::clock::retry_until_set(SystemClock, || async { Ok(server.prepare().await?) })
        .await
}

/// A server that has started without a quorum, or whose member cannot reach the others.
///
/// Its node runs meanwhile, through [another server](crate::sick_server) if one works. Otherwise kube-proxy, DNS and the
/// ingress controller serve what this server last knew, and the kubelet leaves its pods alone. The API is not served.
pub(crate) struct Joining {
    /// Cancelled once the member has a quorum.
    pub(crate) joined: CancellationToken,
}

impl Joining {
    /// Waits for `take_part`. If that takes long, and the server has a node and data, it goes on as one of `parts`.
    pub(crate) async fn wait(
        config: &Config,
        member: &Member,
        mut take_part: BoxFuture<'static, Result<(), isopod_membership::Error>>,
        parts: &mut JoinSet<Result<()>>,
        shutdown: &CancellationToken,
    ) -> Result<Option<Self>> {
        if !config.agent || !member.has_voted() || !config.kubeconfig.exists() {
            take_part.await?;
            return Ok(None);
        }
        if let Ok(result) = tokio::time::timeout(QUORUM_WAIT_MAX, &mut take_part).await {
            result?;
            return Ok(None);
        }
        tracing::warn!("etcd has no quorum here yet, so the node starts before the API server");
        let (joined, stop) = (CancellationToken::new(), shutdown.clone());
        let joining = Self { joined: joined.clone() };
        parts.spawn(async move {
            stop.run_until_cancelled(take_part).await.transpose()?;
            if !stop.is_cancelled() {
                joined.cancel();
            }
            stop.cancelled().await;
            Ok(())
        });
        Ok(Some(joining))
    }
}

fn virtual_ip(config: &Config) -> Option<VirtualIp> {
    let address = config.flags.api_vip?;
    Some(VirtualIp {
        address,
        port: config.flags.https_port,
        node_name: config.node_name.clone(),
        node_ip: config.node_ip(),
    })
}

fn check_virtual_ip(config: &Config, vip: &VirtualIp) -> Result<()> {
    // An IPv6 socket also accepts IPv4.
    let bound = config.bind_address;
    if !bound.is_unspecified() || (bound.is_ipv4() && vip.address.is_ipv6()) {
        let all = isopod_lifecycle::node_ip::everywhere(&[vip.address]);
        bail!("the API server listens only on {bound}: pass --bind-address {all}");
    }
    Ok(vip.prepare()?)
}

/// Competes for the virtual IP until `stop`. A server that stops hands it over first. A restart does so as soon as the API
/// server stops accepting: clients that waited for this server would lose their connections when the address moves.
fn hold_virtual_ip(
    vip: VirtualIp,
    plane: &ControlPlane,
    stop: CancellationToken,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let (api, address) = (plane.api.clone(), vip.address);
    let own = OwnApiServer {
        client: plane.admin_client(),
        nodes: plane.informers.get().store(),
        close_connections: Arc::new(move || api.close_connections_to(address)),
    };
    Box::pin(async move {
        let (resign, mut departure) = (stop.child_token(), Departure::delay());
        tokio::join!(vip.run(own, resign.clone()), async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = Stage::Api.paused() => {}
                () = departure.begun() => {}
            }
            resign.cancel();
        });
        drop(departure);
        stop.cancelled().await;
    })
}

/// Starts the tasks of an etcd member and of the virtual IP, once the API server is ready.
pub(crate) fn spawn_tasks(
    config: &Config,
    member: Option<&Member>,
    plane: &mut ControlPlane,
    stop: &CancellationToken,
) {
    let mut tasks = Vec::new();
    tasks.extend(virtual_ip(config).map(|vip| hold_virtual_ip(vip, plane, stop.clone())));
    if let Some(Member { engine, .. }) = member {
        let (data_dir, informers, admin) =
            (config.data_dir.clone(), plane.informers.clone(), plane.admin_client());
        let restart = || isopod_admin::certificates::restart("the CA rotation has reached this server");
        let cas = shared_cas::receive(engine.clone(), &data_dir, restart, stop.clone());
        let removals =
            remove_members_of_deleted_nodes(engine.clone(), data_dir, informers, admin, stop.clone());
        tasks.extend(
            [cas, removals].map(|task| futures::FutureExt::boxed(isopod_files::blocking::future(task))),
        );
    }
    for task in tasks {
        plane.spawn(task);
    }
}

/// Fails if the store of a server without HA settings has other voters, which it would wait for in vain.
pub(crate) fn require_alone(members: &[isopod_kv::Member], data_dir: &Path) -> Result<()> {
    ensure!(
        members.iter().filter(|member| !member.is_learner).count() < 2,
        "this server is part of an HA cluster, but {} is missing: copy it from another server",
        settings_path(data_dir).display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_with_other_voters_needs_the_settings_of_its_cluster() {
        let check = |learners: [bool; 2]| {
            let members = learners.map(|is_learner| isopod_kv::Member { is_learner, ..Default::default() });
            require_alone(&members, Path::new("/data"))
        };
        check([false, true]).unwrap();
        assert!(check([false, false]).unwrap_err().to_string().contains("/data/cluster.json is missing"));
    }
}
