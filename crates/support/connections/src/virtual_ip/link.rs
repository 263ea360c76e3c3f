//! The network interface that carries the virtual IP.
//!
//! The calls are synchronous, so that a drop can release the address; none waits for the network.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use ipnet::IpNet;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, recv, send, sendto,
    socket,
};

use crate::addresses::socket_address;
use crate::virtual_ip::packets::{self, Mac, Rank};
use crate::virtual_ip::{Error, connections, failed};

/// An address of this machine, with the name of its interface.
type InterfaceNet = (String, IpNet);

/// The interface, and the sockets that configure and announce the address on it.
pub struct Link {
    /// The interface's name.
    pub name: String,
    pub(crate) address: IpAddr,
    /// This machine's own address on the link.
    pub(crate) own: IpAddr,
    pub(crate) hardware: LinkAddr,
    netlink: OwnedFd,
    packet: OwnedFd,
}

impl Link {
    /// Finds the interface for `address`.
    pub fn open(address: IpAddr, node_ip: IpAddr) -> Result<Self, Error> {
        let all: Vec<_> =
            nix::ifaddrs::getifaddrs().map_err(failed("list the network interfaces"))?.collect();
        let nets: Vec<InterfaceNet> = all
            .iter()
            .filter_map(|entry| {
                let net =
                    IpNet::with_netmask(ip(entry.address.as_ref()?)?, ip(entry.netmask.as_ref()?)?).ok()?;
                // An IPv4 address may have a label such as `eth0:1`.
                Some((entry.interface_name.split(':').next()?.to_owned(), net))
            })
            .collect();
        let (name, net) = choose(&nets, address, node_ip)?.clone();
        let hardware = all
            .iter()
            .filter(|entry| entry.interface_name == name)
            .find_map(|entry| entry.address.as_ref()?.as_link_addr().copied())
            .filter(|hardware| hardware.hatype() == libc::ARPHRD_ETHER)
            .ok_or_else(|| Error::NotEthernet(name.clone()))?;
        let open = |family, protocol: Option<SockProtocol>| {
            socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, protocol)
        };
        let netlink = open(AddressFamily::Netlink, Some(SockProtocol::NetlinkRoute));
        let netlink = netlink.map_err(failed("open a netlink socket"))?;
        // Without a protocol, it receives nothing.
        let packet =
            open(AddressFamily::Packet, None).map_err(failed("open a packet socket, which requires root"))?;
        Ok(Link { name, address, own: net.addr(), hardware, netlink, packet })
    }

    /// Adds the address, or renews its lifetime.
    pub fn add(&self) -> Result<(), Error> {
        let added = self.request(&packets::add_request(self.index(), self.address));
        added.map_err(failed(format!("add the address to {}", self.name)))
    }

    /// Ends this process's connections at the address, and removes the address; it may be gone already.
    pub fn remove(&self) -> Result<(), Error> {
        if let Err(error) = connections::end_at(self.address) {
            tracing::warn!(%error, address = %self.address, "failed to end the connections to a virtual IP");
        }
        match self.request(&packets::remove_request(self.index(), self.address)) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
            removed => removed.map_err(failed(format!("remove the address from {}", self.name))),
        }
    }

    /// Updates the neighbour caches of the link's other hosts. Fails if the interface is down.
    pub fn announce(&self, rank: Rank) -> Result<(), Error> {
        self.send(&packets::announcement(self.mac(), self.address, rank))
    }

    /// The interface's hardware address.
    pub fn mac(&self) -> Mac {
        self.hardware.addr().unwrap_or_default()
    }

    pub(crate) fn send(&self, frame: &[u8]) -> Result<(), Error> {
        match sendto(self.packet.as_raw_fd(), frame, &self.hardware, MsgFlags::empty()) {
            // A full queue drops it, like any other packet; it is repeated.
            Ok(_) | Err(nix::Error::ENOBUFS | nix::Error::EAGAIN) => Ok(()),
            Err(error) => Err(error).map_err(failed(format!("announce the address on {}", self.name))),
        }
    }

    pub(crate) fn index(&self) -> u32 {
        self.hardware.ifindex() as u32
    }

    /// Sends a request, which the kernel has answered by the time that `send` returns.
    fn request(&self, message: &[u8]) -> io::Result<()> {
        send(self.netlink.as_raw_fd(), message, MsgFlags::empty())?;
        // The header, and the negated error number. The rest of the answer is discarded.
        let mut answer = [0; 20];
        recv(self.netlink.as_raw_fd(), &mut answer, MsgFlags::empty())?;
        let [.., a, b, c, d] = answer;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        }
    }
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    Some(socket_address(address)?.ip())
}

/// The interface whose subnet contains `address`. A node IP without a subnet, as from DHCPv6, says nothing about which
/// addresses are on its link, so its interface is accepted for any.
fn choose(nets: &[InterfaceNet], address: IpAddr, node_ip: IpAddr) -> Result<&InterfaceNet, Error> {
    let is_host = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
    if address == node_ip || nets.iter().any(|(_, net)| net.addr() == address && !is_host(net)) {
        return Err(Error::OwnAddress);
    }
    let usable =
        || nets.iter().filter(|(name, net)| !name.starts_with("isopod") && !net.addr().is_loopback());
    let containing = usable().filter(|(_, net)| !is_host(net) && net.contains(&address));
    let containing = containing.max_by_key(|(_, net)| (net.prefix_len(), net.addr() == node_ip));
    let found = containing.or_else(|| usable().find(|(_, net)| is_host(net) && net.addr() == node_ip));
    found.ok_or(Error::NoSubnet)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subnet_selects_the_interface() {
        let nets = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "192.0.2.1/24"),
            ("eth0", "192.0.2.100/32"),
            ("eth1", "198.51.100.1/24"),
            ("eth2", "2001:db8::1/128"),
            ("isopod0", "10.42.0.1/24"),
        ]
        .map(|(name, net)| (name.to_owned(), net.parse::<IpNet>().unwrap()));
        for (address, node_ip, want) in [
            ("192.0.2.100", "192.0.2.1", "eth0"),
            ("198.51.100.9", "192.0.2.1", "eth1"),
            ("2001:db8::9", "2001:db8::1", "eth2"),
            ("192.0.2.1", "192.0.2.1", "own address"),
            ("198.51.100.1", "192.0.2.1", "own address"),
            ("203.0.113.9", "192.0.2.1", "no subnet"),
            ("10.42.0.9", "192.0.2.1", "no subnet"),
            ("127.0.0.9", "192.0.2.1", "no subnet"),
        ] {
            let chosen = choose(&nets, address.parse().unwrap(), node_ip.parse().unwrap());
            let chosen = chosen.map_or_else(|error| error.to_string(), |(name, _)| name.clone());
            assert!(chosen.contains(want), "{address}: {chosen}");
        }
    }
}
