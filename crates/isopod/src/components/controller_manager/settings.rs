//! The controller manager's flags that `isopod server` takes only through `--kube-controller-manager-arg`.

use crate::components::election::ElectionFlags;
use crate::components::serving::ServingFlags;
use clap::Args;
use isopod_cli::flags::Switch;
use isopod_controller_manager::{Autoscaling, Config};

/// The settings that mean the same in a standalone and in an embedded controller manager.
#[derive(Args, Debug, Clone)]
pub(crate) struct Settings {
    /// Allocate a pod CIDR to each node [default: false]
    #[arg(long, optional_switch(), help_heading = "Node CIDR allocation")]
    allocate_node_cidrs: Option<bool>,
    /// Prefix length of a node's pod CIDR; applies to IPv4 in a dual-stack cluster [default: 24 for IPv4, 64 for IPv6]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    pub(crate) node_cidr_mask_size: Option<u8>,
    /// Prefix length of a node's IPv4 pod CIDR [default: 24]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Prefix length of a node's IPv6 pod CIDR [default: 64]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// Maximum lifetime of signed certificates
    #[arg(long, default_value = "8760h", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Certificate signing")]
    cluster_signing_duration: std::time::Duration,
    #[command(flatten)]
    pub(crate) election: ElectionFlags,
    /// Interval between node health checks
    #[arg(long, default_value = "5s", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Node lifecycle")]
    node_monitor_period: std::time::Duration,
    /// How long a new node may go without a first heartbeat before it is marked Unknown
    #[arg(long, default_value = "1m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Node lifecycle")]
    node_startup_grace_period: std::time::Duration,
    /// Rate at which pods are evicted from failed nodes in a healthy zone, in nodes per second
    #[arg(long, default_value_t = 0.1, value_name = "RATE", help_heading = "Node lifecycle")]
    node_eviction_rate: f64,
    /// Rate at which pods are evicted from failed nodes in a large, unhealthy zone, in nodes per second
    #[arg(long, default_value_t = 0.01, value_name = "RATE", help_heading = "Node lifecycle")]
    secondary_node_eviction_rate: f64,
    /// Number of nodes above which a zone is large; nothing is evicted from a smaller zone that is unhealthy
    #[arg(long, default_value_t = 50, value_name = "N", help_heading = "Node lifecycle")]
    large_cluster_size_threshold: usize,
    /// Fraction of a zone's nodes that must be not ready for the zone to count as unhealthy; at least three nodes must
    /// be not ready
    #[arg(long, default_value_t = 0.55, value_name = "RATIO", help_heading = "Node lifecycle")]
    unhealthy_zone_threshold: f64,
    /// How long a generated token Secret may be unused before it is invalidated; it is deleted after the same period
    /// again
    #[arg(long, default_value = "8760h", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Service accounts")]
    legacy_service_account_token_clean_up_period: std::time::Duration,
    /// Run the garbage collector, which deletes objects whose owners are gone
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, value_name = "BOOL")]
    enable_garbage_collector: bool,
    /// Interval between evaluations of an HPA's metrics
    #[arg(long, default_value = "15s", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Horizontal Pod Autoscaler (HPA)")]
    horizontal_pod_autoscaler_sync_period: std::time::Duration,
    /// Relative deviation of a metric from its target that does not trigger scaling
    #[arg(long, default_value_t = 0.1)]
    #[arg(value_name = "RATIO", help_heading = "Horizontal Pod Autoscaler (HPA)")]
    horizontal_pod_autoscaler_tolerance: f64,
    /// Stabilization window for scaling down: the highest recommendation within it applies
    #[arg(long, default_value = "5m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Horizontal Pod Autoscaler (HPA)")]
    horizontal_pod_autoscaler_downscale_stabilization: std::time::Duration,
    /// Period after a pod starts during which its CPU usage counts only once it is ready
    #[arg(long, default_value = "5m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Horizontal Pod Autoscaler (HPA)")]
    horizontal_pod_autoscaler_cpu_initialization_period: std::time::Duration,
    /// Period after a pod starts during which a change to unready is treated as never having been ready
    #[arg(long, default_value = "30s", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Horizontal Pod Autoscaler (HPA)")]
    horizontal_pod_autoscaler_initial_readiness_delay: std::time::Duration,
    /// Never force-detach a volume from a node that is not ready while its kubelet last reported the volume in use
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Node lifecycle")]
    disable_force_detach_on_timeout: bool,
    #[command(flatten)]
    pub(crate) serving: ServingFlags,
}

impl Settings {
    /// Applies the flags, except those for leader election and serving. `config` has the cluster's CIDRs.
    pub(crate) fn apply(&self, config: &mut Config) {
        if !self.enable_garbage_collector {
            // The first entry that names a controller decides.
            config.controllers.insert(0, "-garbage-collector-controller".to_owned());
        }
        config.allocate_node_cidrs = self.allocate_node_cidrs.unwrap_or(config.allocate_node_cidrs);
        self.apply_masks(config);
        config.certificate_life = self.cluster_signing_duration;
        config.node_monitor_period = self.node_monitor_period;
        config.node_startup_grace_period = self.node_startup_grace_period;
        config.node_eviction_rate = self.node_eviction_rate;
        config.secondary_node_eviction_rate = self.secondary_node_eviction_rate;
        config.large_cluster_size_threshold = self.large_cluster_size_threshold;
        config.unhealthy_zone_threshold = self.unhealthy_zone_threshold;
        config.legacy_token_clean_up_period = self.legacy_service_account_token_clean_up_period;
        config.force_detach_on_timeout = !self.disable_force_detach_on_timeout;
        config.autoscaling = Autoscaling {
            sync_period: self.horizontal_pod_autoscaler_sync_period,
            tolerance: self.horizontal_pod_autoscaler_tolerance,
            downscale_stabilization: self.horizontal_pod_autoscaler_downscale_stabilization,
            cpu_initialization: self.horizontal_pod_autoscaler_cpu_initialization_period,
            initial_readiness_delay: self.horizontal_pod_autoscaler_initial_readiness_delay,
        };
    }

    /// Upstream exits if a single mask size is given for a dual-stack cluster; here it applies to IPv4, since no size
    /// suits both.
    fn apply_masks(&self, config: &mut Config) {
        let (one, is_dual_stack) = (self.node_cidr_mask_size, config.cluster_cidrs.len() > 1);
        if is_dual_stack && one.is_some() {
            tracing::warn!(
                "--node-cidr-mask-size applies only to IPv4 in a dual-stack cluster: use \
                 --node-cidr-mask-size-ipv4 and --node-cidr-mask-size-ipv6"
            );
        }
        let ipv4 = self.node_cidr_mask_size_ipv4.or(one);
        let ipv6 = self.node_cidr_mask_size_ipv6.or(one.filter(|_| !is_dual_stack));
        config.node_cidr_mask_size_ipv4 = ipv4.unwrap_or(config.node_cidr_mask_size_ipv4);
        config.node_cidr_mask_size_ipv6 = ipv6.unwrap_or(config.node_cidr_mask_size_ipv6);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn node_cidr_mask_sizes_follow_the_flags_per_family() {
        for (cidrs, line, want) in [
            ("10.42.0.0/16,fd42::/48", &[][..], (24, 64)),
            ("10.42.0.0/16,fd42::/48", &["--node-cidr-mask-size=25"], (25, 64)),
            ("10.42.0.0/16,fd42::/48", &["--node-cidr-mask-size-ipv6=72"], (24, 72)),
            ("10.42.0.0/16", &["--node-cidr-mask-size=25"], (25, 25)),
            ("fd42::/48", &["--node-cidr-mask-size=60"], (60, 60)),
        ] {
            let cluster_cidrs = cidrs.split(',').map(|cidr| cidr.parse().unwrap()).collect();
            let mut config = Config { cluster_cidrs, ..Config::default() };
            parse::<Settings>(line).args.apply(&mut config);
            assert_eq!((config.node_cidr_mask_size_ipv4, config.node_cidr_mask_size_ipv6), want, "{line:?}");
        }
    }
}
