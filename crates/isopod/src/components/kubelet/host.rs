//! Kubelet flags for what it shares with other software on the host: the cgroup driver, the log directory and
//! the trace collector.

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_kubelet::{CgroupDriver, Config};
use std::path::PathBuf;

/// Flags that are not set keep the kubelet's defaults.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct HostFlags {
    /// cgroupfs or systemd; applies only if the container runtime does not report its driver [default: cgroupfs]
    #[arg(long, value_name = "DRIVER", help_heading = "Container runtime")]
    cgroup_driver: Option<String>,
    /// Directory for the logs of pods; upstream's podLogsDir [default: /var/log/pods]
    #[arg(long, value_name = "DIR", help_heading = "Container runtime")]
    pod_logs_dir: Option<PathBuf>,
    /// OTLP gRPC collector for OpenTelemetry traces; upstream's tracing.endpoint [default: localhost:4317]
    #[arg(long, value_name = "ADDRESS", help_heading = "Tracing")]
    tracing_endpoint: Option<String>,
    /// How many in a million operations are traced; upstream's tracing.samplingRatePerMillion [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = "Tracing")]
    tracing_sampling_rate_per_million: Option<i64>,
}

impl HostFlags {
    /// Applies the flags.
    pub(super) fn apply(&self, config: &mut Config) -> Result<()> {
        config.cgroup_driver = match self.cgroup_driver.as_deref() {
            None | Some("" | "cgroupfs") => CgroupDriver::Cgroupfs,
            Some("systemd") => CgroupDriver::Systemd,
            Some(other) => bail!("--cgroup-driver: {other:?} is neither cgroupfs nor systemd"),
        };
        if let Some(dir) = self.pod_logs_dir.as_ref().filter(|dir| !dir.as_os_str().is_empty()) {
            ensure!(dir.is_absolute(), "--pod-logs-dir: {} is not an absolute path", dir.display());
            config.host_paths.get_or_insert_default().pod_logs.clone_from(dir);
        }
        let (endpoint, rate) = (self.tracing_endpoint.as_deref(), self.tracing_sampling_rate_per_million);
        if endpoint.is_some() || rate.is_some() {
            let tracing = isopod_component_server::traces::Config::new(endpoint, rate);
            let flag = if matches!(tracing, Err(isopod_component_server::traces::Error::Rate(_))) {
                "--tracing-sampling-rate-per-million"
            } else {
                "--tracing-endpoint"
            };
            config.tracing = Some(tracing.context(flag)?);
        }
        Ok(())
    }
}
