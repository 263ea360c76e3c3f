//! `isopod kube-proxy`.

use anyhow::Result;
use clap::Args;
use isopod_proxy::Config;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// KubeProxyConfiguration file; command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of the node [default: the hostname]
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// Pod CIDRs of the cluster
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Networking")]
    cluster_cidr: Vec<ipnet::IpNet>,
    /// kube-proxy mode: nftables, or userspace to proxy connections in this process; iptables and ipvs select the
    /// default [default: nftables if available, else userspace]
    #[arg(long, value_name = "MODE", help_heading = "Networking")]
    proxy_mode: Option<String>,
    /// Masquerade (SNAT) all traffic to Service cluster IPs
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Networking")]
    masquerade_all: bool,
    /// Address to serve /healthz and /livez on
    #[arg(
        long,
        default_value = "0.0.0.0:10256",
        value_name = "IP:PORT",
        help_heading = "Health and metrics"
    )]
    healthz_bind_address: SocketAddr,
    /// Address to serve /metrics on
    #[arg(long, default_value = "127.0.0.1:10249")]
    #[arg(value_name = "IP:PORT", help_heading = "Health and metrics")]
    metrics_bind_address: SocketAddr,
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    super::upstream::log_config_file(flags.config.as_deref());
    let mode = crate::flags::proxy_mode(flags.proxy_mode.as_deref())?;
    let node_name = match flags.hostname_override {
        Some(name) => name,
        None => crate::config::hostname()?,
    };
    let config = Config {
        mode,
        cluster_cidrs: flags.cluster_cidr,
        masquerade_all: flags.masquerade_all,
        healthz_bind_address: Some(flags.healthz_bind_address),
        metrics_bind_address: Some(flags.metrics_bind_address),
        ..Config::new(node_name)
    };
    let client = super::client(&flags.kubeconfig).await?;
    crate::shutdown::until_signal(async |shutdown| {
        let mut parts = tokio::task::JoinSet::new();
        // Routes to other nodes' pods only need to read Nodes, which kube-proxy may. WireGuard needs more permissions.
        let (node, ranges) = (&config.node_name, &config.cluster_cidrs);
        crate::agent::run_routes(client.clone(), node, ranges, None, &mut parts, &shutdown);
        Ok(isopod_proxy::run(config, client, shutdown).await?)
    })
    .await
}
