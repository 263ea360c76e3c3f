//! API server configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use isopod_api::stored::IpFamily;

use crate::registry::resource::StorageConfig;
use crate::runtime_config::RuntimeConfig;
use crate::stores::StoreOverride;

/// Configuration of an [`ApiServer`](crate::ApiServer).
#[derive(Clone, Debug, isopod_thread_safe::ThreadSafe)]
pub struct Config {
    /// The address advertised to in-cluster clients in the `kubernetes` Endpoints.
    pub advertise_address: IpAddr,
    /// The port advertised to in-cluster clients.
    pub advertise_port: u16,
    /// The Service CIDRs: one, or one per IP family for dual-stack. The first is primary.
    pub service_cidrs: Vec<IpNet>,
    /// The port range for NodePort Services.
    pub node_ports: RangeInclusive<u16>,
    /// The node port with which the `kubernetes` Service is created, if any.
    pub service_node_port: Option<u16>,
    /// TLS towards kubelets: our client certificate and the CA of their serving certificates; without it
    /// log, exec, attach, portforward and the node proxy answer 503.
    pub kubelet_tls: Option<Arc<isopod_pki::tls::ClientTls>>,
    /// The client certificate presented to extension API servers. Without it they treat requests as anonymous.
    pub proxy_client: Option<Arc<crate::trust::ShownCertificate>>,
    /// How connections to kubelets, webhooks and other in-cluster endpoints are made.
    pub egress: crate::egress::Egress,
    /// Authentication.
    pub authentication: crate::authn::Config,
    /// Authorization.
    pub authorization: crate::authz::Config,
    /// Admission.
    pub admission: crate::admission::Config,
    /// The key prefix in the store, without slashes; upstream's default is `registry`.
    pub storage_prefix: String,
    /// The built-in resources that are not in the default store.
    pub store_overrides: Vec<StoreOverride>,
    /// Store objects as JSON and not as protobuf.
    pub storage_json: bool,
    /// Encryption at rest; `None` stores everything unencrypted.
    pub encryption: Option<Arc<crate::registry::encryption::Encryption>>,
    /// Audit logging; `None` disables it.
    pub audit: Option<crate::audit::Config>,
    /// The export of OpenTelemetry traces; `None` disables it.
    pub tracing: Option<isopod_component_server::traces::Config>,
    /// The maximum number of concurrent requests: the seats that the priority levels share.
    pub seats: u32,
    /// How long Events are retained, in seconds; zero retains them forever.
    pub event_ttl_seconds: u32,
    /// Which versions and resources of the built-in API are served.
    pub runtime_config: RuntimeConfig,
    /// Whether the release is the [stored one](crate::cluster_version), which clients can then have raised.
    pub has_stored_version: bool,
    /// Where `componentstatuses` finds scheduler and controller manager.
    pub controllers: Controllers,
    /// Whether the web console is served under `/console/`.
    pub console: bool,
    /// Whether a background thread builds the OpenAPI parts of custom resources before they are requested.
    pub prebuilds_openapi: bool,
    /// The `host:port` that discovery publishes; `None` is the advertised address and port.
    pub external_address: Option<String>,
    /// The host name that this server's identity Lease is named after; `None` maintains no Lease.
    pub hostname: Option<String>,
    /// The longest time that a request may take, unless it is long-running.
    pub request_timeout: Duration,
    /// A watch that names no timeout ends after a random time between this and twice this.
    pub watch_timeout_min: Duration,
    /// How long [`ApiServer::drain`](crate::ApiServer::drain) keeps serving after readiness fails.
    pub shutdown_delay: Duration,
    /// Whether the listener stays open after that delay, with 429 for new requests, until running ones have finished.
    pub shutdown_send_retry_after: bool,
    /// The longest time over which the ends of watches are spread after that delay; zero ends them all at once.
    pub shutdown_watch_grace: Duration,
    /// The origins whose pages may call the API; `None` disables CORS.
    pub cors: Option<Arc<crate::cors::AllowedOrigins>>,
    /// The probability that an HTTP/2 request makes its client reconnect; zero never does.
    pub goaway_chance: f64,
    /// Open connections, of which one address gets half.
    pub connections_max: usize,
    /// Serving certificates for certain names, which take precedence over that of the listener.
    pub named_certificates: Vec<isopod_pki::tls::NamedCertificate>,
    /// Concurrent exec, attach, port-forward, log and proxy requests of one user.
    pub streams_per_user_max: usize,
    /// The `Strict-Transport-Security` header of all responses, if any.
    pub strict_transport_security: Option<http::HeaderValue>,
    /// The flags that `/flagz` shows, without secrets.
    pub flags: BTreeMap<String, String>,
    /// The directory that is served below `/isopod/upgrade/`, if any.
    pub upgrade_files: Option<std::path::PathBuf>,
    /// What is served below `/isopod/registry/`: the built-in registry, for the nodes.
    pub registry: Option<Arc<dyn isopod_http_connection::mounted::Handler>>,
    /// What is served at `/isopod/status`, to those who may get that path.
    pub status: Option<Arc<dyn isopod_http_connection::mounted::Handler>>,
    /// What is served at `/isopod/why`. Its requests have a [`isopod_client::Client`] with the caller's identity as an extension.
    pub why: Option<Arc<dyn isopod_http_connection::mounted::Handler>>,
}

/// Where the scheduler and the controller manager run.
#[derive(Debug, Clone, Copy)]
pub enum Controllers {
    /// In this process, which exits if either of them does.
    Here,
    /// In separate processes, with health endpoints at these addresses.
    Apart {
        /// Address of the scheduler.
        scheduler: SocketAddr,
        /// Address of the controller manager.
        controller_manager: SocketAddr,
    },
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// No Service CIDR.
    #[error("service-cluster-ip-range: at least one range is required")]
    NoServiceCidr,
    /// More than two Service CIDRs, or two of the same IP family.
    #[error("service-cluster-ip-range: give one range, or one IPv4 and one IPv6 range")]
    ServiceCidrs,
    /// The Service CIDR is too small for the addresses that every cluster needs.
    #[error("service-cluster-ip-range: {0} is too small, at least 8 addresses are required")]
    ServiceCidrTooSmall(IpNet),
    /// The concurrency limit is zero.
    #[error("max-requests-inflight, max-mutating-requests-inflight: their sum must be at least 1")]
    Seats,
    /// The NodePort range is empty.
    #[error("service-node-port-range: the range is empty")]
    NodePorts,
}

impl Config {
    /// A configuration with upstream's defaults.
    pub fn new(advertise_address: IpAddr, advertise_port: u16, service_cidr: IpNet) -> Config {
        Config {
            advertise_address,
            advertise_port,
            service_cidrs: vec![service_cidr],
            node_ports: 30_000..=32_767,
            service_node_port: None,
            kubelet_tls: None,
            proxy_client: None,
            egress: crate::egress::Egress::default(),
            authentication: crate::authn::Config::default(),
            authorization: crate::authz::Config::default(),
            admission: crate::admission::Config::default(),
            storage_prefix: "registry".to_owned(),
            store_overrides: Vec::new(),
            storage_json: false,
            encryption: None,
            audit: None,
            tracing: None,
            seats: crate::limits::INFLIGHT_READ_MAX + crate::limits::INFLIGHT_WRITE_MAX,
            event_ttl_seconds: 3600,
            runtime_config: RuntimeConfig::default(),
            has_stored_version: false,
            controllers: Controllers::Here,
            console: true,
            prebuilds_openapi: true,
            external_address: None,
            hostname: None,
            request_timeout: crate::limits::REQUEST_TIMEOUT,
            watch_timeout_min: crate::limits::WATCH_TIMEOUT_MIN,
            shutdown_delay: Duration::ZERO,
            shutdown_send_retry_after: false,
            shutdown_watch_grace: Duration::ZERO,
            cors: None,
            goaway_chance: 0.0,
            connections_max: crate::limits::CONNECTIONS_MAX,
            named_certificates: Vec::new(),
            streams_per_user_max: crate::limits::STREAMS_PER_USER_MAX,
            strict_transport_security: None,
            flags: BTreeMap::new(),
            upgrade_files: None,
            registry: None,
            status: None,
            why: None,
        }
    }

    /// The `host:port` at which clients outside the cluster reach this server.
    pub fn external_address(&self) -> String {
        let advertised = || SocketAddr::new(self.advertise_address, self.advertise_port).to_string();
        self.external_address.clone().unwrap_or_else(advertised)
    }

    /// The settings that determine how objects are stored.
    pub fn storage(&self) -> StorageConfig {
        StorageConfig {
            prefix: self.storage_prefix.clone(),
            json: self.storage_json,
            encryption: self.encryption.clone(),
            primary_family: match self.service_cidrs.first() {
                Some(IpNet::V6(_)) => IpFamily::V6,
                _ => IpFamily::V4,
            },
        }
    }

    /// Validates the configuration without side effects.
    pub fn validate(&self) -> Result<(), ConfigError> {
        match self.service_cidrs[..] {
            [] => return Err(ConfigError::NoServiceCidr),
            [_] => {}
            [IpNet::V4(_), IpNet::V6(_)] | [IpNet::V6(_), IpNet::V4(_)] => {}
            _ => return Err(ConfigError::ServiceCidrs),
        }
        for cidr in &self.service_cidrs {
            if cidr.max_prefix_len() - cidr.prefix_len() < 3 {
                return Err(ConfigError::ServiceCidrTooSmall(*cidr));
            }
        }
        if self.seats == 0 {
            return Err(ConfigError::Seats);
        }
        if self.node_ports.is_empty() { Err(ConfigError::NodePorts) } else { Ok(()) }
    }
}
