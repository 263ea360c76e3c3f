//! `isopod kubelet`: the kubelet with the built-in runtime and pod network, or on another runtime.
//!
//! Without a kubeconfig it runs in standalone mode, as upstream: it has static pods and no HTTPS server, whose requests
//! only an API server could authorize.

pub(crate) mod config_file;
mod host;
mod manifest_url;
mod resource_managers;
mod resources;
mod root;
mod shutdown;
pub(crate) mod tuning;

use crate::agent::{self, Node};
use crate::flags::{ComponentFlags, WorkerFlags};
use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_client::{Client, Informers};
use isopod_installation::daemon::notify::feed_watchdog;
use isopod_installation::daemon::shutdown::{until_one_ends, until_signal};
use isopod_installation::directories::RUN_DIR;
use isopod_installation::node::{hostname, node_name};
use isopod_kubelet::certificates::{self, Kubeconfigs};
use isopod_kubelet::{Health, Standalone, Tls};
use isopod_pki::Leaf;
use isopod_pki::tls::{ClientTrust, ServingCertificate};
use root::Root;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tuning::Tuning;

/// Upstream's flags that are supported, and `--run-dir` and `--cluster-cidr` for the built-in runtime and network.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server [default: standalone mode, which runs only static pods]
    #[arg(long, requires = "client_ca_file", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig for TLS bootstrapping, usually with a bootstrap token; if --kubeconfig is missing or has expired, the
    /// kubelet requests a client certificate and writes that file
    #[arg(long, requires = "kubeconfig", value_name = "FILE")]
    bootstrap_kubeconfig: Option<PathBuf>,
    /// KubeletConfiguration file; command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of KubeletConfiguration drop-in files (*.conf); later files override earlier ones
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// Name of the node [default: the hostname]
    #[arg(long, value_parser = node_name, value_name = "NAME", help_heading = "Node")]
    hostname_override: Option<String>,
    /// IP addresses of this node [default: the address of the default route, else the first non-loopback address]
    #[arg(long, value_delimiter = ',', value_name = "IP", help_heading = "Node")]
    node_ip: Vec<IpAddr>,
    /// Directory for persistent state [default: /var/lib/isopod, and /var/lib/kubelet on an external runtime]
    #[arg(long, value_name = "DIR")]
    root_dir: Option<PathBuf>,
    /// Directory for runtime state that need not survive a reboot
    #[arg(long, default_value = RUN_DIR, value_name = "DIR")]
    run_dir: PathBuf,
    /// IP address to listen on [default: all interfaces]
    #[arg(long, value_name = "IP", help_heading = "Serving and certificates")]
    address: Option<IpAddr>,
    /// Port to serve HTTPS on
    #[arg(long, default_value_t = 10250, value_name = "PORT", help_heading = "Serving and certificates")]
    port: u16,
    /// Serving certificate; reloaded when it changes [default: requested with a CertificateSigningRequest]
    #[arg(long, requires = "tls_private_key_file")]
    #[arg(value_name = "FILE", help_heading = "Serving and certificates")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(long, requires = "tls_cert_file", value_name = "FILE", help_heading = "Serving and certificates")]
    tls_private_key_file: Option<PathBuf>,
    /// CA bundle that verifies client certificates; reloaded when it changes
    #[arg(long, value_name = "FILE", help_heading = "Serving and certificates")]
    client_ca_file: Option<PathBuf>,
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
    /// Renew the client certificate with a CertificateSigningRequest before it expires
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
    #[command(flatten)]
    pub(crate) release: super::release::ReleaseFlag,
}

impl Flags {
    /// The node, and the serving certificate that it starts with unless it must request one.
    fn node(&self, root: &Root) -> Result<(Node, Option<Leaf>)> {
        let name = self.hostname_override.clone().map_or_else(hostname, Ok)?;
        let own = certificates::self_signed(&name, &self.node_ip)?;
        // Without a CA, nobody can sign a client certificate that is trusted.
        let clients = match &self.client_ca_file {
            Some(file) => TlsFile::new("client-ca-file", file).client_trust()?,
            None => Arc::new(ClientTrust::new(&own.certificate_pem)?),
        };
        let (serving, initial_certificate) = match (&self.tls_cert_file, &self.tls_private_key_file) {
            (Some(cert), Some(key)) if cert.is_file() && key.is_file() => {
                let shown = TlsFile::new("tls-cert-file", cert)
                    .certificate(TlsFile::new("tls-private-key-file", key))?;
                (shown, Some(super::leaf("tls-cert-file", cert, "tls-private-key-file", key)?))
            }
            // A pipe can be read only once.
            (Some(cert), Some(key)) => {
                let leaf = super::leaf("tls-cert-file", cert, "tls-private-key-file", key)?;
                (ServingCertificate::new(&leaf)?, Some(leaf))
            }
            _ => (ServingCertificate::new(&own)?, None),
        };
        let addresses = if self.node_ip.is_empty() {
            isopod_lifecycle::node_ip::node_addresses(&self.cluster_cidr)
        } else {
            self.node_ip.clone()
        };
        let registration = &self.worker.node.registration;
        let node = Node {
            name,
            bind_address: self.address.unwrap_or_else(|| isopod_lifecycle::node_ip::everywhere(&addresses)),
            addresses,
            api_server_addresses: None,
            data_dir: root.data_dir.clone(),
            run_dir: self.run_dir.clone(),
            cluster_cidrs: self.cluster_cidr.clone(),
            service_cidrs: self.service_cluster_ip_range.clone(),
            tls: Tls { serving, clients },
            tls_options: self.worker.tls.options()?,
            port: self.port,
            labels: registration.labels()?,
            taints: registration.taints()?,
            manifests: self.worker.pod_manifest_path.clone(),
            cluster_dns: self.cluster_dns.clone(),
            cluster_domain: self.cluster_domain.clone(),
            max_pods: registration.max_pods,
            flags: self.worker.node.clone(),
            components: ComponentFlags {
                disable_network_policy: self.kubeconfig.is_none(),
                ..ComponentFlags::default()
            },
            tuning: self.tuning.clone(),
            cluster_images: None,
            is_standalone_kubelet: true,
        };
        Ok((node, initial_certificate))
    }

    fn kubelet_config(&self, node: &Node, root: &Root) -> Result<isopod_kubelet::Config> {
        let mut config = agent::kubelet_config(node)?;
        root.apply(&mut config);
        config.provided = isopod_kubelet::Provided {
            client_ca_file: self.client_ca_file.clone(),
            tls_cert_file: self.tls_cert_file.clone(),
            tls_private_key_file: self.tls_private_key_file.clone(),
            keeps_client_certificate: !self.rotate_certificates,
            keeps_serving_certificate: !self.rotate_server_certificates,
            ..config.provided
        };
        if self.kubeconfig.is_none() {
            let pod_cidrs = self.pod_cidr.iter().map(ToString::to_string).collect();
            (config.standalone, config.enable_server) = (Some(Standalone { pod_cidrs }), false);
        }
        Ok(config)
    }

    /// Builds the API client, and keeps the node's certificates current until `shutdown`. `initial_certificate` is
    /// served until rotation replaces it.
    async fn connect(
        &self,
        node: &Node,
        initial_certificate: Option<Leaf>,
        directory: &Path,
        shutdown: &CancellationToken,
    ) -> Result<Client> {
        let (Some(kubeconfig), Some(_)) = (&self.kubeconfig, &self.client_ca_file) else {
            tracing::info!("no --kubeconfig: running only static pods, without the HTTPS server");
            return Ok(certificates::no_client());
        };
        let kubeconfigs = Kubeconfigs {
            kubeconfig: kubeconfig.clone(),
            bootstrap: self.bootstrap_kubeconfig.clone(),
            node: node.name.clone(),
            directory: directory.to_owned(),
            rotate: self.rotate_certificates,
        };
        let flag = match self.bootstrap_kubeconfig.as_ref().filter(|_| !kubeconfig.exists()) {
            Some(bootstrap) => format!("--bootstrap-kubeconfig: {}", bootstrap.display()),
            None => format!("--kubeconfig: {}", kubeconfig.display()),
        };
        let client = kubeconfigs.client(shutdown.clone()).await.context(flag)?;
        if self.rotate_server_certificates {
            let kept = certificates::Serving {
                node: &node.name,
                addresses: &node.addresses,
                configured: initial_certificate,
                signers: None,
            };
            let shown = node.tls.serving.clone();
            certificates::keep_serving_in(shown, client.clone(), kept, directory, shutdown.clone())?;
        }
        Ok(client)
    }
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "running containers requires root");
    // Standalone mode removes all other pods, which a forgotten flag must not cause.
    ensure!(
        flags.kubeconfig.is_some()
            || flags.worker.pod_manifest_path.is_some()
            || flags.tuning.has_manifest_url(),
        "pass --kubeconfig to join a cluster, or --pod-manifest-path (staticPodPath) to run only static pods"
    );
    super::upstream::log_config_file(flags.config.as_deref().or(flags.config_dir.as_deref()));
    flags.worker.node.runtime.check()?;
    let endpoints = flags.worker.node.runtime.external(&flags.run_dir);
    let service = flags.run_dir.join(super::runtime::SOCKET);
    ensure!(
        endpoints.is_some() || UnixStream::connect(&service).is_err(),
        "`isopod runtime` is running: pass --container-runtime-endpoint unix://{}",
        service.display()
    );
    let root = Root::new(flags.root_dir.as_deref(), endpoints.is_some())?;
    let (node, initial_certificate) = flags.node(&root)?;
    // Errors in it are reported before anything is written.
    flags.kubelet_config(&node, &root)?;
    let certificate_dir = root.prepare()?;
    until_signal(async |shutdown| {
        let health = Health::default();
        let watched = health.clone();
        tokio::spawn(feed_watchdog(move || Ok(watched.check()?)));
        let client = flags.connect(&node, initial_certificate, &certificate_dir, &shutdown).await?;
        let config = isopod_kubelet::Config { health, ..flags.kubelet_config(&node, &root)? };
        let informers = Informers::new(client.clone(), shutdown.clone());
        let mut parts = JoinSet::new();
        if let Some(endpoints) = endpoints {
            let mut config = config;
            config.initial_pod_cidrs = flags.pod_cidr.iter().map(ToString::to_string).collect();
            // Other runtimes leave NetworkPolicies to their CNI plugins.
            if endpoints.socket() == service {
                agent::enforce_external_policies(
                    &node,
                    &mut config,
                    client.clone(),
                    informers,
                    &mut parts,
                    &shutdown,
                );
            }
            agent::start_on(&node, config, endpoints, client, &mut parts, &shutdown)?;
        } else {
            let network =
                agent::start_node_with(node, config, None, client, informers, &mut parts, &shutdown).await?;
            if let Some(network) = network.built_in().filter(|network| network.pod_cidrs().is_empty()) {
                network.set_pod_cidrs(&flags.pod_cidr).await.context("--pod-cidr")?;
            }
        }
        until_one_ends(parts, &shutdown).await
    })
    .await
}
