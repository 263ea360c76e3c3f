//! Feature gates of `isopod etcd`, and the flags that are experimental up to etcd 3.5, under both of their names.

use anyhow::{Result, bail};
use clap::{ArgAction, Args};
use std::time::Duration;

/// The flags.
#[derive(Args, Debug, Clone)]
pub(super) struct Features {
    /// Feature gates to enable or disable: InitialCorruptCheck=true, CompactHashCheck=true
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Corruption checks")]
    feature_gates: Vec<String>,
    /// Compare data with the other members before serving clients; same as the InitialCorruptCheck feature gate
    /// [default: false]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Corruption checks")]
    experimental_initial_corrupt_check: Option<bool>,
    /// Interval between the leader's corruption checks of all members; 0s disables them [default: 0s]
    #[arg(long, alias = "experimental-corrupt-check-time")]
    #[arg(value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Corruption checks")]
    corrupt_check_time: Option<Duration>,
    /// Compare the members' hashes after compactions; same as the CompactHashCheck feature gate
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Corruption checks")]
    experimental_compact_hash_check_enabled: bool,
    /// Interval between compaction hash checks
    #[arg(long, alias = "experimental-compact-hash-check-time")]
    #[arg(default_value = "1m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Corruption checks")]
    compact_hash_check_time: Duration,
    /// Accepted: leases are always checkpointed
    #[arg(long = "experimental-enable-lease-checkpoint", hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true, default_value_t = true, action = ArgAction::Set)]
    _lease_checkpoint: bool,
    /// Accepted: leases are always checkpointed
    #[arg(long = "experimental-enable-lease-checkpoint-persist", hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true, default_value_t = true, action = ArgAction::Set)]
    _lease_checkpoint_persist: bool,
    /// Idle time after which a watch that requested progress notifications receives one
    #[arg(long, alias = "experimental-watch-progress-notify-interval")]
    #[arg(default_value = "10m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Member")]
    watch_progress_notify_interval: Duration,
    /// Raft entries kept in memory for slow followers; overrides --snapshot-count [default: --snapshot-count]
    #[arg(long, alias = "experimental-snapshot-catchup-entries")]
    #[arg(value_name = "N", help_heading = "Clustering")]
    snapshot_catchup_entries: Option<usize>,
    /// Maximum number of learners; at most 1 is supported
    #[arg(long, alias = "experimental-max-learners", default_value_t = 1)]
    #[arg(value_name = "N", help_heading = "Clustering")]
    max_learners: usize,
    /// Disable fsync; a machine crash loses the most recent writes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Storage and limits")]
    unsafe_no_fsync: bool,
}

/// An upstream feature gate.
struct Gate {
    name: &'static str,
    /// Its fixed value in isopod; `None` if it can be toggled.
    fixed: Option<bool>,
}

const GATES: [Gate; 4] = [
    Gate { name: "InitialCorruptCheck", fixed: None },
    Gate { name: "CompactHashCheck", fixed: None },
    Gate { name: "LeaseCheckpoint", fixed: Some(true) },
    Gate { name: "LeaseCheckpointPersist", fixed: Some(true) },
];

impl Features {
    /// Whether a feature gate is enabled, if it is set.
    fn is_on(&self, name: &str) -> Result<Option<bool>> {
        let mut on = None;
        for pair in self.feature_gates.iter().filter(|pair| !pair.is_empty()) {
            let (gate, value) = crate::components::feature_gates::switch(pair)?;
            match GATES.iter().find(|known| known.name == gate) {
                None => {
                    let names: Vec<&str> = GATES.iter().map(|gate| gate.name).collect();
                    bail!("--feature-gates: unknown feature gate {gate}; known gates: {}", names.join(", "));
                }
                Some(Gate { fixed: Some(fixed), .. }) if *fixed != value => {
                    bail!("--feature-gates: {gate} is always {fixed}");
                }
                Some(_) if gate == name => on = Some(value),
                Some(_) => {}
            }
        }
        Ok(on)
    }

    /// Applies the flags.
    pub(super) fn apply(&self, config: &mut isopod_etcd::Config) -> Result<()> {
        if self.max_learners != 1 {
            bail!("--max-learners: at most one learner is supported");
        }
        if self.watch_progress_notify_interval.is_zero() {
            bail!("--watch-progress-notify-interval must be greater than 0s");
        }
        // Among booleans, true is the greatest and unset the least.
        let initial = self.experimental_initial_corrupt_check.max(self.is_on("InitialCorruptCheck")?);
        config.initial_corrupt_check = initial.unwrap_or(config.initial_corrupt_check);
        config.corrupt_check = self.corrupt_check_time.unwrap_or(config.corrupt_check);
        let compacted =
            self.experimental_compact_hash_check_enabled || self.is_on("CompactHashCheck")? == Some(true);
        if compacted && self.compact_hash_check_time.is_zero() {
            bail!("--compact-hash-check-time must be greater than 0s");
        }
        config.compact_hash_check = if compacted { self.compact_hash_check_time } else { Duration::ZERO };
        config.progress_interval = self.watch_progress_notify_interval;
        config.catch_up_entries = self.snapshot_catchup_entries.unwrap_or(config.catch_up_entries);
        config.fsync = !self.unsafe_no_fsync;
        if self.unsafe_no_fsync {
            tracing::warn!("--unsafe-no-fsync: writes are acknowledged before they reach the disk");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        features: Features,
    }

    fn config(args: &[&str]) -> Result<isopod_etcd::Config> {
        let features = CommandLine::try_parse_from(["etcd"].iter().chain(args))?.features;
        let mut config = isopod_etcd::Config::new("data");
        features.apply(&mut config)?;
        Ok(config)
    }

    #[test]
    fn experimental_flags_stable_flags_and_gates_are_equivalent() {
        let off = config(&[]).expect("no flags");
        assert!(
            !off.initial_corrupt_check && off.corrupt_check.is_zero() && off.compact_hash_check.is_zero()
        );
        assert_eq!(off.progress_interval, Duration::from_secs(600));
        for args in
            [&["--experimental-initial-corrupt-check=true"], &["--feature-gates=InitialCorruptCheck=true"]]
        {
            assert!(config(args).expect("a flag of upstream's").initial_corrupt_check);
        }
        for args in [&["--experimental-corrupt-check-time=1h30m"], &["--corrupt-check-time=90m"]] {
            assert_eq!(config(args).expect("a time").corrupt_check, Duration::from_secs(5400));
        }
        let gates = "--feature-gates=CompactHashCheck=true,LeaseCheckpoint=true";
        assert_eq!(config(&[gates]).expect("gates").compact_hash_check, Duration::from_secs(60));
        let old = ["--experimental-compact-hash-check-enabled", "--experimental-compact-hash-check-time=5m"];
        assert_eq!(config(&old).expect("flags").compact_hash_check, Duration::from_secs(300));
        let kubeadm = ["--experimental-watch-progress-notify-interval=5s", "--snapshot-catchup-entries=7"];
        let config = config(&kubeadm).expect("flags");
        assert_eq!((config.progress_interval, config.catch_up_entries), (Duration::from_secs(5), 7));
        assert!(config.fsync);
    }

    #[test]
    fn unsupported_gates_and_invalid_values_are_refused() {
        for (args, words) in [
            ("--feature-gates=LeaseCheckpoint=false", "always true"),
            ("--feature-gates=StopGRPCServiceOnDefrag=true", "unknown feature gate"),
            ("--feature-gates=InitialCorruptCheck", "not NAME=true"),
            ("--max-learners=2", "one learner"),
            ("--corrupt-check-time=never", "not a duration"),
        ] {
            let error = config(&[args]).expect_err(args);
            assert!(format!("{error:#}").contains(words), "{args}: {error:#}");
        }
    }
}
