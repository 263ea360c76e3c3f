//! `isopod kube-apiserver`.

mod etcd_overrides;
pub(crate) mod oidc_flags;
mod settings;

pub(crate) use settings::Settings;

use super::envtest::Components;
use super::serving_certificate::CertificateSource;
use crate::flags::TokenKeys;
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_apiserver::authn::ServiceAccountTokens;
use isopod_apiserver::{ApiServer, Controllers};
use isopod_cli::flags::ParsedFlags;
use isopod_cli::tls_files::{self, TlsFile, etcd_client};
use isopod_installation::daemon::shutdown::until_signal;
use isopod_pki::Identity;
use isopod_pki::tls::{Clients, server_config_with};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Upstream's flags that are supported. One that a server can honor too belongs in [`Settings`] or `ApiFlags`.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// URLs of the etcd servers
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL", help_heading = "etcd")]
    etcd_servers: Vec<String>,
    /// CA bundle that verifies etcd's serving certificate
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    etcd_cafile: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    etcd_certfile: Option<PathBuf>,
    /// Private key for --etcd-certfile
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    etcd_keyfile: Option<PathBuf>,
    /// IP address to listen on
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::UNSPECIFIED))]
    #[arg(value_name = "IP", help_heading = "Serving")]
    bind_address: IpAddr,
    /// Port to serve HTTPS on
    #[arg(long, default_value_t = 6443, value_name = "PORT", help_heading = "Serving")]
    secure_port: u16,
    /// IP address at which the cluster reaches this API server [default: --bind-address, else the node's address]
    #[arg(long, value_name = "IP", help_heading = "Serving")]
    advertise_address: Option<IpAddr>,
    /// Serving certificate [default: from --cert-dir, else self-signed and not stored]
    #[arg(long, requires = "tls_private_key_file", value_name = "FILE", help_heading = "Serving")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(long, requires = "tls_cert_file", value_name = "FILE", help_heading = "Serving")]
    tls_private_key_file: Option<PathBuf>,
    /// Directory with apiserver.crt and apiserver.key, used without --tls-cert-file; a missing pair is generated
    #[arg(long, value_name = "DIR", help_heading = "Serving")]
    cert_dir: Option<PathBuf>,
    /// CA bundle that verifies client certificates
    #[arg(long, value_name = "FILE", help_heading = "Authentication")]
    client_ca_file: Option<PathBuf>,
    /// CA bundle that verifies the client certificates of front proxies
    #[arg(long, value_name = "FILE", help_heading = "Aggregation layer")]
    requestheader_client_ca_file: Option<PathBuf>,
    /// Client certificate presented to extension API servers, signed by the CA in --requestheader-client-ca-file
    #[arg(long, requires = "proxy_client_key_file", value_name = "FILE", help_heading = "Aggregation layer")]
    proxy_client_cert_file: Option<PathBuf>,
    /// Private key for --proxy-client-cert-file
    #[arg(
        long,
        requires = "proxy_client_cert_file",
        value_name = "FILE",
        help_heading = "Aggregation layer"
    )]
    proxy_client_key_file: Option<PathBuf>,
    /// Allow anonymous requests to the health, version and issuer discovery endpoints [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Authentication")]
    anonymous_auth: Option<bool>,
    /// Accept bootstrap tokens [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Authentication")]
    enable_bootstrap_token_auth: Option<bool>,
    /// Private key that signs service account tokens; required without --service-account-signing-endpoint
    #[arg(long, value_name = "FILE", help_heading = "Authentication")]
    service_account_signing_key_file: Option<PathBuf>,
    /// Files with additional keys that verify service account tokens: public keys, private keys or certificates
    #[arg(long, value_delimiter = ',', value_name = "FILE", help_heading = "Authentication")]
    service_account_key_file: Vec<PathBuf>,
    /// Service CIDR, or an IPv4 and an IPv6 CIDR for dual-stack
    #[arg(long, value_delimiter = ',', default_value = "10.0.0.0/24")]
    #[arg(value_name = "CIDR", help_heading = "Networking")]
    service_cluster_ip_range: Vec<ipnet::IpNet>,
    /// Port range for NodePort Services
    #[arg(long, default_value = "30000-32767", value_parser = crate::flags::port_range)]
    #[arg(value_name = "MIN-MAX", help_heading = "Networking")]
    service_node_port_range: std::ops::RangeInclusive<u16>,
    /// Client certificate for kubelets; without it, logs, exec and similar requests return 503
    #[arg(long, value_name = "FILE", help_heading = "Kubelet connections")]
    kubelet_client_certificate: Option<PathBuf>,
    /// Private key for --kubelet-client-certificate
    #[arg(long, value_name = "FILE", help_heading = "Kubelet connections")]
    kubelet_client_key: Option<PathBuf>,
    /// CA bundle that verifies kubelet serving certificates, which are always verified [default: --client-ca-file]
    #[arg(long, value_name = "FILE", help_heading = "Kubelet connections")]
    kubelet_certificate_authority: Option<PathBuf>,
    /// Run for envtest: enable only upstream's default admission plugins, and also run the listed components: all,
    /// controllers, scheduler, nodes, nodes=N, or controllers by name
    #[arg(long, value_parser = Components::parse, value_name = "LIST", help_heading = "API server")]
    envtest: Option<Components>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    oidc: oidc_flags::OidcFlags,
    #[command(flatten)]
    pub(crate) api: crate::flags::ApiFlags,
    #[command(flatten)]
    pub(crate) release: super::release::EmulationFlags,
}

fn key_files(flags: &Flags) -> Result<TokenKeys> {
    let path = flags.service_account_signing_key_file.as_ref();
    let path =
        path.context("--service-account-signing-key-file or --service-account-signing-endpoint is required")?;
    let signing = super::read("service-account-signing-key-file", path)?;
    let verifying: Vec<String> = flags
        .service_account_key_file
        .iter()
        .map(|p| super::read("service-account-key-file", p))
        .collect::<Result<_>>()?;
    Ok(TokenKeys::Files { signing, verifying })
}

async fn token_keys(flags: &Flags) -> Result<TokenKeys> {
    let has_files =
        flags.service_account_signing_key_file.is_some() || !flags.service_account_key_file.is_empty();
    flags.api.service_accounts.check_key_source(has_files)?;
    flags.api.service_accounts.connect_signer().await?.map_or_else(|| key_files(flags), Ok)
}

fn tokens(flags: &Flags, keys: TokenKeys, external_address: &str) -> Result<ServiceAccountTokens> {
    let mut tokens = flags.api.service_accounts.tokens(None, keys)?;
    tokens.jwks_uri.get_or_insert_with(|| format!("https://{external_address}/openid/v1/jwks"));
    Ok(tokens)
}

fn config(flags: &Flags, keys: TokenKeys, address: IpAddr) -> Result<isopod_apiserver::Config> {
    let first = *flags.service_cluster_ip_range.first().context("--service-cluster-ip-range is empty")?;
    let mut config = isopod_apiserver::Config::new(address, flags.secure_port, first);
    config.service_cidrs.clone_from(&flags.service_cluster_ip_range);
    config.node_ports = flags.service_node_port_range.clone();
    flags.settings.apply(&mut config)?;
    let hostname = nix::unistd::gethostname().context("failed to read the hostname")?;
    config.hostname = Some(hostname.to_string_lossy().into_owned());
    let file = |flag, path: &Option<PathBuf>| path.as_deref().map(|path| TlsFile::new(flag, path));
    let trust = |flag, path: &Option<PathBuf>| {
        let path = path.as_deref().filter(|path| !super::is_empty(path));
        path.map(|path| TlsFile::new(flag, path).client_trust()).transpose()
    };
    config.authentication.client_ca = trust("client-ca-file", &flags.client_ca_file)?;
    config.authentication.front_proxy_ca =
        trust("requestheader-client-ca-file", &flags.requestheader_client_ca_file)?;
    if let (Some(cert), Some(key)) = (&flags.proxy_client_cert_file, &flags.proxy_client_key_file) {
        let key = TlsFile::new("proxy-client-key-file", key);
        config.proxy_client = Some(TlsFile::new("proxy-client-cert-file", cert).certificate(key)?);
    }
    let tokens = Arc::new(tokens(flags, keys, &config.external_address())?);
    config.authentication.service_accounts = Some(Arc::clone(&tokens));
    config.authentication.bootstrap_tokens = flags.enable_bootstrap_token_auth != Some(false);
    if let (Some(cert), Some(key)) = (&flags.kubelet_client_certificate, &flags.kubelet_client_key) {
        let ca = file("kubelet-certificate-authority", &flags.kubelet_certificate_authority)
            .or_else(|| file("client-ca-file", &flags.client_ca_file))
            .context(
                "--kubelet-client-certificate needs --kubelet-certificate-authority or --client-ca-file",
            )?;
        let (cert, key) =
            (TlsFile::new("kubelet-client-certificate", cert), TlsFile::new("kubelet-client-key", key));
        config.kubelet_tls = Some(tls_files::to_kubelets(ca, cert, key)?);
    }
    let here = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    config.controllers = Controllers::Apart {
        scheduler: here(super::serving::SCHEDULER.port),
        controller_manager: here(super::serving::CONTROLLER_MANAGER.port),
    };
    if let Some(issuers) = flags.oidc.issuers(&tokens.issuers())? {
        if flags.api.identity.authentication_config.is_some() {
            bail!("authentication-config file and oidc-* flags are mutually exclusive");
        }
        config.authentication.issuers = Some(Arc::new(issuers));
    }
    flags.api.apply(&mut config, None)?;
    if let Some(open) = flags.anonymous_auth {
        if config.authentication.anonymous.is_some() {
            bail!(
                "--anonymous-auth cannot be used when the authentication-config file configures anonymous access"
            );
        }
        config.authentication.anonymous = (!open).then(Vec::new);
    }
    if let Some(components) = &flags.envtest {
        components.configure(&mut config);
    }
    Ok(config)
}

/// The names in a self-signed certificate, as in upstream's.
fn identity(flags: &Flags, advertised: IpAddr) -> Identity {
    let names =
        ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(str::to_owned);
    let service =
        flags.service_cluster_ip_range.first().and_then(|cidr| cidr.hosts().find(|ip| *ip != cidr.network()));
    let bound = Some(flags.bind_address).filter(|address| !address.is_unspecified());
    Identity::server("kube-apiserver", names, [Some(advertised), service, bound].into_iter().flatten())
}

/// Makes the API server ready, and returns the components that `--envtest` runs beside it.
async fn start(
    api: &Arc<ApiServer>,
    flags: &Flags,
    config: &isopod_apiserver::Config,
    shutdown: &CancellationToken,
) -> Result<JoinSet<Result<()>>> {
    api.start().await.context("failed to start the API server")?;
    let Some(components) = &flags.envtest else { return Ok(JoinSet::new()) };
    let keys = flags.service_account_signing_key_file.as_ref().map(|_| key_files(flags)).transpose()?;
    let tokens = keys.map(|keys| tokens(flags, keys, &config.external_address())).transpose()?;
    Ok(components.start(api, config, tokens, shutdown).await)
}

/// Runs the component.
pub(crate) async fn run(flags: ParsedFlags<Flags>) -> Result<()> {
    let (published, flags) = (flags.published(), flags.args);
    let address = SocketAddr::new(flags.bind_address, flags.secure_port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address} (--bind-address, --secure-port)"))?;
    let advertised = flags.advertise_address.unwrap_or_else(|| {
        // envtest binds to loopback, which the `kubernetes` Endpoints cannot hold.
        if flags.bind_address.is_unspecified() || flags.envtest.is_some() {
            isopod_lifecycle::node_ip::node_addresses(&flags.service_cluster_ip_range[..1])[0]
        } else {
            flags.bind_address
        }
    });
    let keys = token_keys(&flags).await?;
    let mut config = isopod_apiserver::Config { flags: published, ..config(&flags, keys, advertised)? };
    config.authentication.merges_published_cas = true;
    let cas = config.authentication.client_cas();
    let clients = if cas.is_empty() { Clients::Anonymous } else { Clients::JudgedByAny(cas) };
    let options = flags.api.tls.options()?;
    let files = flags.tls_cert_file.clone().zip(flags.tls_private_key_file.clone());
    let source = CertificateSource { files, directory: flags.cert_dir.as_deref(), stem: "apiserver" };
    let shown = source.load(&identity(&flags, advertised))?;
    let tls = server_config_with(shown, &clients, &["h2", "http/1.1"], &options)?;
    let (ca, cert, key) = (&flags.etcd_cafile, &flags.etcd_certfile, &flags.etcd_keyfile);
    let client =
        async |servers: &[String]| etcd_client(servers, ca.as_deref(), cert.as_deref(), key.as_deref()).await;
    let store = client(&flags.etcd_servers).await?;
    config.store_overrides = flags.settings.store_overrides(client).await?;
    let api = ApiServer::new(config.clone(), store).await.context("failed to start the API server")?;
    until_signal(async |shutdown| {
        let closing = CancellationToken::new();
        let serve = || tokio::spawn(api.clone().serve(listener, tls, closing.clone()));
        let start = shutdown.run_until_cancelled(start(&api, &flags, &config, &shutdown));
        // envtest sleeps for 100 ms after a failed health check, so its connection is left waiting until one succeeds.
        let (mut serving, started) = if flags.envtest.is_some() {
            let started = start.await;
            (serve(), started)
        } else {
            (serve(), start.await)
        };
        let mut components = started.transpose()?.unwrap_or_default();
        let failure = async {
            while let Some(ended) = components.join_next().await {
                ended.context("a component panicked")??;
            }
            std::future::pending::<Result<()>>().await
        };
        let served = tokio::select! {
            served = &mut serving => served,
            failed = failure => return failed,
            () = shutdown.cancelled() => {
                api.drain().await;
                closing.cancel();
                serving.await
            }
        };
        served.context("failed to serve the API")?;
        api.stop();
        api.finish_audit().await;
        Ok(())
    })
    .await
}
