//! `isopod kube-scheduler`.

use super::election::ElectionFlags;
use super::feature_gates;
use super::serving::{self, ServingFlags};
use anyhow::{Context, Result};
use clap::Args;
use isopod_client::Informers;
use isopod_daemon::shutdown::until_signal;
use isopod_metrics::Target;
use isopod_scheduler::{Config, leader_election};
use std::path::PathBuf;

/// Upstream's port for health checks and metrics.
pub(super) const PORT: u16 = 10259;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// KubeSchedulerConfiguration file (kubescheduler.config.k8s.io/v1); flags override its leaderElection settings
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Feature gates to enable or disable, e.g. GangScheduling=true
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    feature_gates: Vec<String>,
    #[command(flatten)]
    election: ElectionFlags,
    #[command(flatten)]
    serving: ServingFlags,
}

/// Whether the GangScheduling gate is enabled; it is the scheduler's only gate.
fn gangs(pairs: &[String]) -> Result<bool> {
    let named = pairs.iter().rfind(|pair| pair.starts_with("GangScheduling="));
    named.map_or(Ok(false), |pair| Ok(feature_gates::switch(pair)?.1))
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    let mut config = match &flags.config {
        Some(path) => Config::from_yaml(&super::read("config", path)?)
            .with_context(|| format!("--config: {}", path.display()))?,
        None => Config::default(),
    };
    config.gang_scheduling = gangs(&flags.feature_gates)?;
    feature_gates::warn_about_ignored(&flags.feature_gates);
    config.leader_elect = flags.election.config(config.election.clone(), leader_election)?;
    let client = super::client(&flags.kubeconfig, isopod_client::Component::Scheduler).await?;
    until_signal(async |shutdown| {
        let informers = Informers::new(client.clone(), shutdown.clone());
        let (target, resources) =
            (Target::Scheduler, isopod_monitoring::server::resources(informers.clone()));
        let (reviewer, stop) = (client.clone(), shutdown.clone());
        serving::start(&flags.serving, "kube-scheduler", target, Some(resources), PORT, reviewer, stop)
            .await?;
        Ok(isopod_scheduler::run(config, client, informers, shutdown).await?)
    })
    .await
}
