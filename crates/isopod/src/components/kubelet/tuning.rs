//! Upstream kubelet flags that only `isopod kubelet` has, on top of the common node flags. A server or agent takes them
//! from `--kubelet-config`.

use super::host::HostFlags;
use super::manifest_url::ManifestUrlFlags;
use super::resource_managers::Placing;
use super::resources::Resources;
use super::shutdown::Shutdown;
use anyhow::Result;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use isopod_api::quantity::Quantity;
use isopod_kubelet::{Config, SystemLogs};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// Flags that are not set keep the kubelet's defaults.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct Tuning {
    /// Parent cgroup of the pod cgroups [default: the root cgroup]
    #[arg(long, value_name = "CGROUP", help_heading = "Container runtime")]
    cgroup_root: Option<String>,
    /// Absolute name of the container runtime's cgroup, e.g. /system.slice/containerd.service; its usage is reported as
    /// the system container `runtime`
    #[arg(long, value_name = "CGROUP", help_heading = "Container runtime")]
    runtime_cgroups: Option<String>,
    /// Timeout of container runtime calls, except pulls, streams and container creation [default: 2m]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Container runtime")]
    runtime_request_timeout: Option<Duration>,
    /// Longest crash loop back-off, from 1s to 5m; upstream's crashLoopBackOff.maxContainerRestartPeriod [default: 5m]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Container runtime")]
    max_container_restart_period: Option<Duration>,
    /// Enforce CPU limits with CFS quotas [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Container runtime")]
    cpu_cfs_quota: Option<bool>,
    /// CFS period of CPU limits, from 1ms to 1s [default: 100ms]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Container runtime")]
    cpu_cfs_quota_period: Option<Duration>,
    /// Maximum number of pods per CPU, within --max-pods; 0 means no limit [default: 0]
    #[arg(long, value_name = "N", help_heading = "Node")]
    pods_per_core: Option<u32>,
    /// Maximum number of images in the node status; -1 means no limit [default: 50]
    #[arg(long, allow_negative_numbers = true, value_name = "N", help_heading = "Node")]
    node_status_max_images: Option<i32>,
    /// Duration of the node's Lease; the kubelet renews the Lease after a quarter of this time; upstream's
    /// nodeLeaseDurationSeconds [default: 40]
    #[arg(long, value_name = "SECONDS", help_heading = "Node")]
    node_lease_duration_seconds: Option<u16>,
    /// Run the HTTPS server, which logs, exec and metrics need [default: true, unless there is no API server]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Serving and certificates")]
    enable_server: Option<bool>,
    /// Serve logs, exec, attach, port-forward and checkpoints [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Serving and certificates")]
    enable_debugging_handlers: Option<bool>,
    /// Create the Node object; if false, wait until another client creates it [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Node")]
    register_node: Option<bool>,
    /// Serve the node's logs at /logs/; upstream's enableSystemLogHandler [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Node")]
    enable_system_log_handler: Option<bool>,
    /// Maximum number of log files per container [default: 5]
    #[arg(long, value_name = "N", help_heading = "Container runtime")]
    container_log_max_files: Option<usize>,
    /// Size at which a container log is rotated [default: 10Mi]
    #[arg(long, value_parser = bytes, value_name = "SIZE", help_heading = "Container runtime")]
    container_log_max_size: Option<u64>,
    /// Interval at which the sizes of container logs are checked, at least 3s [default: 10s]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Container runtime")]
    container_log_monitor_interval: Option<Duration>,
    /// How long a pressure condition is still reported after the pressure ends [default: 5m]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Eviction")]
    eviction_pressure_transition_period: Option<Duration>,
    /// IP address of the plain HTTP /healthz endpoint
    #[arg(long, default_value = "127.0.0.1", value_name = "IP", help_heading = "Serving and certificates")]
    healthz_bind_address: Option<IpAddr>,
    /// Port of the /healthz endpoint; 0 disables it
    #[arg(long, default_value = "10248", value_name = "PORT", help_heading = "Serving and certificates")]
    healthz_port: Option<u16>,
    /// Disk usage at which image garbage collection starts [default: 85]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100))]
    #[arg(value_name = "PERCENT", help_heading = "Images and registries")]
    image_gc_high_threshold: Option<u8>,
    /// Disk usage at which image garbage collection stops [default: 80]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100))]
    #[arg(value_name = "PERCENT", help_heading = "Images and registries")]
    image_gc_low_threshold: Option<u8>,
    /// Minimum time an image must be unused before it is garbage collected [default: 2m]
    #[arg(long, value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Images and registries")]
    minimum_image_ttl_duration: Option<Duration>,
    /// Time after which an unused image is garbage collected; upstream's imageMaximumGCAge [default: no limit]
    #[arg(long, value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Images and registries")]
    image_maximum_gc_age: Option<Duration>,
    /// Maximum number of parallel image pulls [default: 3]
    #[arg(long, value_name = "N", help_heading = "Images and registries")]
    max_parallel_image_pulls: Option<usize>,
    /// Pull one image at a time [default: false]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Images and registries")]
    serialize_image_pulls: Option<bool>,
    /// Interval at which the node status is computed [default: 10s]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Node")]
    node_status_update_frequency: Option<Duration>,
    /// Interval at which an unchanged node status is reported [default: 5m]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Node")]
    node_status_report_frequency: Option<Duration>,
    /// Maximum number of processes per pod; -1 means no limit [default: 4096]
    #[arg(long, allow_negative_numbers = true, value_name = "N", help_heading = "Node")]
    pod_max_pids: Option<i64>,
    /// Resolver configuration on which the pods' resolv.conf is based; empty for none [default: the node's own]
    #[arg(long, value_parser = OsStringValueParser::new().map(PathBuf::from))]
    #[arg(value_name = "FILE", help_heading = "Networking")]
    resolv_conf: Option<PathBuf>,
    /// Use the RuntimeDefault seccomp profile for containers that specify none [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Container runtime")]
    seccomp_default: Option<bool>,
    #[command(flatten)]
    host: HostFlags,
    #[command(flatten)]
    url_pods: ManifestUrlFlags,
    #[command(flatten)]
    placing: Placing,
    #[command(flatten)]
    resources: Resources,
    #[command(flatten)]
    shutdown: Shutdown,
}

fn bytes(text: &str) -> Result<u64> {
    let bad = || anyhow::anyhow!("{text:?} is not a size such as 10Mi");
    let quantity: Quantity = text.parse().map_err(|_| bad())?;
    u64::try_from(quantity.value()).map_err(|_| bad())
}

impl Tuning {
    /// Whether static pods are fetched from a URL.
    pub(super) fn has_manifest_url(&self) -> bool {
        self.url_pods.url().is_some()
    }

    /// Applies the flags.
    pub(crate) fn apply(&self, config: &mut Config) -> Result<()> {
        fn set<T: Clone>(place: &mut T, value: &Option<T>) {
            if let Some(value) = value {
                place.clone_from(value);
            }
        }
        set(&mut config.cgroup_root, &self.cgroup_root);
        if let Some(group) = self.runtime_cgroups.as_deref().filter(|group| !group.is_empty()) {
            config.runtime_cgroup = Some(format!("/{}", group.trim_matches('/')));
        }
        set(&mut config.container_log_max_files, &self.container_log_max_files);
        set(&mut config.container_log_max_bytes, &self.container_log_max_size);
        set(&mut config.container_log_monitor_interval, &self.container_log_monitor_interval);
        set(&mut config.eviction.pressure_transition, &self.eviction_pressure_transition_period);
        set(&mut config.image_gc.high_percent, &self.image_gc_high_threshold);
        set(&mut config.image_gc.low_percent, &self.image_gc_low_threshold);
        set(&mut config.image_gc.minimum_age, &self.minimum_image_ttl_duration);
        set(&mut config.image_gc.maximum_age, &self.image_maximum_gc_age);
        set(&mut config.max_container_restart_period, &self.max_container_restart_period);
        set(
            &mut config.runtime_request_timeout,
            &self.runtime_request_timeout.filter(|timeout| !timeout.is_zero()),
        );
        set(&mut config.parallel_image_pulls, &self.max_parallel_image_pulls);
        set(&mut config.node_status_update, &self.node_status_update_frequency);
        set(&mut config.node_status_report, &self.node_status_report_frequency);
        set(&mut config.pod_pids_limit, &self.pod_max_pids);
        set(&mut config.resolv_conf, &self.resolv_conf);
        set(&mut config.seccomp_default, &self.seccomp_default);
        set(&mut config.enable_debugging_handlers, &self.enable_debugging_handlers);
        set(&mut config.register_node, &self.register_node);
        set(&mut config.pods_per_core, &self.pods_per_core);
        let images = self.node_status_max_images.map(|count| usize::try_from(count).unwrap_or(usize::MAX));
        set(&mut config.node_status_max_images, &images);
        let period = self.cpu_cfs_quota_period.or(config.cpu_quota_period);
        config.cpu_quota_period = period.filter(|_| self.cpu_cfs_quota != Some(false));
        if let Some(seconds) = self.node_lease_duration_seconds.filter(|seconds| *seconds > 0) {
            config.lease_duration_seconds = seconds.into();
            config.lease_renew = Duration::from_secs(seconds.into()) / 4;
        }
        if self.serialize_image_pulls == Some(true) && self.max_parallel_image_pulls.is_none() {
            config.parallel_image_pulls = 1;
        }
        config.enable_server = self.enable_server != Some(false);
        if self.enable_system_log_handler == Some(false) {
            config.system_logs = SystemLogs::Disabled;
        }
        let port = Some(self.healthz_port.unwrap_or(10248)).filter(|port| *port != 0);
        let address = self.healthz_bind_address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        config.healthz = port.map(|port| SocketAddr::new(address, port));
        self.host.apply(config)?;
        self.url_pods.apply(config)?;
        self.placing.apply(&mut config.placing)?;
        self.shutdown
            .apply(&mut config.shutdown, std::env::var("DBUS_SYSTEM_BUS_ADDRESS").ok().as_deref())?;
        self.resources.apply(config)
    }
}
