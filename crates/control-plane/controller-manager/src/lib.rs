//! The control loops of kube-controller-manager.
//!
//! A loop consists of a pure function in `isopod-controller-manager-core` and a file in `controllers` that declares its
//! informers, how objects map to queue keys, and how the view for a key is built. Queues, workers, the plan executor,
//! events and metrics are shared.

mod accounts;
mod config;
mod context;
mod control_loop;
mod controllers;
mod discovery;
mod executor;
mod metrics;
mod names;
mod own_writes;
mod owner_graph;
mod pacing;
mod pod_backoffs;
mod projection;
mod request;
mod selectors;
mod trials;

use futures::future::BoxFuture;
use std::sync::Arc;

use isopod_client::leader_election::ElectionOutcome;
use isopod_client::{Informers, LeaderElector, SystemClock};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use accounts::{Accounts, without_credentials};
pub use config::{
    CertificateSigner, Config, Error, HostLookup, ServerFeatures, SignerError, TokenSigner, leader_election,
};
pub use context::Clients;
pub use isopod_controller_manager_core::autoscaling::Settings as Autoscaling;
pub use isopod_controller_manager_core::certificate;
pub use isopod_controller_manager_core::service_lb::PoolRange;
pub use names::{UnknownController, check_controllers};
pub use owner_graph::OwnerGraph;

use context::{Context, Deletions};
use names::SELF;
use projection::Projections;

/// Runs the enabled control loops until `shutdown`, or until the lease is lost.
///
/// `clients` is called once per controller with the name of its service account in kube-system, and with
/// `kube-controller-manager` for the process itself. `informers` may be shared with other components of the process.
/// The API server may start later or restart at any time.
pub fn run(
    config: Config,
    clients: Clients,
    informers: Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        config.validate()?;
        metrics::register_all();
        let election = config.leader_elect.clone();
        let work = |stop: CancellationToken| {
            let context = Context {
                config: Arc::new(config),
                clients: clients.clone(),
                informers,
                clock: Arc::new(SystemClock),
                shutdown: stop,
                deletions: Deletions::default(),
                projections: Projections::default(),
            };
            run_loops(context)
        };
        let Some(election) = election else {
            work(shutdown).await;
            return Ok(());
        };
        match LeaderElector::new(clients(SELF), election).recording(SELF).run(shutdown, work).await {
            ElectionOutcome::Finished(()) | ElectionOutcome::NeverLed => Ok(()),
            ElectionOutcome::Lost => Err(Error::LostLease),
        }
    })
}

async fn run_loops(context: Context) {
    for name in context.config.controllers.iter().filter_map(|entry| names::canonical(entry)) {
        if !controllers::ALL.iter().any(|(known, _)| *known == name) {
            warn!(controller = name, "not starting controller: isopod does not implement it");
        }
    }
    let mut tasks = tokio::task::JoinSet::new();
    let (registered, unserved): (Vec<_>, _) = isopod_client::batch(|| {
        let all = controllers::ALL.iter();
        let all = all.map(|(name, register)| {
            (name, context.config.enables(name).then(|| register(&context)).flatten())
        });
        (all.collect(), controllers::unserved::register(&context))
    });
    for (name, running) in registered {
        if let Some(running) = running {
            info!(controller = name, "starting controller");
            tasks.spawn(async move {
                let _running = metrics::RunningController::start(names::short(name));
                running.await;
            });
        } else if names::selection(&context.config.controllers, name) == Some(true) {
            warn!(
                controller = name,
                "not starting controller: its feature gate is off, or it is not configured"
            );
        }
    }
    if let Some(running) = unserved {
        tasks.spawn(running);
    }
    while tasks.join_next().await.is_some() {}
}
