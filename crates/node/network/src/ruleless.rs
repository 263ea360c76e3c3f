//! The pod network on a node where nftables is unsupported or not permitted.
//!
//! Most of the pod network needs only links and routes: pods still reach each other, pods on other nodes and the node
//! itself. Host ports are forwarded in userspace ([`HostPorts`]). Egress to other machines cannot be masqueraded: it
//! keeps the pod's IP, and gets replies only where that IP is routed to this node. Each pod gets an event about this.

use crate::addresses::Lease;
use crate::error::Error;
use crate::forward::HostPorts;
use crate::names::TABLE;
use crate::optional_file;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::{ObjectReference, Pod};
use isopod_client::{EventRecorder, EventType};
use isopod_netfilter::tables;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The userspace replacement for nftables rules, and why nftables is unavailable.
#[derive(Debug)]
pub(crate) struct UserspaceFallback {
    pub(crate) host_ports: HostPorts,
    why: String,
}

impl UserspaceFallback {
    /// `None` where nftables can be used.
    pub(crate) async fn find(state_dir: &Path) -> Result<Option<Self>, Error> {
        let note = note(state_dir);
        let Err(error) = isopod_netfilter::probe().await else {
            return match std::fs::remove_file(&note) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(Error::io("remove", note)(error))
                }
                _ => Ok(None),
            };
        };
        let why = Error::from(error).report();
        tracing::warn!(
            why,
            "nftables is unavailable: host ports are forwarded in userspace, and pod egress is not masqueraded and \
             keeps the pod's address"
        );
        // If only some nftables features are missing, an earlier run's rules would still DNAT host ports to old pods.
        tables::remove(TABLE).await.map_err(Error::Tables)?;
        optional_file::write(&note, &why)?;
        Ok(Some(Self { host_ports: HostPorts::start()?, why }))
    }

    /// Forwards the host ports of the pods that an earlier process left. One that another program took meanwhile is
    /// unavailable until the pod is recreated, and the pod gets an event.
    pub(crate) fn forward_again(&self, leases: &BTreeMap<IpAddr, Lease>, recorder: Option<&EventRecorder>) {
        let mut pods: BTreeMap<&str, (&Lease, Vec<IpAddr>)> = BTreeMap::new();
        for (ip, lease) in leases {
            pods.entry(&lease.sandbox_id).or_insert_with(|| (lease, Vec::new())).1.push(*ip);
        }
        for (lease, ips) in pods.into_values() {
            for failure in self.host_ports.open(lease, &ips) {
                let error = failure.report();
                tracing::warn!(pod = %format_args!("{}/{}", lease.namespace, lease.name), error, "failed to restore host port forwarding");
                if let Some(recorder) = recorder {
                    let message = format!("not forwarded since the pod network restarted: {error}");
                    recorder.event(pod(lease), EventType::Warning, reason(&failure), message);
                }
            }
        }
    }

    /// Emits Events on a pod about network features that are unavailable to it.
    pub(crate) fn emit_events(&self, lease: &Lease, ips: &[IpAddr], recorder: &EventRecorder) {
        let ips: Vec<String> = ips.iter().map(ToString::to_string).collect();
        let message = format!(
            "this node cannot use nftables, so the pod's traffic to machines outside the cluster \
             keeps the source address {}; replies arrive only if that address is routed to this node: \
             {}",
            ips.join(", "),
            self.why
        );
        recorder.event(pod(lease), EventType::Warning, "NotMasqueraded", message);
    }
}

/// The same Event reasons as kube-proxy uses for a Service's ports.
fn reason(failure: &Error) -> &'static str {
    match failure {
        Error::HostPort { source, .. } if source.kind() == io::ErrorKind::AddrInUse => "PortInUse",
        _ => "PortNotServed",
    }
}

fn pod(lease: &Lease) -> ObjectReference {
    ObjectReference::default()
        .with(ObjectReference::API_VERSION, Pod::GROUP_VERSION)
        .with(ObjectReference::KIND, Pod::KIND_NAME)
        .with(ObjectReference::NAMESPACE, &lease.namespace)
        .with(ObjectReference::NAME, &lease.name)
        .with(ObjectReference::UID, &lease.uid)
}

fn note(state_dir: &Path) -> PathBuf {
    state_dir.join("without-nftables")
}

/// Why this node's pod network, possibly in another process, runs without nftables. `None` if it uses nftables.
#[must_use]
pub fn without_nftables(state_dir: &Path) -> Option<String> {
    std::fs::read_to_string(note(state_dir)).ok()
}

/// Removes the record that [`without_nftables`] reads.
pub(crate) fn forget(state_dir: &Path) -> io::Result<()> {
    std::fs::remove_file(note(state_dir))
}
