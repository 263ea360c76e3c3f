//! `--rootless` and `--publish`.

use anyhow::{Result, ensure};
use clap::Args;
use isopod_cli::flags::Switch;
use isopod_local_cluster::network::{Error, PublishedPort, Transport};
use isopod_rootless::is_in_rootless_namespaces;
use std::net::{Ipv4Addr, SocketAddr};

/// Flags of a server that runs as an ordinary user.
#[derive(Args, Debug, Clone)]
pub(crate) struct RootlessFlags {
    /// Run a single-node cluster as an ordinary user, in a user namespace, with its data in ~/.local/share/isopod
    #[arg(long, switch = false, help_heading = "Rootless")]
    pub(crate) rootless: bool,
    /// Ports of the rootless node to forward from the host, each as [[IP:]HOST_PORT:]NODE_PORT[/udp], e.g. 8080:80;
    /// the IP is 127.0.0.1 unless given, and the API server is always published
    #[arg(long, value_delimiter = ',', value_name = "LIST", value_parser = fixed_port, help_heading = "Rootless")]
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

/// Nothing would tell the user which free port the kernel has chosen for port 0.
fn fixed_port(text: &str) -> Result<PublishedPort, Error> {
    let port: PublishedPort = text.parse()?;
    if port.host.port() == 0 { Err(Error::InvalidPort(text.to_owned())) } else { Ok(port) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn the_host_port_must_be_given() {
        assert!(fixed_port("8080:80").is_ok() && fixed_port("0:80").is_err());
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
