//! Opens a server's store: the embedded one with its services, or an external etcd.

use crate::config::{Config, ExternalEtcd, Quota};
use crate::flags::component_args::error_of;
use crate::high_availability::Joining;
use anyhow::{Context, Result};
use isopod_cli::tls_files::etcd_client;
use isopod_etcd::Engine;
use isopod_kv::Store;
use isopod_membership::{Member, Services};
use isopod_pki::Pki;
use isopod_store_snapshot::Scheduler;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The embedded store, which in an HA cluster is this server's etcd member.
pub(super) struct EmbeddedStore {
    pub(super) engine: Arc<Engine>,
    pub(super) member: Option<Member>,
    pub(super) joining: Option<Joining>,
    pub(super) snapshots: Arc<Scheduler>,
}

/// Opens the embedded store, and starts its snapshot service.
pub(super) async fn embedded_store(
    config: &Config,
    pki: &Pki,
    parts: &mut JoinSet<Result<()>>,
    services: &mut Services,
    shutdown: &CancellationToken,
) -> Result<EmbeddedStore> {
    let quota = Quota::new(config.quota_bytes, &config.data_dir);
    let server = config.is_clustered().then(|| crate::high_availability::server(config)).transpose()?;
    let (engine, member) = match &server {
        Some(server) => {
            let settings = config.etcd(Member::settings(server, quota.bytes()))?;
            let member = Member::open(server, settings, pki, services).await?;
            (member.engine.clone(), Some(member))
        }
        None => (only_store(config, quota.bytes())?, None),
    };
    // Serve snapshots before waiting for quorum: if quorum is lost, this member's data is all that is left.
    let (owner, flags) = (snapshot_owner(config), &config.flags.snapshots);
    let snapshots =
        isopod_snapshot_commands::serve(&config.data_dir, owner, flags, engine.clone(), parts, shutdown)?;
    let joining = match server.zip(member.as_ref()) {
        Some((server, member)) => {
            Joining::wait(config, member, member.take_part(&server, pki, shutdown), parts, shutdown).await?
        }
        None => None,
    };
    quota.apply(&engine);
    look_after_disk(&engine, shutdown);
    serve_store_metrics(config, engine.clone(), parts, shutdown).await?;
    Ok(EmbeddedStore { engine, member, joining, snapshots })
}

/// Opens the store of a server that is not in an HA cluster.
fn only_store(config: &Config, quota_bytes: u64) -> Result<Arc<Engine>> {
    let engine = isopod_etcd::open(config.etcd(isopod_etcd::Config {
        name: config.node_name.clone(),
        quota_bytes,
        disk_reserve_bytes: config.disk_reserve_bytes,
        ..isopod_etcd::Config::embedded(config.data_dir.join("etcd"))
    })?);
    let engine = engine.map_err(|error| error.advising("run `isopod snapshot restore`, or restore a backup"));
    let engine = engine.context("failed to open the etcd store")?;
    crate::high_availability::require_alone(&engine.members(), &config.data_dir)?;
    Ok(engine)
}

/// Repairs the store's files. Once a disk that failed accepts writes, restarts the server in place, which opens the store
/// again.
fn look_after_disk(engine: &Arc<Engine>, shutdown: &CancellationToken) {
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(engine.clone().keep_files_intact()));
    let reopenable = engine.wait_until_reopenable();
    isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        reopenable.await;
        isopod_admin::certificates::restart("the store's disk accepts writes again");
    }));
}

/// Serves health and metrics at the `listen-metrics-urls` of `--etcd-arg`.
async fn serve_store_metrics(
    config: &Config,
    engine: Arc<Engine>,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<()> {
    let metrics =
        config.control_plane.etcd.metrics_listeners().await.map_err(|error| error_of("etcd", &error))?;
    if !metrics.is_empty() {
        let listeners = isopod_etcd::Listeners { client: Vec::new(), metrics };
        let served = isopod_etcd::serve(engine, listeners, None, shutdown.clone());
        parts.spawn(async move { served.await.context("failed to serve the metrics of etcd") });
    }
    Ok(())
}

pub(super) async fn external_store(etcd: &ExternalEtcd) -> Result<Arc<dyn Store>> {
    etcd_client(&etcd.servers, etcd.ca.as_deref(), etcd.cert.as_deref(), etcd.key.as_deref()).await
}

/// What a snapshot records about this server.
fn snapshot_owner(config: &Config) -> isopod_store_snapshot::Owner {
    isopod_store_snapshot::Owner {
        node: config.node_name.clone(),
        pki: config.data_dir.join("pki"),
        clustered: config.is_clustered(),
        settings: crate::high_availability::settings(config),
        flags: config.explicit_flags.clone(),
        encryption_provider_config: config.flags.api.encryption_provider_config.clone(),
    }
}
