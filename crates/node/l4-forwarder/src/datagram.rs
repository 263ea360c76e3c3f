//! Sends UDP replies from the address that the request was sent to.
//!
//! Clients accept replies only from that address. A socket bound to one address uses it automatically; a wildcard
//! socket must set the source explicitly.

use nix::cmsg_space;
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};

/// A client's address and, on a wildcard socket, the local address that it sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) client: SocketAddr,
    asked: Option<IpAddr>,
}

/// Makes a wildcard socket report the destination address of each datagram.
pub(super) fn enable_packet_info(socket: &impl AsFd, at: SocketAddr) -> nix::Result<()> {
    match at.ip() {
        ip if !ip.is_unspecified() => Ok(()),
        IpAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
        IpAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
    }
}

pub(super) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
    let mut space = cmsg_space!(in6_pktinfo);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let received = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    let asked = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(at) => {
            Some(IpAddr::V4(u32::from_be(at.ipi_spec_dst.s_addr).into()))
        }
        ControlMessageOwned::Ipv6PacketInfo(at) => Some(IpAddr::V6(at.ipi6_addr.s6_addr.into())),
        _ => None,
    });
    let client = received.address.as_ref().and_then(|at| {
        let v4 = at.as_sockaddr_in().map(|at| SocketAddrV4::from(*at).into());
        v4.or_else(|| Some(SocketAddrV6::from(*at.as_sockaddr_in6()?).into()))
    });
    let client = client.ok_or(io::ErrorKind::InvalidData)?;
    Ok((received.bytes, Peer { client, asked }))
}

pub(super) fn send(socket: &UdpSocket, peer: Peer, data: &[u8]) -> io::Result<usize> {
    let to = SockaddrStorage::from(peer.client);
    let send = |from: &[ControlMessage<'_>]| {
        sendmsg(socket.as_raw_fd(), &[IoSlice::new(data)], from, MsgFlags::MSG_DONTWAIT, Some(&to))
    };
    // No interface is specified, so routing picks it.
    Ok(match peer.asked {
        None => send(&[]),
        Some(IpAddr::V4(ip)) => send(&[ControlMessage::Ipv4PacketInfo(&in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: in_addr { s_addr: u32::from(ip).to_be() },
            ipi_addr: in_addr { s_addr: 0 },
        })]),
        Some(IpAddr::V6(ip)) => send(&[ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
            ipi6_ifindex: 0,
            ipi6_addr: in6_addr { s6_addr: ip.octets() },
        })]),
    }?)
}
