//! Pod IP address management (IPAM), in memory and on disk.
//!
//! Each address has a file named after it that holds the [`Lease`] as JSON. The file is written under a temporary name
//! and then hard-linked, so it appears atomically and never replaces another. The files are the source of truth across
//! restarts. An unreadable file is removed with a warning: it results from a power loss, which also ended its pod.

use crate::Error;
use ipnet::IpNet;
use isopod_cri::{HostPort, PodNetworkRequest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// How the sandbox IDs of [traffic tests](crate::check::traffic) begin.
pub(crate) const PROBE_PREFIX: &str = "traffic-check-";

/// A host port mapping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedPort {
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// Port in the pod.
    pub container_port: u16,
    /// Port on the node.
    pub host_port: u16,
    /// Address of the node; absent means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}

impl LeasedPort {
    /// The protocol's name in the Kubernetes API.
    pub(crate) fn protocol_name(&self) -> &'static str {
        match self.protocol.as_str() {
            "tcp" => "TCP",
            "udp" => "UDP",
            _ => "SCTP",
        }
    }
}

impl From<&HostPort> for LeasedPort {
    fn from(port: &HostPort) -> Self {
        use isopod_cri::v1::Protocol;
        let protocol = match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        Self {
            protocol: protocol.into(),
            container_port: port.container_port,
            host_port: port.host_port,
            host_ip: port.host_ip,
        }
    }
}

/// The owner of a pod IP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Sandbox.
    pub sandbox_id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
    /// The node's end of the veth pair.
    pub link: String,
    /// The pod's host ports.
    #[serde(default)]
    pub host_ports: Vec<LeasedPort>,
}

impl Lease {
    /// The lease for `request`.
    #[must_use]
    pub fn new(request: &PodNetworkRequest) -> Self {
        Self {
            sandbox_id: request.sandbox_id.clone(),
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            uid: request.uid.clone(),
            link: link_name(&request.sandbox_id),
            host_ports: request.host_ports.iter().map(LeasedPort::from).collect(),
        }
    }

    /// Whether it belongs to a traffic test instead of a pod.
    pub(crate) fn is_probe(&self) -> bool {
        self.sandbox_id.starts_with(PROBE_PREFIX)
    }
}

/// The name of the host end of a sandbox's veth pair: `isopod` and nine hex digits, since a link name has at most 15
/// bytes. Uses FNV-1a, because the name must be stable across versions.
#[must_use]
pub fn link_name(sandbox_id: &str) -> String {
    let hash = isopod_api::fnv::fnv64a(sandbox_id.as_bytes());
    format!("isopod{:09x}", hash >> 28)
}

/// All leases of the node.
#[derive(Debug)]
pub struct Addresses {
    dir: PathBuf,
    leases: BTreeMap<IpAddr, Lease>,
    /// Where the next search starts, per CIDR, so that a released IP is reused as late as possible.
    next: BTreeMap<IpNet, u128>,
}

impl Addresses {
    /// Reads the leases in `dir`, creating it if needed. On a full disk, the first lease creates it.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let entries = match std::fs::create_dir_all(dir) {
            Ok(()) => Some(std::fs::read_dir(dir).map_err(Error::io("read directory", dir))?),
            Err(error) if isopod_files::atomic::is_full(&error) => None,
            Err(error) => return Err(Error::io("create directory", dir)(error)),
        };
        let mut leases = BTreeMap::new();
        for entry in entries.into_iter().flatten() {
            let path = entry.map_err(Error::io("read directory", dir))?.path();
            let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
            let lease = std::fs::read(&path)
                .ok()
                .and_then(|bytes| isopod_files::checksummed::json::from_slice(&bytes).ok());
            match (name.parse::<IpAddr>(), lease) {
                (Ok(ip), Some(lease)) => {
                    leases.insert(ip, lease);
                }
                _ => {
                    tracing::warn!(file = %path.display(), "removing unreadable IP address lease");
                    let _ = std::fs::remove_file(&path);
                }
            }
        }
        Ok(Self { dir: dir.to_owned(), leases, next: BTreeMap::new() })
    }

    /// All leases.
    #[must_use]
    pub fn leases(&self) -> &BTreeMap<IpAddr, Lease> {
        &self.leases
    }

    /// The addresses of a sandbox.
    #[must_use]
    pub fn of(&self, sandbox_id: &str) -> Vec<IpAddr> {
        self.leases.iter().filter(|(_, l)| l.sandbox_id == sandbox_id).map(|(ip, _)| *ip).collect()
    }

    /// Allocates a free address from `range` and records `lease` for it.
    pub fn take(&mut self, range: IpNet, lease: Lease) -> Result<IpAddr, Error> {
        let (first, count) = usable(range);
        let start = *self.next.get(&range).unwrap_or(&0);
        // One more try than there are leases is enough, so a CIDR of 2^64 addresses is never scanned.
        let tries = count.min(self.leases.len() as u128 + 1);
        for i in 0..tries.max(1) {
            let offset = (start + i) % count.max(1);
            let ip = nth(first, offset);
            if count == 0 || self.leases.contains_key(&ip) {
                continue;
            }
            // A test ends with its process and must work on a full disk, and frequent ones must not hasten the reuse of
            // pods' addresses.
            if !lease.is_probe() {
                self.write(ip, &lease)?;
                self.next.insert(range, (offset + 1) % count);
            }
            self.leases.insert(ip, lease);
            return Ok(ip);
        }
        Err(Error::Exhausted(range))
    }

    fn write(&self, ip: IpAddr, lease: &Lease) -> Result<(), Error> {
        let path = self.dir.join(ip.to_string());
        let temporary = self.dir.join(format!(".{ip}.new"));
        let bytes = isopod_files::checksummed::json::to_vec(lease).expect("a lease is plain data");
        std::fs::create_dir_all(&self.dir).map_err(Error::io("create directory", &self.dir))?;
        std::fs::write(&temporary, bytes).map_err(Error::io("write", &temporary))?;
        let linked = std::fs::hard_link(&temporary, &path);
        let _ = std::fs::remove_file(&temporary);
        match linked {
            Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => Err(Error::AddressRecorded(ip)),
            other => other.map_err(Error::io("write", &path)),
        }
    }

    /// Frees the addresses of a sandbox.
    pub fn release(&mut self, sandbox_id: &str) -> Result<(), Error> {
        for ip in self.of(sandbox_id) {
            let path = self.dir.join(ip.to_string());
            match std::fs::remove_file(&path) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io("remove", &path)(e));
                }
                _ => self.leases.remove(&ip),
            };
        }
        Ok(())
    }
}

/// First address for pods and how many there are: without the network address, the gateway after it and, for IPv4,
/// the broadcast address.
fn usable(range: IpNet) -> (IpAddr, u128) {
    let bits = range.max_prefix_len() - range.prefix_len();
    let size = if bits >= 127 { u128::MAX } else { 1u128 << bits };
    let reserved = if range.addr().is_ipv4() { 3 } else { 2 };
    (nth(range.network(), 2), size.saturating_sub(reserved))
}

/// The gateway: first address of the range.
#[must_use]
pub fn gateway(range: IpNet) -> IpAddr {
    nth(range.network(), 1)
}

fn nth(start: IpAddr, offset: u128) -> IpAddr {
    match start {
        IpAddr::V4(ip) => {
            IpAddr::V4((u32::from(ip).wrapping_add(u32::try_from(offset).unwrap_or(u32::MAX))).into())
        }
        IpAddr::V6(ip) => IpAddr::V6((u128::from(ip).wrapping_add(offset)).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: &str) -> Lease {
        Lease {
            sandbox_id: id.into(),
            namespace: "ns".into(),
            name: id.into(),
            uid: "u".into(),
            link: link_name(id),
            host_ports: vec![],
        }
    }

    #[test]
    fn addresses_are_allocated_round_robin_persisted_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let range: IpNet = "10.42.0.0/29".parse().unwrap();
        let mut a = Addresses::open(dir.path()).unwrap();
        let ip = |last: u8| IpAddr::from([10, 42, 0, last]);
        for last in 2..=6 {
            assert_eq!(a.take(range, lease(&format!("s{last}"))).unwrap(), ip(last));
        }
        assert!(matches!(a.take(range, lease("more")), Err(Error::Exhausted(_))));
        a.release("s4").unwrap();
        a.release("s4").unwrap();
        assert_eq!(a.take(range, lease("again")).unwrap(), ip(4));
        let mut b = Addresses::open(dir.path()).unwrap();
        assert_eq!(b.leases(), a.leases());
        b.release("s2").unwrap();
        b.release("s3").unwrap();
        assert_eq!(b.take(range, lease("x")).unwrap(), ip(2));
        b.release("x").unwrap();
        assert_eq!(b.take(range, lease("y")).unwrap(), ip(3), "the address freed last rests");
    }

    #[test]
    fn unreadable_files_are_swept() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("10.42.0.9"), b"{\"sandbox").unwrap();
        std::fs::write(dir.path().join(".10.42.0.8.new"), b"").unwrap();
        let a = Addresses::open(dir.path()).unwrap();
        assert!(a.leases().is_empty());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn ipv6_cidr_allocates_after_the_gateway_and_a_tiny_cidr_is_exhausted() {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Addresses::open(dir.path()).unwrap();
        let range: IpNet = "fd42::/64".parse().unwrap();
        assert_eq!(gateway(range), "fd42::1".parse::<IpAddr>().unwrap());
        assert_eq!(a.take(range, lease("s")).unwrap(), "fd42::2".parse::<IpAddr>().unwrap());
        let tiny: IpNet = "10.42.0.0/31".parse().unwrap();
        assert!(matches!(a.take(tiny, lease("t")), Err(Error::Exhausted(_))));
    }

    #[test]
    fn link_names_are_stable_distinct_and_at_most_15_bytes() {
        assert_eq!(link_name("8f3a"), link_name("8f3a"));
        assert_ne!(link_name("8f3a"), link_name("8f3b"));
        assert_eq!(link_name(&"x".repeat(64)).len(), 15);
    }
}
