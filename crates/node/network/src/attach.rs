//! Attaches pods to the network and detaches them.
//!
//! Attach either succeeds or leaves nothing behind. Detach is idempotent and cleans up partial state.

use crate::addresses::{Lease, gateway, link_name};
use crate::rules::Verb;
use crate::veths::{Change, Connection, Removal};
use crate::{Error, Network, links, rules, sources, udp};
use async_trait::async_trait;
use ipnet::IpNet;
use isopod_cri::{PodNetwork, PodNetworkRequest};
use isopod_netfilter::nftables::Script;
use std::fs::File;
use std::net::IpAddr;

/// Marks a link as being removed on purpose, until it is dropped.
struct Detaching<'a> {
    network: &'a Network,
    link: &'a str,
}

impl<'a> Detaching<'a> {
    fn begin(network: &'a Network, link: &'a str) -> Self {
        network.detaching.lock().insert(link.to_owned());
        Self { network, link }
    }
}

impl Drop for Detaching<'_> {
    fn drop(&mut self) {
        self.network.detaching.lock().remove(self.link);
    }
}

impl Network {
    async fn connect(&self, request: &PodNetworkRequest, lease: &Lease, ips: &[IpAddr]) -> Result<(), Error> {
        self.queue_sources(sources::pod(Verb::Add, &lease.link, ips.iter().copied()));
        // Before the link exists, since the queue may also have the removal of host ports that lead to its addresses.
        self.apply_queued_rules().await?;
        let (ranges, path) = (self.pod_cidrs(), &request.netns_path);
        let with_gateway = |ip: &IpAddr| {
            let range = ranges.iter().find(|range| range.contains(ip)).ok_or(Error::PodCidrChanged)?;
            Ok((*ip, gateway(*range)))
        };
        let connection = Connection {
            link: lease.link.clone(),
            netns_path: path.clone(),
            netns: File::open(path).map_err(|source| Error::Netns { path: path.clone(), source })?,
            mtu: self.mtu(),
            pod_mac: links::mac(ips[0]),
            bridge_mac: links::mac(ranges.first().map_or(ips[0], |range| gateway(*range))),
            addresses: ips.iter().map(with_gateway).collect::<Result<_, Error>>()?,
        };
        self.veths.apply(Change::Connect(connection)).await?;
        self.open_host_ports(lease, ips).await
    }

    async fn open_host_ports(&self, lease: &Lease, ips: &[IpAddr]) -> Result<(), Error> {
        if let Some(ruleless) = &self.ruleless {
            // Ports that were opened are closed when the failed attempt is cleaned up.
            return ruleless.host_ports.open(lease, ips).into_iter().next().map_or(Ok(()), Err);
        }
        let mut ports = Script::default();
        ips.iter().for_each(|ip| rules::host_ports(&mut ports, Verb::Add, *ip, lease));
        if !ports.is_empty() {
            self.queue_rules(ports);
            self.apply_queued_rules().await?;
        }
        self.loopback.open(lease, ips);
        if udp::has_ports(lease) {
            self.end_stale_udp().await;
        }
        Ok(())
    }

    async fn disconnect(&self, sandbox_id: &str) -> Result<(), Error> {
        let link = link_name(sandbox_id);
        let _detaching = Detaching::begin(self, &link);
        let (ips, has_udp_ports) = {
            let addresses = self.addresses();
            let ips = addresses.of(sandbox_id);
            let has_udp_ports = ips.iter().filter_map(|ip| addresses.leases().get(ip)).any(udp::has_ports);
            (ips, has_udp_ports)
        };
        // Before the lease ends, so that no two links ever answer for one address.
        self.veths.apply(Change::Remove(Removal { link: link.clone(), ips })).await?;
        self.close_host_ports(sandbox_id);
        let released = self.release(sandbox_id);
        // Also without a lease, which a detach that is repeated after a failure here no longer finds.
        self.apply_queued_rules().await?;
        if self.ruleless.is_none() && has_udp_ports {
            self.end_stale_udp().await;
        }
        released
    }

    /// Ends a sandbox's leases and queues the removal of their rules, under one lock. A rewrite of all rules therefore cannot
    /// bring a host port back, and the updates for the next pod with its address or port come later in the queue.
    fn release(&self, sandbox_id: &str) -> Result<(), Error> {
        let mut addresses = self.addresses();
        let own = addresses.leases().iter().filter(|(_, lease)| lease.sandbox_id == sandbox_id);
        let held: Vec<(IpAddr, Lease)> = own.map(|(ip, lease)| (*ip, lease.clone())).collect();
        let released = addresses.release(sandbox_id);
        for (ip, lease) in held.iter().filter(|(ip, _)| !addresses.leases().contains_key(ip)) {
            let mut ports = Script::default();
            rules::host_ports(&mut ports, Verb::Delete, *ip, lease);
            self.queue_rules(ports);
            self.queue_sources(sources::pod(Verb::Delete, &lease.link, [*ip]));
        }
        released
    }
}

#[async_trait]
impl PodNetwork for Network {
    async fn attach(&self, request: PodNetworkRequest) -> Result<Vec<IpAddr>, isopod_cri::Error> {
        let _attaching = self.attaching.read().await;
        if !self.addresses().of(&request.sandbox_id).is_empty() {
            // Undo an interrupted attempt first.
            self.disconnect(&request.sandbox_id).await?;
        }
        let lease = Lease::new(&request);
        let ips = self.lease(&lease)?;
        if let Err(error) = self.connect(&request, &lease, &ips).await {
            if let Err(second) = self.disconnect(&request.sandbox_id).await {
                tracing::warn!(sandbox = %request.sandbox_id, error = %second.report(), "failed to clean up after a failed network attach");
            }
            return Err(error.into());
        }
        if let (Some(ruleless), Some(recorder)) = (&self.ruleless, &self.config.recorder)
            && !lease.is_probe()
        {
            ruleless.emit_events(&lease, &ips, recorder);
        }
        Ok(ips)
    }

    async fn detach(&self, request: PodNetworkRequest) -> Result<(), isopod_cri::Error> {
        let _attaching = self.attaching.read().await;
        Ok(self.disconnect(&request.sandbox_id).await?)
    }

    async fn ready(&self) -> Result<(), isopod_cri::Error> {
        if self.pod_cidrs().is_empty() { Err(Error::NoPodCidr.into()) } else { Ok(()) }
    }

    async fn set_pod_cidr(&self, pod_cidr: &str) -> Result<(), isopod_cri::Error> {
        let parse = |text: &str| {
            isopod_api::ip::parse_cidr(text.trim()).ok_or_else(|| Error::BadCidr(text.into(), "not a CIDR"))
        };
        let ranges: Vec<IpNet> =
            pod_cidr.split(',').filter(|t| !t.trim().is_empty()).map(parse).collect::<Result<_, _>>()?;
        Ok(self.set_pod_cidrs(&ranges).await?)
    }
}
