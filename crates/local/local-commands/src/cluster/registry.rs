//! `--registry` of a local cluster: the first server's registry, published on the host's loopback.

use anyhow::{Context, Result, ensure};
use isopod_local_cluster::network::{GATEWAY, PublishedPort, Transport};
use isopod_local_cluster::{ClusterDir, ClusterSpec, Role};
use isopod_registry::Address;
use std::net::{Ipv4Addr, SocketAddr};

const ADDRESS_FLAG: &str = "--registry=";
const HOST_FLAG: &str = "--registry-host=";

/// Gives the cluster a registry at this address, or none, in place of the one of its snapshot.
pub(super) fn set(spec: &mut ClusterSpec, address: Option<&Address>) -> Result<()> {
    let server =
        spec.nodes.iter_mut().find(|node| node.role == Role::Server).context("the cluster has no server")?;
    for flag in
        server.args.extract_if(.., |flag| flag.starts_with(ADDRESS_FLAG) || flag.starts_with(HOST_FLAG))
    {
        let old = flag.strip_prefix(ADDRESS_FLAG).and_then(|old| old.parse::<Address>().ok());
        spec.ports.retain(|port| {
            old.as_ref().is_none_or(|old| (port.node_port, port.transport) != (old.port, Transport::Tcp))
        });
    }
    let Some(address) = address else { return Ok(()) };
    ensure!(
        address.is_loopback(),
        "--registry: a local cluster's registry is on loopback, such as localhost:{}",
        address.port
    );
    server.args.extend([format!("{ADDRESS_FLAG}{address}"), format!("{HOST_FLAG}{GATEWAY}")]);
    let host = SocketAddr::new(address.ip().unwrap_or(Ipv4Addr::LOCALHOST.into()), address.port);
    spec.ports.push(PublishedPort { host, node_port: address.port, transport: Transport::Tcp });
    Ok(())
}

fn address(spec: &ClusterSpec) -> Option<Address> {
    let mut flags = spec.nodes.iter().flat_map(|node| &node.args);
    flags.find_map(|flag| flag.strip_prefix(ADDRESS_FLAG)?.parse().ok())
}

/// Whether a cluster has a registry.
pub(super) fn is_in(spec: &ClusterSpec) -> bool {
    address(spec).is_some()
}

/// Tells tools where the host reaches the registry of a copy, so that they do not push to the original's.
pub(super) async fn announce_copy(client: isopod_client::Client, spec: &ClusterSpec) -> Result<()> {
    let address = address(spec);
    let registry = address.as_ref().and_then(|address| {
        let port = spec
            .ports
            .iter()
            .find(|port| (port.node_port, port.transport) == (address.port, Transport::Tcp))?;
        Some((address, port.host.port()))
    });
    isopod_registry::publish_hosting_of_copy(client, registry)
        .await
        .context("failed to update local-registry-hosting")
}

/// Removes the tags of the cluster's registry from the images that all clusters share. One cluster after another has its
/// address, so this belongs where a cluster takes the address and where it is deleted.
pub(super) fn forget_tags(cluster: &ClusterDir, spec: &ClusterSpec) -> Result<()> {
    let Some(address) = address(spec) else { return Ok(()) };
    crate::image::local::forget_registry(cluster.state(), &address)
        .context("failed to remove the registry's tags")
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_local_cluster::NodeSpec;

    #[test]
    fn registry_replaces_that_of_the_snapshot_and_stays_on_loopback() -> Result<()> {
        let mut spec = ClusterSpec {
            nodes: vec![NodeSpec::new("a".parse()?, Role::Server, 1)],
            ..ClusterSpec::default()
        };
        for address in ["localhost:5000", "localhost:5001"] {
            set(&mut spec, Some(&address.parse()?))?;
        }
        assert_eq!(
            spec.nodes[0].args,
            ["--registry=localhost:5001".to_owned(), format!("--registry-host={GATEWAY}")]
        );
        assert_eq!(spec.ports, ["5001".parse()?]);
        assert!(set(&mut spec, Some(&"192.0.2.1:5000".parse()?)).is_err());
        Ok(())
    }
}
