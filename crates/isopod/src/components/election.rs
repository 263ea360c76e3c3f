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

impl ElectionFlags {
    /// The component's leader election settings: flags override the file, which overrides the defaults that `part`
    /// builds for an identity.
    pub(super) fn config(
        self,
        file: ElectionSettings,
        part: fn(&str) -> LeaderElectionConfig,
    ) -> Result<Option<LeaderElectionConfig>> {
        let flags = ElectionSettings {
            leader_elect: self.leader_elect,
            namespace: self.leader_elect_resource_namespace,
            name: self.leader_elect_resource_name,
            lease_duration: self.leader_elect_lease_duration,
            renew_deadline: self.leader_elect_renew_deadline,
            retry_period: self.leader_elect_retry_period,
        };
        // Hostname and PID are unique among the candidates.
        let part = part(&format!("{}_{}", hostname()?, std::process::id()));
        flags.or(file).config(part).map_err(anyhow::Error::msg).context("invalid leader election settings")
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
}
