//! `isopod etcd`. As upstream, it uses renewed certificates without a restart, which `kubeadm upgrade` relies on.

mod features;
mod tls;

pub(crate) use tls::EtcdTlsFlags;

use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_client::clock::{Clock, SystemClock};
use isopod_installation::daemon::shutdown::until_signal;
use isopod_pki::TlsOptions;
use isopod_pki::tls::{Clients, client_config, server_config_with};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Upstream's flags that are supported. One that a server can honor too belongs in [`Settings`].
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Name of this member
    #[arg(long, default_value = "default", value_name = "NAME", help_heading = "Member")]
    name: String,
    /// Directory for persistent state
    #[arg(long, default_value = "default.etcd", value_name = "DIR", help_heading = "Member")]
    data_dir: PathBuf,
    /// URLs to listen on for client traffic: https with --cert-file, http without
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2379")]
    #[arg(value_name = "URL", help_heading = "Member")]
    listen_client_urls: Vec<String>,
    /// Client URLs to advertise in the member list [default: --listen-client-urls]
    #[arg(long, value_delimiter = ',', value_name = "URL", help_heading = "Member")]
    advertise_client_urls: Vec<String>,
    /// All members of the new cluster, or of the cluster being joined, as NAME=PEER_URL [default: only this member]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Clustering")]
    initial_cluster: Vec<String>,
    /// new, or existing for a member that was added to a running cluster
    #[arg(long, default_value = "new", value_name = "STATE", help_heading = "Clustering")]
    initial_cluster_state: String,
    /// Token that distinguishes clusters with the same peer URLs
    #[arg(long, default_value = "etcd-cluster", value_name = "TOKEN", help_heading = "Clustering")]
    initial_cluster_token: String,
    /// URLs to listen on for peer traffic; a single member without this flag does not listen for peers
    #[arg(long, value_delimiter = ',', value_name = "URL", help_heading = "Clustering")]
    listen_peer_urls: Vec<String>,
    /// Peer URLs to advertise to the other members
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2380")]
    #[arg(value_name = "URL", help_heading = "Clustering")]
    initial_advertise_peer_urls: Vec<String>,
    /// Certificate for peer traffic, used as both server and client certificate
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    peer_key_file: Option<PathBuf>,
    /// CA bundle that verifies peer certificates
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Require client certificates from peers
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "TLS")]
    peer_client_cert_auth: bool,
    /// Serving certificate for client traffic
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    cert_file: Option<PathBuf>,
    /// Private key for --cert-file
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    key_file: Option<PathBuf>,
    /// CA bundle that verifies client certificates
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    trusted_ca_file: Option<PathBuf>,
    /// Require client certificates
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "TLS")]
    client_cert_auth: bool,
    /// Total size of keys and values above which writes are rejected; 0 means 2 GiB
    #[arg(long, default_value_t = 0, value_name = "BYTES", help_heading = "Storage and limits")]
    quota_backend_bytes: u64,
    /// Auto compaction mode: periodic or revision
    #[arg(long, default_value = "periodic", value_name = "MODE", help_heading = "Storage and limits")]
    auto_compaction_mode: String,
    /// History that auto compaction retains: a duration such as 5m, a number of hours, or a number of revisions; 0
    /// disables it
    #[arg(long, default_value = "0", value_name = "RETENTION", help_heading = "Storage and limits")]
    auto_compaction_retention: String,
    #[command(flatten)]
    settings: Settings,
}

/// The settings that mean the same in a standalone and in an embedded etcd.
#[derive(Args, Debug, Clone)]
pub(crate) struct Settings {
    /// URLs to serve health and metrics on, over plain HTTP
    #[arg(long, value_delimiter = ',', value_name = "URL", help_heading = "Member")]
    listen_metrics_urls: Vec<String>,
    /// Interval between leader heartbeats, in milliseconds
    #[arg(long, default_value_t = 100, value_name = "MS", help_heading = "Clustering")]
    heartbeat_interval: u64,
    /// Time without a heartbeat before a member starts an election, in milliseconds
    #[arg(long, default_value_t = 1000, value_name = "MS", help_heading = "Clustering")]
    election_timeout: u64,
    /// Raft entries kept in memory for slow followers; a follower that needs older entries receives a snapshot
    #[arg(long, default_value_t = 10_000, value_name = "N", help_heading = "Clustering")]
    snapshot_count: usize,
    /// Run a Raft pre-vote before an election
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Clustering")]
    pre_vote: bool,
    /// Reject membership changes that would cause a loss of quorum
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Clustering")]
    strict_reconfig_check: bool,
    #[command(flatten)]
    pub(crate) tls: EtcdTlsFlags,
    /// Maximum size of a client request
    #[arg(long, default_value_t = 1_572_864, value_name = "BYTES", help_heading = "Storage and limits")]
    max_request_bytes: usize,
    /// Type of authentication tokens: simple, or jwt,sign-method=METHOD[,pub-key=FILE][,priv-key=FILE][,ttl=DURATION]
    #[arg(long, default_value = "simple", value_name = "TYPE", help_heading = "Authentication")]
    auth_token: String,
    /// Lifetime of a simple token after its last use
    #[arg(long, default_value_t = 300, value_name = "SECONDS", help_heading = "Authentication")]
    auth_token_ttl: u64,
    /// bcrypt cost of password hashes, 4 to 31
    #[arg(long, default_value_t = 10, value_name = "N", help_heading = "Authentication")]
    bcrypt_cost: u32,
    /// Maximum number of operations in a transaction
    #[arg(long, default_value_t = 128, value_name = "N", help_heading = "Storage and limits")]
    max_txn_ops: usize,
    #[command(flatten)]
    features: features::Features,
}

impl Settings {
    /// Applies the flags, except those for TLS and metrics.
    pub(crate) fn apply(&self, config: &mut isopod_etcd::Config) -> Result<()> {
        config.heartbeat_interval = Duration::from_millis(self.heartbeat_interval);
        config.election_timeout = Duration::from_millis(self.election_timeout);
        config.pre_vote = self.pre_vote;
        config.strict_reconfig_check = self.strict_reconfig_check;
        config.catch_up_entries = self.snapshot_count;
        config.max_request_bytes = self.max_request_bytes;
        config.max_txn_ops = self.max_txn_ops;
        config.bcrypt_cost = self.bcrypt_cost;
        config.auth_token = auth_token(&self.auth_token)?;
        config.auth_token_ttl = Duration::from_secs(self.auth_token_ttl);
        self.features.apply(config)
    }

    /// Opens the ports of `--listen-metrics-urls`.
    pub(crate) async fn metrics_listeners(&self) -> Result<Vec<TcpListener>> {
        listen("listen-metrics-urls", &self.listen_metrics_urls, false).await
    }
}

/// The address in a URL, and whether it asks for TLS.
fn address(flag: &str, url: &str) -> Result<(bool, SocketAddr)> {
    let (scheme, rest) = url.split_once("://").with_context(|| format!("--{flag}: {url:?} is not a URL"))?;
    let tls = match scheme {
        "http" => false,
        "https" => true,
        other => bail!("--{flag}: scheme {other:?} is not supported"),
    };
    let host = rest.trim_end_matches('/').replace("localhost", "127.0.0.1");
    let address = host.parse().with_context(|| format!("--{flag}: {url:?} has no address and port"))?;
    Ok((tls, address))
}

fn auto_compaction(flags: &Flags) -> Result<isopod_etcd::AutoCompaction> {
    use isopod_etcd::AutoCompaction;
    let text = flags.auto_compaction_retention.as_str();
    if text == "0" {
        return Ok(AutoCompaction::Off);
    }
    let bad = || format!("--auto-compaction-retention: {text:?}");
    match flags.auto_compaction_mode.as_str() {
        // A bare number counts hours, as upstream has it.
        "periodic" => match text.parse::<u64>() {
            Ok(hours) => Ok(AutoCompaction::Periodic(Duration::from_secs(hours * 3600))),
            Err(_) => Ok(AutoCompaction::Periodic(isopod_api::duration::parse(text).with_context(bad)?)),
        },
        "revision" => Ok(AutoCompaction::Revision(text.parse().with_context(bad)?)),
        other => bail!("--auto-compaction-mode: {other:?} must be periodic or revision"),
    }
}

async fn listen(flag: &str, urls: &[String], tls: bool) -> Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for url in urls {
        let (secure, address) = address(flag, url)?;
        if secure != tls {
            let wanted =
                if tls { "https (a certificate is given)" } else { "http (no certificate is given)" };
            bail!("--{flag}: {url} should be {wanted}");
        }
        let listener = TcpListener::bind(address);
        listeners.push(listener.await.with_context(|| format!("--{flag}: cannot listen on {address}"))?);
    }
    Ok(listeners)
}

fn tls(flags: &Flags, options: &TlsOptions) -> Result<Option<Arc<rustls::ServerConfig>>> {
    let (Some(cert), Some(key)) = (&flags.cert_file, &flags.key_file) else {
        if flags.cert_file.is_some() || flags.key_file.is_some() || flags.client_cert_auth {
            bail!("--cert-file and --key-file must be specified together, and --client-cert-auth needs both");
        }
        return Ok(None);
    };
    let serving = TlsFile::new("cert-file", cert).certificate(TlsFile::new("key-file", key))?;
    let clients = match (&flags.trusted_ca_file, flags.client_cert_auth) {
        (Some(ca), true) => Clients::Verified(TlsFile::new("trusted-ca-file", ca).client_trust()?),
        (None, true) => bail!("--client-cert-auth needs --trusted-ca-file"),
        _ => Clients::Anonymous,
    };
    Ok(Some(server_config_with(serving, &clients, &["h2", "http/1.1"], options)?))
}

/// Peer TLS.
fn peer_tls(flags: &Flags, options: &TlsOptions) -> Result<Option<isopod_etcd::PeerTls>> {
    let (Some(cert), Some(key)) = (&flags.peer_cert_file, &flags.peer_key_file) else {
        if flags.peer_cert_file.is_some() || flags.peer_key_file.is_some() || flags.peer_client_cert_auth {
            bail!(
                "--peer-cert-file and --peer-key-file must be specified together, and --peer-client-cert-auth \
             needs both"
            );
        }
        return Ok(None);
    };
    let Some(ca) = &flags.peer_trusted_ca_file else {
        bail!("--peer-cert-file needs --peer-trusted-ca-file: peers are authenticated by their certificates");
    };
    let ca = TlsFile::new("peer-trusted-ca-file", ca);
    let bundle = ca.bundle()?;
    let shown = TlsFile::new("peer-cert-file", cert).certificate(TlsFile::new("peer-key-file", key))?;
    let mut client = client_config(&bundle.pem(), None, &["h2"])?;
    Arc::make_mut(&mut client).client_auth_cert_resolver = shown.clone();
    bundle.verify_servers_of(Arc::make_mut(&mut client));
    let clients =
        if flags.peer_client_cert_auth { Clients::Verified(ca.client_trust()?) } else { Clients::Anonymous };
    let server = server_config_with(shown, &clients, &["h2"], options)?;
    Ok(Some(isopod_etcd::PeerTls { server, client }))
}

/// How the member bootstraps if it has no data yet.
async fn bootstrap(
    flags: &Flags,
    tls: Option<&isopod_etcd::PeerTls>,
) -> Result<isopod_etcd::member::Bootstrap> {
    let existing = match flags.initial_cluster_state.as_str() {
        "new" => false,
        "existing" => true,
        other => bail!("--initial-cluster-state: {other:?} must be new or existing"),
    };
    if isopod_etcd::is_member(&flags.data_dir).context("--data-dir")? {
        // A member with data already knows its cluster, so the --initial-* flags are ignored.
        return Ok(isopod_etcd::member::Bootstrap::Alone { cluster_id: 0, member_id: 0 });
    }
    let peer_urls = flags.initial_advertise_peer_urls.clone();
    let initial_cluster = if flags.initial_cluster.is_empty() {
        peer_urls.iter().map(|url| format!("{}={url}", flags.name)).collect()
    } else {
        flags.initial_cluster.clone()
    };
    let initial = isopod_etcd::InitialCluster {
        name: flags.name.clone(),
        initial_cluster,
        existing,
        token: flags.initial_cluster_token.clone(),
        peer_urls,
    };
    Ok(initial.bootstrap(tls.map(|tls| tls.client.clone())).await?)
}

/// Parses `--auth-token`.
fn auth_token(option: &str) -> Result<isopod_etcd::AuthToken> {
    let options =
        isopod_etcd::TokenOptions::parse(option).with_context(|| format!("--auth-token: {option:?}"))?;
    let duration = |text: &str| isopod_api::duration::parse(text).ok();
    let clock = std::sync::Arc::new(|| SystemClock.now().as_second());
    options.load(|path| isopod_files::trusted::read(path.as_ref()), duration, clock).context("--auth-token")
}

/// Adds flags from the environment, as etcd does: `ETCD_DATA_DIR` sets `--data-dir` unless that is given. Other
/// variables are ignored, such as `ETCD_PORT`, which containers get from a Service named etcd.
pub(crate) fn with_environment(
    mut arguments: Vec<OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Vec<OsString> {
    let flags = Flags::augment_args(clap::Command::new("etcd"));
    let has_flag = |flag: &str| {
        arguments
            .iter()
            .filter_map(|argument| argument.to_str())
            .any(|text| text.split('=').next() == Some(flag))
    };
    let mut settings = Vec::new();
    for (name, value) in variables.filter(|(_, value)| !value.is_empty()) {
        let Some(name) = name.to_str().and_then(|name| name.strip_prefix("ETCD_")) else { continue };
        let flag = format!("--{}", name.to_lowercase().replace('_', "-"));
        if flags.get_arguments().any(|known| known.get_long() == flag.get(2..)) && !has_flag(&flag) {
            let mut setting = OsString::from(flag + "=");
            setting.push(value);
            settings.push(setting);
        }
    }
    arguments.extend(settings);
    arguments
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    let mut config = isopod_etcd::Config::new(&flags.data_dir);
    flags.settings.apply(&mut config)?;
    let options = flags.settings.tls.options()?;
    let tls = tls(&flags, &options)?;
    let listeners = isopod_etcd::Listeners {
        client: listen("listen-client-urls", &flags.listen_client_urls, tls.is_some()).await?,
        metrics: flags.settings.metrics_listeners().await?,
    };
    let peer_tls = peer_tls(&flags, &options)?;
    let peers = listen("listen-peer-urls", &flags.listen_peer_urls, peer_tls.is_some()).await?;
    let others = flags.initial_cluster.iter().any(|pair| !pair.starts_with(&format!("{}=", flags.name)));
    if others && peers.is_empty() {
        bail!("--listen-peer-urls is required when --initial-cluster lists other members");
    }
    let bootstrap = bootstrap(&flags, peer_tls.as_ref()).await?;
    let config = isopod_etcd::Config {
        name: flags.name.clone(),
        client_urls: if flags.advertise_client_urls.is_empty() {
            flags.listen_client_urls.clone()
        } else {
            flags.advertise_client_urls.clone()
        },
        peer_urls: flags.initial_advertise_peer_urls.clone(),
        quota_bytes: flags.quota_backend_bytes,
        auto_compaction: auto_compaction(&flags)?,
        ..config
    };
    let remedy = "replace this member; only if no other member has the data, restore a snapshot";
    let engine = isopod_etcd::open_member(config, bootstrap).map_err(|error| error.advising(remedy));
    let engine = engine.context("failed to open the etcd store")?;
    until_signal(async |shutdown| {
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(engine.clone().keep_files_intact()));
        // Stopped last, since pending client requests may need the peers.
        let end = CancellationToken::new();
        let peers = tokio::spawn(isopod_etcd::serve_peers(engine.clone(), peers, peer_tls, end.clone()));
        let removed = engine.removed().clone();
        let ended = shutdown.clone();
        tokio::spawn(async move {
            removed.cancelled().await;
            ended.cancel();
        });
        engine.lend_threads();
        isopod_etcd::serve(engine.clone(), listeners, tls, shutdown).await?;
        end.cancel();
        peers.await.context("failed to start the peer transport")?;
        if engine.removed().is_cancelled() {
            // Not a failure, as in etcd: a restart would not help.
            tracing::warn!("this member has been removed from its cluster");
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};
    use isopod_etcd::member::Bootstrap;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        flags: Flags,
    }

    fn flags(args: &[&str]) -> Flags {
        CommandLine::try_parse_from(["etcd"].iter().chain(args)).expect("flags that parse").flags
    }

    #[test]
    fn flags_are_consistent() {
        CommandLine::command().debug_assert();
        let flags =
            flags(&["--pre-vote=false", "--strict-reconfig-check", "--election-timeout", "500"]).settings;
        assert!(!flags.pre_vote && flags.strict_reconfig_check);
        assert_eq!(flags.election_timeout, 500);
    }

    #[test]
    fn environment_variables_supply_flags_that_are_not_given() {
        let variables = [
            ("ETCD_NAME", "b"),
            ("ETCD_PRE_VOTE", "false"),
            ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1,http://127.0.0.1:2"),
            ("ETCD_DATA_DIR", ""),
            ("ETCD_PORT", "tcp://10.0.0.1:2379"),
            ("NAME", "c"),
        ];
        let variables = || variables.iter().map(|(name, value)| (name.into(), value.into()));
        let line = |arguments: &[&str]| {
            let arguments = arguments.iter().map(OsString::from).collect();
            CommandLine::try_parse_from(with_environment(arguments, variables()))
                .expect("flags that parse")
                .flags
        };
        let flags = line(&["etcd", "--listen-client-urls", "http://127.0.0.1:3"]);
        assert_eq!((flags.name.as_str(), flags.settings.pre_vote), ("b", false));
        assert_eq!(flags.listen_client_urls, ["http://127.0.0.1:3"]);
        assert_eq!(flags.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(line(&["etcd", "--name=a"]).listen_client_urls.len(), 2);
        assert_eq!(line(&["etcd", "--name=a"]).name, "a");
    }

    #[tokio::test]
    async fn bootstrap_members_come_from_the_initial_cluster_flags() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().to_str().expect("a path");
        let begin =
            async |args: &[&str]| bootstrap(&flags(&[args, &["--data-dir", dir]].concat()), None).await;
        // The IDs are those of an etcd without flags.
        let Ok(Bootstrap::New { cluster_id, member_id, members }) = begin(&[]).await else { panic!("alone") };
        assert_eq!((cluster_id, member_id), (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d));
        assert_eq!(members.len(), 1);
        let three = "--initial-cluster=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";
        let url = "--initial-advertise-peer-urls=http://10.0.0.2:2380";
        let Ok(Bootstrap::New { members, .. }) = begin(&["--name=b", three, url]).await else {
            panic!("three")
        };
        assert_eq!(members.len(), 3);
        assert!(begin(&["--name=d", three, url]).await.is_err());
        assert!(begin(&["--initial-cluster-state=old"]).await.is_err());
    }

    #[test]
    fn auth_token_accepts_simple_and_valid_jwt_options() {
        assert!(matches!(auth_token("simple"), Ok(isopod_etcd::AuthToken::Simple)));
        let dir = tempfile::tempdir().expect("a directory");
        let key = dir.path().join("key");
        std::fs::write(&key, "secret").expect("a file");
        let signed = |rest: &str| auth_token(&format!("jwt,priv-key={},sign-method={rest}", key.display()));
        assert!(matches!(signed("HS256,ttl=10m"), Ok(isopod_etcd::AuthToken::Jwt(_))));
        for refused in [signed("HS256,ttl=soon"), signed("RS256"), auth_token("jwt"), auth_token("other")] {
            assert!(refused.is_err());
        }
    }

    #[test]
    fn peer_tls_requires_its_files() {
        for args in [&["--peer-client-cert-auth"][..], &["--peer-cert-file=a", "--peer-key-file=b"]] {
            assert!(peer_tls(&flags(args), &TlsOptions::default()).is_err());
        }
        assert!(peer_tls(&flags(&[]), &TlsOptions::default()).expect("none").is_none());
    }
}
