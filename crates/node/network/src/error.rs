//! Pod network errors, by the operation that failed.

use std::net::IpAddr;
use std::path::PathBuf;

/// A failure of the pod network.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node has no pod CIDR yet. Retry: it arrives with the Node object.
    #[error("network is not ready: this node has no pod CIDR yet")]
    NoPodCidr,
    /// The address of a pod that was being attached is of the previous pod CIDR. Retry.
    #[error("the node's pod CIDR has just changed")]
    PodCidrChanged,
    /// The pod CIDR is exhausted.
    #[error("no free address in {0}")]
    Exhausted(ipnet::IpNet),
    /// The pod CIDR is unusable.
    #[error("pod CIDR {0:?} is invalid: {1}")]
    BadCidr(String, &'static str),
    /// Two pods request the same host port.
    #[error("host port {protocol}/{port} is already used by pod {holder}")]
    HostPortTaken {
        /// Transport protocol.
        protocol: &'static str,
        /// The port.
        port: u16,
        /// `namespace/name` of the pod that has it.
        holder: String,
    },
    /// A netlink request failed.
    #[error("failed to {operation}")]
    Netlink {
        /// What was attempted.
        operation: String,
        /// The netlink error.
        #[source]
        source: rtnetlink::Error,
    },
    /// A link that should exist does not.
    #[error("link {0} does not exist")]
    NoLink(String),
    /// A file or kernel setting could not be read or written.
    #[error("failed to {operation} {path}")]
    Io {
        /// What was attempted.
        operation: &'static str,
        /// On which file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The network namespace could not be entered, or the work in it failed.
    #[error("failed to use network namespace {path}")]
    Netns {
        /// The namespace.
        path: String,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The WireGuard key cannot be stored.
    #[error("failed to store the WireGuard key")]
    Key(#[source] isopod_pki::Error),
    /// The Node's overlay annotations cannot be updated.
    #[error("failed to publish this node's overlay annotations")]
    Publish(#[source] kube::Error),
    /// The threads that forward host ports cannot be started.
    #[error("failed to start the host port forwarder")]
    Forwarding(#[source] std::io::Error),
    /// A port of the node cannot be forwarded to a pod.
    #[error("host port {protocol}/{port}")]
    HostPort {
        /// Transport protocol.
        protocol: &'static str,
        /// The port.
        port: u16,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// nftables is unavailable or refused the rules.
    #[error(transparent)]
    Nftables(#[from] isopod_netfilter::NftablesError),
    /// Rules could not be removed.
    #[error("failed to remove the pod network's nftables rules")]
    Tables(#[source] isopod_netfilter::netlink::NetlinkError),
    /// The host firewall cannot be read or changed.
    #[error(transparent)]
    Firewall(crate::firewall::FirewallError),
    /// The node uses CNI plugins, and none are configured.
    #[error("cni plugin not initialized: no network configuration in {0}")]
    NoCniConfig(PathBuf),
    /// The CNI network configuration is invalid.
    #[error("network configuration {0}: {1}")]
    BadCniConfig(PathBuf, CniConfigError),
    /// A configured plugin is not installed.
    #[error("network plugin {0}: binary not found in {1}")]
    NoPlugin(String, String),
    /// A plugin failed.
    #[error("network plugin {program}, {command}: {text}")]
    Plugin {
        /// Its name.
        program: String,
        /// The command.
        command: &'static str,
        /// Its error message.
        text: String,
    },
    /// A bandwidth annotation of a pod is invalid.
    #[error("annotation {annotation}: {value:?}: {reason}")]
    Bandwidth {
        /// The annotation's key.
        annotation: String,
        /// Its value.
        value: String,
        /// Why the value is invalid.
        reason: BandwidthError,
    },
    /// An address that is recorded for one sandbox is claimed by another.
    #[error("address {0} is already recorded")]
    AddressRecorded(IpAddr),
}

/// Why a CNI network configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum CniConfigError {
    /// The file is not valid JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The network's name is empty or has invalid characters.
    #[error("name {0:?} must consist of letters, digits, dots, dashes and underscores")]
    Name(String),
    /// The plugin list is empty.
    #[error("it lists no plugins")]
    NoPlugins,
    /// A plugin's `type` is not a plain file name.
    #[error("type {0:?} is not a valid plugin name")]
    PluginType(String),
    /// None of the listed CNI versions is supported.
    #[error("cniVersion {} is not supported", .0.join(", "))]
    Version(Vec<String>),
}

/// Why a bandwidth limit is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BandwidthError {
    /// It is not a quantity.
    #[error(transparent)]
    Quantity(#[from] isopod_api::quantity::ParseError),
    /// It is too small or too large.
    #[error("must be from 1k to 1P bits per second")]
    OutOfRange,
}

impl Error {
    pub(crate) fn netlink(operation: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Self {
        let operation = operation.into();
        move |source| Self::Netlink { operation, source }
    }

    pub(crate) fn io(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { operation, path, source }
    }

    /// The message with those of all causes.
    #[must_use]
    pub fn report(&self) -> String {
        isopod_api::error_chain::with_causes(self)
    }
}

impl From<Error> for isopod_cri::Error {
    fn from(error: Error) -> Self {
        let text = error.report();
        match error {
            Error::NoPodCidr | Error::PodCidrChanged | Error::NoCniConfig(_) => Self::unavailable(text),
            Error::Exhausted(_) => Self::resource_exhausted(text),
            Error::BadCidr(..) | Error::Bandwidth { .. } => Self::invalid_argument(text),
            Error::HostPortTaken { .. } => Self::already_exists(text),
            _ => Self::internal(text),
        }
    }
}
