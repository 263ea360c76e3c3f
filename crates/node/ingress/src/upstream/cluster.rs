//! Resolves the names of ExternalName Services and of auth services.
//!
//! The proxy runs on the node, whose resolver does not know the cluster's names, so the names of Services are resolved
//! to their endpoints here. Whoever can write a Service or an Ingress chooses these names, so none may lead to the
//! node's loopback or to a link-local address, such as a cloud's metadata service. The addresses that are checked are
//! the ones that are dialed. NetworkPolicies are checked in [`reach`](super::reach).

use arc_swap::ArcSwapOption;
use isopod_client::ObjectKey;
use isopod_ingress_core::endpoints::{ServiceEndpoints, endpoints};
use isopod_ingress_core::{Backend, PortName, Secret};
use rustls::sign::CertifiedKey;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How long DNS addresses are used. The host's resolver does not tell their TTL.
const DNS_TTL: Duration = Duration::from_secs(10);
/// How long the endpoints of a Service are used.
const SERVICE_TTL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest chain of ExternalName Services, which may be a loop.
const ALIASES_MAX: usize = 4;
/// EC2's metadata service on IPv6, which is not link-local.
const EC2_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

type ServiceLookup = dyn Fn(&ObjectKey) -> ServiceEndpoints + Send + Sync;
type CertificateLookup = dyn Fn(&Secret) -> Option<Arc<CertifiedKey>> + Send + Sync;

/// What connections to backends need from the controller's caches.
pub(crate) struct Cluster {
    /// The cluster's DNS domain.
    pub(crate) domain: String,
    pub(crate) service: Box<ServiceLookup>,
    /// The certificate and key in a Secret.
    pub(crate) certificate: Box<CertificateLookup>,
}

/// The cluster, while its Services and Secrets are watched.
pub(super) type SharedCluster = Arc<ArcSwapOption<Cluster>>;

impl Cluster {
    /// The namespace and name of the Service that a DNS name stands for.
    fn service_of<'n>(&self, name: &'n str) -> Option<(&'n str, &'n str)> {
        let name = name.trim_end_matches('.');
        let local = name.strip_suffix(self.domain.trim_matches('.')).and_then(|rest| rest.strip_suffix('.'));
        let (service, namespace) = local.unwrap_or(name).strip_suffix(".svc")?.split_once('.')?;
        Some((namespace, service))
    }
}

fn is_allowed(ip: IpAddr) -> bool {
    let is_local = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0 || ip.is_multicast(),
        IpAddr::V6(ip) => {
            ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified() || ip.is_multicast()
        }
    };
    !is_local && ip != EC2_METADATA
}

/// The addresses of a name, and for how long they may be used.
pub(super) async fn resolve(
    cluster: Option<&Cluster>,
    name: &str,
    port: u16,
) -> io::Result<(Vec<SocketAddr>, Duration)> {
    let (mut name, mut port) = (name.to_owned(), port);
    for _ in 0..ALIASES_MAX {
        let local = cluster.and_then(|cluster| Some((cluster, cluster.service_of(&name)?)));
        let Some((cluster, (namespace, service))) = local else {
            return Ok((lookup(&name, port).await?, DNS_TTL));
        };
        let backend = Backend::new(namespace, service, PortName::Number(port));
        let (service, slices) = (cluster.service)(&ObjectKey::new(namespace, service));
        let found = service.map(|service| endpoints(&service, &slices, &backend)).unwrap_or_default();
        match found.external {
            Some(alias) => (name, port) = alias,
            None => return Ok((found.addresses, SERVICE_TTL)),
        }
    }
    Err(io::Error::other("too many levels of ExternalName Services"))
}

async fn lookup(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, port))).await??;
    let allowed: Vec<_> = found.filter(|address| is_allowed(address.ip())).collect();
    if allowed.is_empty() {
        return Err(io::Error::other("loopback and link-local addresses are not allowed"));
    }
    Ok(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_link_local_and_multicast_upstreams_are_refused() {
        for ip in
            ["127.0.0.2", "0.0.0.0", "169.254.0.1", "224.0.0.1", "::1", "::", "::ffff:127.0.0.1", "fe80::1"]
        {
            assert!(!is_allowed(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["10.0.0.1", "192.0.2.1", "2001:db8::1", "fd00::1"] {
            assert!(is_allowed(ip.parse().unwrap()), "{ip}");
        }
    }

    #[test]
    fn cluster_dns_names_are_recognized_as_services() {
        let (service, certificate) = (Box::new(|_: &_| (None, Vec::new())), Box::new(|_: &_| None));
        let cluster = Cluster { domain: "cluster.local".into(), service, certificate };
        for name in ["web.shop.svc", "web.shop.svc.cluster.local", "web.shop.svc.cluster.local."] {
            assert_eq!(cluster.service_of(name), Some(("shop", "web")), "{name}");
        }
        for name in
            ["web.shop", "web.shop.svc.example.com", "web.shop.svc.mycluster.local", "svc.cluster.local"]
        {
            assert_eq!(cluster.service_of(name), None, "{name}");
        }
    }
}
