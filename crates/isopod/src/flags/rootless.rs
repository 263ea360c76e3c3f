//! `--rootless` and `--publish`.

use super::Switch;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

/// A directory that exists only in the mount namespace of a rootless cluster.
pub(crate) const ROOTLESS_RUN_DIR: &str = "/run/isopod-rootless";

/// Whether this process is in the namespaces of a rootless cluster.
pub(crate) fn is_in_rootless_namespaces() -> bool {
    nix::unistd::geteuid().is_root() && Path::new(ROOTLESS_RUN_DIR).exists()
}

/// Flags of a server that runs as an ordinary user.
#[derive(Args, Debug, Clone)]
pub(crate) struct RootlessFlags {
    /// Run a single-node cluster as an ordinary user, in a user namespace, with its data in ~/.local/share/isopod
    #[arg(long, switch = false, help_heading = "Rootless")]
    pub(crate) rootless: bool,
    /// Ports of the rootless node to forward from the host, each as [[IP:]HOST_PORT:]NODE_PORT[/udp], e.g. 8080:80;
    /// the IP is 127.0.0.1 unless given, and the API server is always published
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Rootless")]
    pub(crate) publish: Vec<PublishedPort>,
}

impl RootlessFlags {
    /// Refuses flags that have had no effect by the time a server's configuration is loaded.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(self.rootless || self.publish.is_empty(), "--publish requires --rootless");
        ensure!(
            !self.rootless || is_in_rootless_namespaces(),
            "--rootless cannot be set in /etc/isopod.yaml or by root: pass it as an ordinary user"
        );
        Ok(())
    }

    /// The ports to publish: those of the flag, and the API server's on loopback unless they cover it.
    pub(crate) fn ports(&self, https_port: u16) -> Vec<PublishedPort> {
        let host = SocketAddr::from((Ipv4Addr::LOCALHOST, https_port));
        let api = PublishedPort { host, node_port: https_port, transport: Transport::Tcp };
        let covers = |port: &PublishedPort| {
            let is_loopback_too = port.host.ip().is_unspecified() || port.host.ip() == host.ip();
            is_loopback_too && port.host.port() == https_port && PublishedPort { host, ..*port } == api
        };
        let default = (!self.publish.iter().any(covers)).then_some(api);
        default.into_iter().chain(self.publish.iter().copied()).collect()
    }
}

/// The protocol of a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Udp,
}

/// An address of the host that leads to a port of the node IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishedPort {
    pub(crate) host: SocketAddr,
    pub(crate) node_port: u16,
    pub(crate) transport: Transport,
}

impl FromStr for PublishedPort {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (ports, transport) = match text.split_once('/') {
            None => (text, Transport::Tcp),
            Some((ports, "tcp")) => (ports, Transport::Tcp),
            Some((ports, "udp")) => (ports, Transport::Udp),
            Some((_, other)) => bail!("protocol {other:?} must be tcp or udp"),
        };
        let (host, node_port) = ports.rsplit_once(':').unwrap_or((ports, ports));
        let on_loopback = host.parse::<u16>().ok().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let host = on_loopback.or_else(|| host.parse().ok()).filter(|host| host.port() != 0);
        let node_port = node_port.parse::<u16>().ok().filter(|port| *port != 0);
        let (host, node_port) = host.zip(node_port).with_context(|| {
            format!("{text:?} is not [[IP:]HOST_PORT:]NODE_PORT[/udp] with ports from 1 to 65535")
        })?;
        Ok(Self { host, node_port, transport })
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.transport == Transport::Udp { "/udp" } else { "" };
        write!(f, "{}:{}{suffix}", self.host, self.node_port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn ports_are_on_loopback_unless_an_address_is_given() {
        for (text, want) in [
            ("30080", Some("127.0.0.1:30080:30080")),
            ("8080:80/tcp", Some("127.0.0.1:8080:80")),
            ("0.0.0.0:5353:30053/udp", Some("0.0.0.0:5353:30053/udp")),
            ("[::1]:8443:443", Some("[::1]:8443:443")),
            ("0.0.0.0:80", None),
            ("0:80", None),
            ("80:65536", None),
            ("80/sctp", None),
            ("", None),
        ] {
            assert_eq!(text.parse::<PublishedPort>().ok().map(|port| port.to_string()).as_deref(), want);
        }
    }

    #[test]
    fn the_api_server_is_published_once() {
        for (publish, want) in [
            ("8080:80", "127.0.0.1:6443:6443 127.0.0.1:8080:80"),
            ("6443", "127.0.0.1:6443:6443"),
            ("0.0.0.0:6443:6443", "0.0.0.0:6443:6443"),
            ("192.0.2.1:6443:6443", "127.0.0.1:6443:6443 192.0.2.1:6443:6443"),
            ("6443/udp", "127.0.0.1:6443:6443 127.0.0.1:6443:6443/udp"),
        ] {
            let flags = parse::<RootlessFlags>(&["--publish", publish]).args;
            let ports: Vec<String> = flags.ports(6443).iter().map(ToString::to_string).collect();
            assert_eq!(ports.join(" "), want);
            assert!(flags.check().is_err());
        }
    }
}
