//! Host ports on 127.0.0.1 for nodes with nftables.
//!
//! NAT cannot send a packet with a loopback source to a pod unless `route_localnet` is on, which exposes every service
//! that listens on loopback (CVE-2020-8558). These TCP and UDP ports are therefore forwarded in userspace.
//!
//! A host process that already has a port keeps it, and the pod still starts. The ports that were opened are recorded,
//! and only those are reopened after a restart, so that a pod cannot take the port of a component that starts later.

use crate::Error;
use crate::addresses::{Lease, LeasedPort};
use crate::forward::HostPorts;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The directory with one record of open ports per sandbox.
pub(crate) fn records(state_dir: &Path) -> PathBuf {
    state_dir.join("loopback-ports")
}

/// The host ports that are forwarded from loopback.
#[derive(Debug)]
pub(crate) struct LoopbackPorts {
    records: PathBuf,
    /// Started on first use, since it has threads and most nodes have no host ports.
    forwarded: OnceLock<Result<HostPorts, Error>>,
}

/// The port as it is served on loopback, if it is.
fn on_loopback(port: &LeasedPort) -> Option<LeasedPort> {
    let at = match port.host_ip {
        None => Ipv4Addr::LOCALHOST,
        Some(IpAddr::V4(ip)) if ip.is_unspecified() => Ipv4Addr::LOCALHOST,
        Some(IpAddr::V4(ip)) if ip.is_loopback() => ip,
        Some(_) => return None,
    };
    // An SCTP socket would load the kernel module, which breaks userspace SCTP stacks.
    (port.protocol != "sctp").then(|| LeasedPort { host_ip: Some(at.into()), ..port.clone() })
}

fn record_line(port: &LeasedPort) -> String {
    format!("{} {}\n", port.protocol, port.host_port)
}

impl LoopbackPorts {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { records: records(state_dir), forwarded: OnceLock::new() }
    }

    /// Forwards the host ports of a new sandbox. Failures are logged.
    pub(crate) fn open(&self, lease: &Lease, ips: &[IpAddr]) {
        let Some(ip) = ips.iter().find(|ip| ip.is_ipv4()) else { return };
        let record = self.forward(lease, *ip, |_| true);
        if record.is_empty() {
            return;
        }
        let path = self.records.join(&lease.link);
        let written = std::fs::create_dir_all(&self.records).and_then(|()| {
            isopod_files::atomic::write(&path, record, isopod_files::atomic::Options::VOLATILE)
        });
        if let Err(error) = written {
            tracing::warn!(path = %path.display(), %error, "failed to record host ports on loopback");
        }
    }

    /// Reopens the ports that an earlier process forwarded.
    pub(crate) fn restore(&self, leases: &BTreeMap<IpAddr, Lease>) {
        for (ip, lease) in leases.iter().filter(|(ip, lease)| ip.is_ipv4() && !lease.host_ports.is_empty()) {
            let record = std::fs::read_to_string(self.records.join(&lease.link)).unwrap_or_default();
            self.forward(lease, *ip, |port| record.contains(&record_line(port)));
        }
    }

    /// Returns the record of the ports that were opened.
    fn forward(&self, lease: &Lease, ip: IpAddr, wanted: impl Fn(&LeasedPort) -> bool) -> String {
        let mut record = String::new();
        for port in lease.host_ports.iter().filter_map(on_loopback).filter(wanted) {
            let line = record_line(&port);
            let one = Lease { host_ports: vec![port], ..lease.clone() };
            let failure = match self.forwarded.get_or_init(HostPorts::start) {
                Ok(ports) => ports.open(&one, &[ip]).first().map(Error::report),
                Err(error) => Some(error.report()),
            };
            match failure {
                None => record.push_str(&line),
                Some(error) => {
                    let (namespace, name) = (&lease.namespace, &lease.name);
                    tracing::warn!(namespace, name, error, "failed to open host port on loopback");
                }
            }
        }
        record
    }

    /// Closes the ports of a sandbox.
    pub(crate) fn close(&self, sandbox_id: &str) {
        if let Some(Ok(ports)) = self.forwarded.get() {
            ports.close(sandbox_id);
        }
        match std::fs::remove_file(self.records.join(crate::addresses::link_name(sandbox_id))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(sandbox_id, %error, "failed to remove the record of host ports on loopback");
            }
            _ => {}
        }
    }
}
