//! `isopod kube-controller-manager`.

mod api_server_names;
pub(crate) mod certificate_signer;
pub(crate) mod token_signer;

use super::election::ElectionFlags;
use super::feature_gates;
use super::serving::{self, ServingFlags};
use anyhow::{Context, Result, bail};
use certificate_signer::SigningCas;
use clap::Args;
use isopod_apiserver::Gate;
use isopod_apiserver::authn::ServiceAccountTokens;
use isopod_cli::flag_file;
use isopod_cli::tls_files::TlsFile;
use isopod_client::{ElectionSettings, Informers, SystemClock};
use isopod_controller_manager::{
    Accounts, Autoscaling, CertificateSigner, Config, TokenSigner, leader_election, without_credentials,
};
use isopod_daemon::shutdown::until_signal;
use isopod_pki::Authority;
use isopod_pki::reload::Reloading;
use std::path::PathBuf;
use std::sync::Arc;
use token_signer::Signer;

/// Upstream's port for health checks and metrics.
pub(super) const PORT: u16 = 10257;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Controllers to run, by their upstream names or aliases: * for those that are on by default, NAME to enable one,
    /// -NAME to disable one
    #[arg(long, value_delimiter = ',', default_value = "*", allow_hyphen_values = true, value_name = "LIST")]
    controllers: Vec<String>,
    /// Allocate a pod CIDR to each node
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Node CIDR allocation")]
    allocate_node_cidrs: bool,
    /// Pod CIDR of the cluster, or an IPv4 and an IPv6 CIDR for dual-stack
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Node CIDR allocation")]
    cluster_cidr: Vec<ipnet::IpNet>,
    /// Prefix length of a node's pod CIDR; applies to IPv4 in a dual-stack cluster [default: 24 for IPv4, 64 for IPv6]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    node_cidr_mask_size: Option<u8>,
    /// Prefix length of a node's IPv4 pod CIDR [default: 24]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Prefix length of a node's IPv6 pod CIDR [default: 64]
    #[arg(long, value_name = "N", help_heading = "Node CIDR allocation")]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// Service CIDR, or one per IP family, which the nodes' pod CIDRs must not overlap
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Node CIDR allocation")]
    service_cluster_ip_range: Vec<ipnet::IpNet>,
    /// CA bundle published to every namespace for pods
    #[arg(long, value_name = "FILE", help_heading = "Service accounts")]
    root_ca_file: Option<PathBuf>,
    /// Private key that signs tokens in Secrets of type kubernetes.io/service-account-token; without it, these Secrets
    /// are not populated
    #[arg(long, value_name = "FILE", help_heading = "Service accounts")]
    service_account_private_key_file: Option<PathBuf>,
    /// CA certificate that signs CertificateSigningRequests (CSRs); without any signing CA, CSRs are approved but left
    /// to an external signer
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-cert-file
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_key_file: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kube-apiserver-client signer [default: --cluster-signing-cert-file]
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kube_apiserver_client_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kube-apiserver-client-cert-file
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kube_apiserver_client_key_file: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kube-apiserver-client-kubelet signer [default: --cluster-signing-cert-file]
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kubelet_client_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kubelet-client-cert-file
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kubelet_client_key_file: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kubelet-serving signer [default: --cluster-signing-cert-file]
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kubelet_serving_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kubelet-serving-cert-file
    #[arg(long, value_name = "FILE", help_heading = "Certificate signing")]
    cluster_signing_kubelet_serving_key_file: Option<PathBuf>,
    /// Maximum lifetime of signed certificates
    #[arg(long, default_value = "8760h", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Certificate signing")]
    cluster_signing_duration: std::time::Duration,
    #[command(flatten)]
    election: ElectionFlags,
    /// How long a node may miss heartbeats before it is marked Unknown
    #[arg(long, default_value = "50s", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Node lifecycle")]
    node_monitor_grace_period: std::time::Duration,
    /// Interval between node health checks
    #[arg(long, default_value = "5s", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Node lifecycle")]
    node_monitor_period: std::time::Duration,
    /// How long a new node may go without a first heartbeat before it is marked Unknown
    #[arg(long, default_value = "1m", value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Node lifecycle")]
    node_startup_grace_period: std::time::Duration,
    /// Failed nodes per second from which pods are evicted while their zone is healthy
    #[arg(long, default_value_t = 0.1, value_name = "RATE", help_heading = "Node lifecycle")]
    node_eviction_rate: f64,
    /// Failed nodes per second from which pods are evicted while their zone is large and unhealthy
    #[arg(long, default_value_t = 0.01, value_name = "RATE", help_heading = "Node lifecycle")]
    secondary_node_eviction_rate: f64,
    /// Number of nodes above which a zone is large; nothing is evicted from a smaller zone that is unhealthy
    #[arg(long, default_value_t = 50, value_name = "N", help_heading = "Node lifecycle")]
    large_cluster_size_threshold: usize,
    /// Fraction of nodes, and at least three, that must be not ready for a zone to be unhealthy
    #[arg(long, default_value_t = 0.55, value_name = "RATIO", help_heading = "Node lifecycle")]
    unhealthy_zone_threshold: f64,
    /// How long a generated token Secret may be unused before it is invalidated, and then before it is deleted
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
    /// Number of terminated pods to keep before the oldest are garbage collected
    #[arg(long, default_value_t = 12_500, value_name = "N")]
    terminated_pod_gc_threshold: i64,
    /// Never force-detach a volume from a node that is not ready while its kubelet last reported the volume in use
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Node lifecycle")]
    disable_force_detach_on_timeout: bool,
    /// Use a separate service account for each controller
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Service accounts")]
    use_service_account_credentials: bool,
    /// Feature gates to enable or disable, e.g. MaxUnavailableStatefulSet=true; the API server needs the same gates
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    feature_gates: Vec<String>,
    #[command(flatten)]
    serving: ServingFlags,
}

/// The signing CAs given by the flags.
fn signing_cas(flags: &Flags) -> Result<SigningCas> {
    let load = |flag: &str, cert: &Option<PathBuf>, key: &Option<PathBuf>| match (cert, key) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => {
            let (cert, key) = (cert.clone(), key.clone());
            let (cert_flag, key_flag) = (format!("{flag}-cert-file"), format!("{flag}-key-file"));
            Reloading::new(move |files| {
                let cert_pem = flag_file::text(&cert_flag, files.add(&cert))?;
                let key_pem = flag_file::text(&key_flag, files.add(&key))?;
                anyhow::Ok(Arc::new(Authority::from_pem((&cert, &cert_pem), (&key, &key_pem))?))
            })
            .map(|authority| Some(Arc::new(authority)))
            .with_context(|| format!("--{flag}-cert-file, --{flag}-key-file"))
        }
        _ => bail!("--{flag}-cert-file and --{flag}-key-file must be specified together"),
    };
    let f = flags;
    let all = load("cluster-signing", &f.cluster_signing_cert_file, &f.cluster_signing_key_file)?;
    let of = |signer: &str, cert, key| {
        Ok::<_, anyhow::Error>(load(&format!("cluster-signing-{signer}"), cert, key)?.or_else(|| all.clone()))
    };
    Ok(SigningCas {
        client: of(
            "kube-apiserver-client",
            &f.cluster_signing_kube_apiserver_client_cert_file,
            &f.cluster_signing_kube_apiserver_client_key_file,
        )?,
        kubelet_client: of(
            "kubelet-client",
            &f.cluster_signing_kubelet_client_cert_file,
            &f.cluster_signing_kubelet_client_key_file,
        )?,
        kubelet_serving: of(
            "kubelet-serving",
            &f.cluster_signing_kubelet_serving_cert_file,
            &f.cluster_signing_kubelet_serving_key_file,
        )?,
    })
}

/// The IPv4 and IPv6 node CIDR mask sizes. Upstream exits if a single size is given for a dual-stack cluster; here it
/// applies to IPv4, since no size suits both.
fn masks(flags: &Flags) -> (u8, u8) {
    let one = flags.node_cidr_mask_size;
    let both = flags.cluster_cidr.len() > 1;
    if both && one.is_some() {
        tracing::warn!(
            "--node-cidr-mask-size applies only to IPv4 in a dual-stack cluster: use \
             --node-cidr-mask-size-ipv4 and --node-cidr-mask-size-ipv6"
        );
    }
    (
        flags.node_cidr_mask_size_ipv4.or(one).unwrap_or(24),
        flags.node_cidr_mask_size_ipv6.or(one.filter(|_| !both)).unwrap_or(64),
    )
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    let root_ca = flags.root_ca_file.as_deref().filter(|path| !super::is_empty(path));
    let root_ca = root_ca.map(|path| TlsFile::new("root-ca-file", path).bundle()).transpose()?;
    let token_signer = match &flags.service_account_private_key_file {
        Some(path) => {
            let key = super::read("service-account-private-key-file", path)?;
            // The issuer of these tokens does not depend on how the API server is called.
            let tokens = ServiceAccountTokens::new("", &[], &key, &[])
                .with_context(|| format!("--service-account-private-key-file: {}", path.display()))?;
            Some(Arc::new(Signer::new(tokens)) as Arc<dyn TokenSigner>)
        }
        None => None,
    };
    let certificate_signer = Some(Arc::new(signing_cas(&flags)?) as Arc<dyn CertificateSigner>);
    let (node_cidr_mask_size_ipv4, node_cidr_mask_size_ipv6) = masks(&flags);
    // The first entry that names a controller decides.
    let without_collector =
        (!flags.enable_garbage_collector).then(|| "-garbage-collector-controller".to_owned());
    let config = Config {
        controllers: without_collector.into_iter().chain(flags.controllers).collect(),
        standalone: true,
        api_server_lookup: Some(api_server_names::lookup(flags.kubeconfig.clone())),
        leader_elect: flags.election.config(ElectionSettings::default(), leader_election)?,
        allocate_node_cidrs: flags.allocate_node_cidrs,
        cluster_cidrs: flags.cluster_cidr,
        node_cidr_mask_size_ipv4,
        node_cidr_mask_size_ipv6,
        service_cidrs: flags.service_cluster_ip_range,
        node_monitor_period: flags.node_monitor_period,
        node_monitor_grace_period: flags.node_monitor_grace_period,
        node_startup_grace_period: flags.node_startup_grace_period,
        node_eviction_rate: flags.node_eviction_rate,
        secondary_node_eviction_rate: flags.secondary_node_eviction_rate,
        large_cluster_size_threshold: flags.large_cluster_size_threshold,
        unhealthy_zone_threshold: flags.unhealthy_zone_threshold,
        legacy_token_clean_up_period: flags.legacy_service_account_token_clean_up_period,
        terminated_pod_gc_threshold: flags.terminated_pod_gc_threshold,
        force_detach_on_timeout: !flags.disable_force_detach_on_timeout,
        root_ca,
        token_signer,
        certificate_signer,
        certificate_life: flags.cluster_signing_duration,
        autoscaling: Autoscaling {
            sync_period: flags.horizontal_pod_autoscaler_sync_period,
            tolerance: flags.horizontal_pod_autoscaler_tolerance,
            downscale_stabilization: flags.horizontal_pod_autoscaler_downscale_stabilization,
            cpu_initialization: flags.horizontal_pod_autoscaler_cpu_initialization_period,
            initial_readiness_delay: flags.horizontal_pod_autoscaler_initial_readiness_delay,
        },
        max_unavailable_stateful_set: feature_gates::parse(&flags.feature_gates)?
            .has(Gate::MaxUnavailableStatefulSet),
        ..Config::default()
    };
    config.validate()?;
    feature_gates::warn_about_ignored(&flags.feature_gates);
    let client = super::client(&flags.kubeconfig, isopod_client::Component::ControllerManager).await?;
    let own = flags.use_service_account_credentials;
    let path = flags.kubeconfig.clone();
    let serving_flags = flags.serving.clone();
    until_signal(async |shutdown| {
        serving::start(
            &serving_flags,
            "kube-controller-manager",
            isopod_metrics::Target::ControllerManager,
            None,
            PORT,
            client.clone(),
            shutdown.clone(),
        )
        .await?;
        let clients: isopod_controller_manager::Clients = if own {
            let bare = without_credentials(&path).await.context("--kubeconfig")?;
            let accounts = Accounts::new(client.clone(), bare, Arc::new(SystemClock), shutdown.clone());
            Arc::new(move |name: &str| accounts.client(name))
        } else {
            let client = client.clone();
            Arc::new(move |_: &str| client.clone())
        };
        let informers = Informers::new(client.clone(), shutdown.clone());
        Ok(isopod_controller_manager::run(config, clients, informers, shutdown).await?)
    })
    .await
    .context("kube-controller-manager")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    #[test]
    fn node_cidr_mask_sizes_follow_the_flags_per_family() {
        for (line, want) in [
            (&["--cluster-cidr=10.42.0.0/16,fd42::/48"][..], (24, 64)),
            (&["--cluster-cidr=10.42.0.0/16,fd42::/48", "--node-cidr-mask-size=25"], (25, 64)),
            (&["--cluster-cidr=10.42.0.0/16,fd42::/48", "--node-cidr-mask-size-ipv6=72"], (24, 72)),
            (&["--cluster-cidr=10.42.0.0/16", "--node-cidr-mask-size=25"], (25, 25)),
            (&["--cluster-cidr=fd42::/48", "--node-cidr-mask-size=60"], (60, 60)),
        ] {
            let words = ["isopod", "kube-controller-manager", "--kubeconfig=k"].iter().chain(line);
            let Command::KubeControllerManager(flags) = Cli::try_parse_from(words).expect("flags").command
            else {
                panic!("a controller manager")
            };
            assert_eq!(masks(&flags.args), want, "{line:?}");
        }
    }
}
