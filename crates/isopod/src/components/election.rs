//! Leader election flags of the scheduler and the controller manager.

use anyhow::{Context, Result};
use clap::Args;
use isopod_api::duration;
use isopod_client::{ElectionSettings, LeaderElectionConfig};
use isopod_installation::node::hostname;
use std::time::Duration;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct ElectionFlags {
    /// Acquire the leader lease before starting work [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Leader election")]
    leader_elect: Option<bool>,
    /// Namespace of the Lease [default: kube-system]
    #[arg(long, value_name = "NAME", help_heading = "Leader election")]
    leader_elect_resource_namespace: Option<String>,
    /// Name of the Lease [default: the component's name]
    #[arg(long, value_name = "NAME", help_heading = "Leader election")]
    leader_elect_resource_name: Option<String>,
    /// How long candidates wait after the last renewal before taking over the lease [default: 15s]
    #[arg(long, value_parser = duration::parse, value_name = "DURATION", help_heading = "Leader election")]
    leader_elect_lease_duration: Option<Duration>,
    /// How long the leader tries to renew the lease before it stops leading [default: 10s]
    #[arg(long, value_parser = duration::parse, value_name = "DURATION", help_heading = "Leader election")]
    leader_elect_renew_deadline: Option<Duration>,
    /// Interval between attempts to acquire or renew the lease [default: 2s]
    #[arg(long, value_parser = duration::parse, value_name = "DURATION", help_heading = "Leader election")]
    leader_elect_retry_period: Option<Duration>,
}

/// Builds a component's default leader election settings for an identity.
type Defaults = fn(&str) -> LeaderElectionConfig;

fn resolve(
    settings: ElectionSettings,
    defaults: LeaderElectionConfig,
) -> Result<Option<LeaderElectionConfig>> {
    settings.config(defaults).map_err(anyhow::Error::msg).context("invalid leader election settings")
}

impl ElectionFlags {
    fn settings(&self) -> ElectionSettings {
        ElectionSettings {
            leader_elect: self.leader_elect,
            namespace: self.leader_elect_resource_namespace.clone(),
            name: self.leader_elect_resource_name.clone(),
            lease_duration: self.leader_elect_lease_duration,
            renew_deadline: self.leader_elect_renew_deadline,
            retry_period: self.leader_elect_retry_period,
        }
    }

    /// The settings of a standalone component: flags override the file, which overrides the defaults.
    pub(super) fn config(
        &self,
        file: ElectionSettings,
        defaults: Defaults,
    ) -> Result<Option<LeaderElectionConfig>> {
        // Hostname and PID are unique among the candidates.
        resolve(self.settings().or(file), defaults(&format!("{}_{}", hostname()?, std::process::id())))
    }

    /// The settings of a server's component. A single server holds an election only if it has any setting for one.
    pub(crate) fn embedded(
        &self,
        file: ElectionSettings,
        defaults: LeaderElectionConfig,
        is_clustered: bool,
    ) -> Result<Option<LeaderElectionConfig>> {
        let mut settings = self.settings().or(file);
        if is_clustered && settings.leader_elect.replace(true) == Some(false) {
            let component = &defaults.name;
            tracing::warn!("{component}: leader-elect=false has no effect: HA servers always elect a leader");
        }
        if settings == ElectionSettings::default() { Ok(None) } else { resolve(settings, defaults) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        election: ElectionFlags,
    }

    /// Namespace, name and duration of the lease that a scheduler with these flags and such a file takes.
    fn lease(flags: &[&str], file: ElectionSettings) -> Result<Option<String>> {
        let command = Command::try_parse_from([&["part"], flags].concat())?;
        let Some(config) = command.election.config(file, isopod_scheduler::leader_election)? else {
            return Ok(None);
        };
        assert!(config.identity.ends_with(&format!("_{}", std::process::id())), "{}", config.identity);
        Ok(Some(format!("{}/{} {:?}", config.namespace, config.name, config.lease_duration)))
    }

    #[test]
    fn leader_election_flags_override_the_file_and_the_defaults() {
        let none = ElectionSettings::default;
        let named = || ElectionSettings { name: Some("filed".into()), ..none() };
        let off = || ElectionSettings { leader_elect: Some(false), ..none() };
        let other = ["--leader-elect-resource-namespace=team", "--leader-elect-resource-name=second"];
        for (flags, file, want) in [
            (&[][..], none(), Some("kube-system/kube-scheduler 15s")),
            (&["--leader-elect=false"], none(), None),
            (&other, named(), Some("team/second 15s")),
            (&["--leader-elect-lease-duration=1m"], named(), Some("kube-system/filed 60s")),
            (&[], off(), None),
            (&["--leader-elect"], off(), Some("kube-system/kube-scheduler 15s")),
        ] {
            assert_eq!(lease(flags, file).expect("valid").as_deref(), want, "{flags:?}");
        }
        for wrong in [
            "--leader-elect-lease-duration=5s",
            "--leader-elect-retry-period=10s",
            "--leader-elect-retry-period=soon",
        ] {
            assert!(lease(&[wrong], none()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ha_servers_always_elect_and_a_single_server_on_request() {
        for (flag, is_clustered, seconds) in [
            (None, false, None),
            (None, true, Some(15)),
            (Some("--leader-elect=false"), false, None),
            (Some("--leader-elect=false"), true, Some(15)),
            (Some("--leader-elect-lease-duration=60s"), false, Some(60)),
        ] {
            let flags = Command::parse_from(["part"].into_iter().chain(flag)).election;
            let defaults = isopod_scheduler::leader_election("n");
            let config = flags.embedded(ElectionSettings::default(), defaults, is_clustered).unwrap();
            assert_eq!(config.map(|config| config.lease_duration.as_secs()), seconds, "{flag:?}");
        }
    }
}
