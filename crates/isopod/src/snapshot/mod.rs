//! `isopod snapshot`, and the scheduled snapshots of `isopod server`.

pub(crate) mod command;
mod location_flags;
mod server_flags;

use crate::cluster::{is_clustered, settings};
use crate::config::Config;
use anyhow::Result;
use isopod_etcd::Engine;
use isopod_snapshot::{Owner, Scheduler, Source, socket};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(crate) use server_flags::SnapshotFlags;

/// Serves the control socket until `shutdown`. The schedule runs only once [`keep_schedule`] is called.
pub(crate) fn serve(
    config: &Config,
    engine: Arc<Engine>,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<Arc<Scheduler>> {
    let owner = Owner {
        node: config.node_name.clone(),
        pki: config.data_dir.join("pki"),
        clustered: is_clustered(config),
        settings: settings(config),
        encryption_provider_config: config.flags.api.encryption_provider_config.clone(),
    };
    let schedule = config.flags.snapshots.schedule(&config.data_dir)?;
    let scheduler = Arc::new(Scheduler::new(&config.data_dir, Source { engine, owner }, schedule)?);
    let listener = socket::listen(&config.data_dir)?;
    let (serving, stop) = (scheduler.clone(), shutdown.clone());
    parts.spawn(async move {
        socket::serve(listener, serving, stop).await;
        Ok(())
    });
    Ok(scheduler)
}

/// Runs the schedule until `shutdown`.
pub(crate) fn keep_schedule(
    scheduler: Arc<Scheduler>,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let stop = shutdown.clone();
    parts.spawn(async move {
        scheduler.run(&stop).await;
        Ok(())
    });
}
