//! Reads the kernel's neighbour tables: ARP, NDP and the forwarding database (FDB) of the VXLAN link.

use crate::{Error, links};
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The IP address of an entry. In the FDB, that is the remote end of a tunnel.
pub(crate) fn address(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
            let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
            ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()
        }
        _ => None,
    })
}

/// The MAC address of an entry, if it has been resolved.
pub(crate) fn mac(entry: &NeighbourMessage) -> Option<[u8; 6]> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(mac) => mac[..].try_into().ok(),
        _ => None,
    })
}

/// The ARP and NDP entries, by link and IP address.
#[derive(Default)]
pub(crate) struct Table(BTreeMap<(u32, IpAddr), NeighbourMessage>);

impl Table {
    pub(crate) async fn read(handle: &Handle) -> Result<Self, Error> {
        let entries = links::neighbours(handle, AddressFamily::Unspec).await?.into_iter();
        Ok(Self(
            entries.filter_map(|entry| Some(((entry.header.ifindex, address(&entry)?), entry))).collect(),
        ))
    }

    pub(crate) fn mac(&self, link: u32, ip: IpAddr) -> Option<[u8; 6]> {
        mac(self.0.get(&(link, ip))?)
    }

    /// The addresses that have a permanent entry on a link.
    pub(crate) fn permanent(&self, link: u32) -> Vec<IpAddr> {
        let entries = self.0.iter().filter(|(_, entry)| entry.header.state == NeighbourState::Permanent);
        entries.filter(|((index, _), _)| *index == link).map(|((_, ip), _)| *ip).collect()
    }

    /// As [`mac`](Self::mac), and makes the kernel resolve or confirm the address as it would for a packet of its own.
    pub(crate) async fn resolve(&self, handle: &Handle, link: u32, ip: IpAddr) -> Option<[u8; 6]> {
        let state = self.0.get(&(link, ip)).map(|entry| entry.header.state);
        if matches!(state, None | Some(NeighbourState::None | NeighbourState::Stale | NeighbourState::Failed))
        {
            let request = handle.neighbours().add(link, ip).state(NeighbourState::None);
            // A link that is down or gone resolves nothing.
            let _ = request.flags(NeighbourFlags::Use).replace().execute().await;
        }
        self.mac(link, ip)
    }
}
