//! The queries that pods send with `ndots:5`, and the check of their answers.

use anyhow::{Result, ensure};
use isopod_testkit::Host;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

pub(super) const CLUSTER_DOMAIN: &str = "cluster.local";
pub(super) const EXTERNAL_DOMAIN: &str = "example.com";

/// Names and their only address.
pub(super) type Records = Vec<(String, Ipv4Addr)>;

/// A query for A or AAAA records.
pub(super) struct Query {
    name: String,
    is_ipv6: bool,
    /// `None` if the name does not exist.
    address: Option<Ipv4Addr>,
}

impl Query {
    pub(super) fn exists(&self) -> bool {
        self.address.is_some()
    }
}

/// A line of dnsperf's input.
impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, if self.is_ipv6 { "AAAA" } else { "A" })
    }
}

/// For each Service, three lookups with their search paths: from its namespace, from the namespace `shop`, and of an
/// external name.
pub(super) fn mix(services: &Records, external: &Records) -> Vec<Query> {
    let search = ["shop.svc.", "svc.", ""].map(|prefix| format!(".{prefix}{CLUSTER_DOMAIN}"));
    let mut names = Vec::new();
    for ((service, cluster_ip), (host, ip)) in services.iter().zip(external.iter().cycle()) {
        let found = (service.clone(), Some(*cluster_ip));
        names.extend([found.clone(), (service.replace(&search[1], &search[0]), None), found]);
        names.extend(search.iter().map(|suffix| (format!("{host}{suffix}"), None)));
        names.push((host.clone(), Some(*ip)));
    }
    let both = |(name, address): (String, _)| {
        [false, true].map(|is_ipv6| Query { name: name.clone(), is_ipv6, address })
    };
    names.into_iter().flat_map(both).collect()
}

/// Sends each query once, and checks the code and the address of its answer. dnsperf only counts the codes.
pub(super) fn check(host: &Host, server: SocketAddrV4, queries: &[Query]) -> Result<()> {
    let socket = host.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    for (id, query) in (0_u16..).zip(queries) {
        let mut request = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
        query
            .name
            .split('.')
            .for_each(|label| request.extend([label.len() as u8].into_iter().chain(label.bytes())));
        request.extend([0, 0, if query.is_ipv6 { 28 } else { 1 }, 0, 1]);
        socket.send(&request)?;
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer)?;
        let (header, body) = buffer[..length.max(12)].split_at(12);
        let address = query.address.filter(|_| !query.is_ipv6);
        // The data of an A record follows its length.
        let has =
            |ip: Ipv4Addr| body.windows(6).any(|bytes| bytes[..2] == [0, 4] && bytes[2..] == ip.octets());
        let is_right = header[..2] == request[..2]
            && header[3] & 0xf == if query.exists() { 0 } else { 3 }
            && header[6..8] == [0, address.is_some().into()]
            && body.starts_with(&request[12..])
            && address.is_none_or(has);
        ensure!(is_right, "wrong answer to {query}: {header:?} {}", body.escape_ascii());
    }
    Ok(())
}
