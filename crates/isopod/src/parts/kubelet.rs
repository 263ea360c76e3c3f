//! `isopod kubelet`: the kubelet with the built-in runtime and pod network, or on another runtime.

use super::kubelet_reload::TlsFiles;
use super::kubelet_tuning::Tuning;
use crate::agent::start_on;
use crate::flags::{ComponentFlags, WorkerFlags};
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_client::{Clock, SystemClock};
use isopod_kubelet::certificates;
use isopod_pki::tls::{ClientTrust, ServingCertificate};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Lifetime of the kubelet's self-signed certificate.
const OWN_LIFE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Upstream's flags that are supported, and `--run-dir` and `--cluster-cidr` for the built-in runtime and network.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Kubeconfig for TLS bootstrapping, usually with a bootstrap token; if --kubeconfig does not exist, the kubelet
    /// requests a client certificate and writes that file
    #[arg(long, value_name = "FILE")]
    bootstrap_kubeconfig: Option<PathBuf>,
    /// KubeletConfiguration file; command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of KubeletConfiguration drop-in files (*.conf); later files override earlier ones
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// Name of the node [default: the hostname]
    #[arg(long, value_name = "NAME", help_heading = "Node")]
    hostname_override: Option<String>,
    /// IP addresses of this node [default: the address of the default route, else the first non-loopback address]
    #[arg(long, value_delimiter = ',', value_name = "IP", help_heading = "Node")]
    node_ip: Vec<IpAddr>,
    /// Directory for persistent state
    #[arg(long, default_value = crate::flags::DATA_DIR, value_name = "DIR")]
    root_dir: PathBuf,
    /// Directory for runtime state that need not survive a reboot
    #[arg(long, default_value = crate::flags::RUN_DIR, value_name = "DIR")]
    run_dir: PathBuf,
    /// IP address to listen on [default: all interfaces]
    #[arg(long, value_name = "IP", help_heading = "Serving and certificates")]
    address: Option<IpAddr>,
    /// Port to serve HTTPS on
    #[arg(long, default_value_t = 10250, value_name = "PORT", help_heading = "Serving and certificates")]
    port: u16,
    /// Serving certificate; reloaded when it changes if --rotate-server-certificates=false [default: requested
    /// with a CertificateSigningRequest]
    #[arg(long, requires = "tls_private_key_file")]
    #[arg(value_name = "FILE", help_heading = "Serving and certificates")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(long, requires = "tls_cert_file", value_name = "FILE", help_heading = "Serving and certificates")]
    tls_private_key_file: Option<PathBuf>,
    /// CA bundle that verifies client certificates; reloaded when it changes
    #[arg(long, value_name = "FILE", help_heading = "Serving and certificates")]
    client_ca_file: PathBuf,
    /// IP addresses of the cluster DNS service [default: the node's resolver]
    #[arg(long, value_delimiter = ',', value_name = "IP", help_heading = "Networking")]
    cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster
    #[arg(long, default_value = "cluster.local", value_name = "DOMAIN", help_heading = "Networking")]
    cluster_domain: String,
    #[command(flatten)]
    worker: WorkerFlags,
    /// Pod CIDRs of the whole cluster
    #[arg(long, value_delimiter = ',', default_value = "10.42.0.0/16")]
    #[arg(value_name = "CIDR", help_heading = "Networking")]
    cluster_cidr: Vec<ipnet::IpNet>,
    /// Pod CIDR of this node, or one per IP family, used until the control plane allocates one
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Networking")]
    pod_cidr: Vec<ipnet::IpNet>,
    /// Service CIDRs
    #[arg(long, value_delimiter = ',', default_value = "10.43.0.0/16")]
    #[arg(value_name = "CIDR", help_heading = "Networking")]
    service_cluster_ip_range: Vec<ipnet::IpNet>,
    /// Renew the client certificate with a CertificateSigningRequest before it expires; renewed certificates are stored
    /// in <root-dir>/kubelet
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Serving and certificates")]
    rotate_certificates: bool,
    /// Renew the serving certificate with a CertificateSigningRequest before it expires; if false and --tls-cert-file
    /// is not set, a self-signed certificate is used
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Serving and certificates")]
    rotate_server_certificates: bool,
    #[command(flatten)]
    tuning: Tuning,
}

/// A self-signed certificate, as upstream's kubelet creates when it has none and requests none.
fn own_certificate(name: &str, addresses: &[IpAddr]) -> Result<isopod_pki::Leaf> {
    let identity = isopod_pki::Identity::server(name, [name.to_owned()], addresses.iter().copied());
    Ok(isopod_pki::Leaf::self_signed(&identity, OWN_LIFE, SystemClock.now())?)
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("running containers requires root");
    }
    super::upstream::log_config_file(flags.config.as_deref().or(flags.config_dir.as_deref()));
    let name = match &flags.hostname_override {
        Some(name) => name.clone(),
        None => crate::config::hostname()?,
    };
    let given = match (&flags.tls_cert_file, &flags.tls_private_key_file) {
        (Some(cert), Some(key)) => Some(super::leaf("tls-cert-file", cert, "tls-private-key-file", key)?),
        _ if flags.rotate_server_certificates => None,
        _ => Some(own_certificate(&name, &flags.node_ip)?),
    };
    // The given certificate is served until rotation replaces it.
    let serving =
        given.as_ref().map_or_else(|| Ok(ServingCertificate::awaited()), ServingCertificate::new)?;
    let clients = ClientTrust::new(&super::read("client-ca-file", &flags.client_ca_file)?)?;
    let serving_files = flags.tls_cert_file.clone().zip(flags.tls_private_key_file.clone());
    let serving_files = serving_files.filter(|_| !flags.rotate_server_certificates);
    let tls_files = TlsFiles::new(flags.client_ca_file.clone(), serving_files);
    let addresses = if flags.node_ip.is_empty() {
        crate::config::node_addresses(&flags.cluster_cidr)
    } else {
        flags.node_ip
    };
    let mut node = crate::agent::Node {
        name,
        bind_address: flags.address.unwrap_or_else(|| crate::config::everywhere(&addresses)),
        addresses,
        api_server_addresses: None,
        data_dir: flags.root_dir,
        run_dir: flags.run_dir,
        cluster_cidrs: flags.cluster_cidr,
        service_cidrs: flags.service_cluster_ip_range,
        tls: isopod_kubelet::Tls { serving, clients: Arc::new(clients) },
        tls_options: flags.worker.tls.options()?,
        port: flags.port,
        labels: flags.worker.node.registration.labels()?,
        taints: flags.worker.node.registration.taints()?,
        manifests: flags.worker.pod_manifest_path,
        cluster_dns: flags.cluster_dns,
        cluster_domain: flags.cluster_domain,
        max_pods: flags.worker.node.registration.max_pods,
        flags: flags.worker.node,
        components: ComponentFlags::default(),
        tuning: flags.tuning,
    };
    node.flags.runtime.check()?;
    crate::agent::kubelet_config(&node)?;
    crate::data_dir::prepare(&node.data_dir)?;
    let kubelet_files = node.data_dir.join("kubelet");
    isopod_pki::make_directory(&kubelet_files)?;
    crate::shutdown::until_signal(async |shutdown| {
        tokio::spawn(crate::process::feed_watchdog());
        if let Some(first) = &flags.bootstrap_kubeconfig {
            let place = || format!("--bootstrap-kubeconfig: {}", first.display());
            let joined = certificates::bootstrap(&flags.kubeconfig, first, &node.name, &kubelet_files);
            joined.await.with_context(place)?;
        }
        let client = if flags.rotate_certificates {
            let client = certificates::client(&flags.kubeconfig, &kubelet_files, shutdown.clone()).await;
            client.with_context(|| format!("--kubeconfig: {}", flags.kubeconfig.display()))?
        } else {
            super::client(&flags.kubeconfig, isopod_client::Component::Kubelet).await?
        };
        if flags.rotate_server_certificates {
            let (client, stop) = (client.clone(), shutdown.clone());
            let kept =
                certificates::Serving { node: &node.name, addresses: &node.addresses, given, signers: None };
            node.tls.serving = certificates::keep_serving(client, kept, &kubelet_files, stop)?;
        }
        let mut parts = JoinSet::new();
        let (reload, stop) = (tls_files.follow(node.tls.clone()), shutdown.clone());
        parts.spawn(async move {
            stop.run_until_cancelled(reload).await;
            Ok(())
        });
        if let Some(endpoints) = node.flags.runtime.external(&node.run_dir) {
            start_on(&node, crate::agent::kubelet_config(&node)?, endpoints, client, &mut parts, &shutdown)?;
        } else {
            let informers = isopod_client::Informers::new(client.clone(), shutdown.clone());
            let network =
                crate::agent::start_node(node, None, client, informers, &mut parts, &shutdown).await?;
            if let Some(network) = network.built_in().filter(|network| network.pod_cidrs().is_empty()) {
                network.set_pod_cidrs(&flags.pod_cidr).await.context("--pod-cidr")?;
            }
        }
        crate::shutdown::until_one_ends(parts, &shutdown).await
    })
    .await
}
