//! `isopod kube-scheduler`.

use super::election::ElectionFlags;
use super::serving::{self, ServingFlags};
use anyhow::{Context, Result};
use clap::Args;
use isopod_client::Informers;
use isopod_installation::daemon::shutdown::until_signal;
use isopod_scheduler::{Config, leader_election};
use std::path::PathBuf;

/// Upstream's flags that are supported. One that a server can honor too belongs in [`Settings`].
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Address of the API server, instead of the one in --kubeconfig
    #[arg(long, value_name = "URL")]
    master: Option<String>,
    /// Feature gates to enable or disable, e.g. GangScheduling=true
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    pub(crate) feature_gates: Vec<String>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    pub(crate) release: super::release::EmulationFlags,
}

/// The settings that mean the same in a standalone and in an embedded scheduler.
#[derive(Args, Debug, Clone)]
pub(crate) struct Settings {
    /// KubeSchedulerConfiguration file (kubescheduler.config.k8s.io/v1); flags override its leaderElection settings
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) election: ElectionFlags,
    #[command(flatten)]
    pub(crate) serving: ServingFlags,
}

impl Settings {
    /// The configuration in `--config`, or the default one.
    pub(crate) fn config(&self) -> Result<Config> {
        let Some(path) = &self.config else { return Ok(Config::default()) };
        Config::from_yaml(&super::read("config", path)?)
            .with_context(|| format!("--config: {}", path.display()))
    }
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    let mut config = flags.settings.config()?;
    config.gang_scheduling = isopod_api::release::Gate::GangScheduling.is_on();
    config.leader_elect = flags.settings.election.config(config.election.clone(), leader_election)?;
    let client =
        super::client(&flags.kubeconfig, flags.master.as_deref(), isopod_client::Component::Scheduler)
            .await?;
    until_signal(async |shutdown| {
        let informers = Informers::new(client.clone(), shutdown.clone());
        let page = isopod_monitoring::server::resources(config.resource_metrics.clone());
        flags
            .settings
            .serving
            .start(serving::SCHEDULER, page, None, client.clone(), shutdown.clone())
            .await?;
        Ok(isopod_scheduler::run(config, client, informers, shutdown).await?)
    })
    .await
}
