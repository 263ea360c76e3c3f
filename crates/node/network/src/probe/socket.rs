//! The packet socket of the probes, for one IP family.
//!
//! It sends and receives below the host's routes, reverse path filter and firewalls. Those admit a neighbour's pod traffic
//! only on the path that is in use, so the other path could not be tested through them.
#![allow(unsafe_code, reason = "registers a descriptor, and nix has no constructor for a link-layer address")]

use super::segment::{self, Segment};
use nix::libc;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, recvfrom, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A MAC address on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Station {
    pub(super) link: u32,
    pub(super) mac: [u8; 6],
}

pub(super) struct ProbeSocket {
    socket: AsyncFd<Socket>,
    /// In network byte order.
    ethertype: u16,
}

impl ProbeSocket {
    pub(super) fn open(ipv6: bool) -> io::Result<Self> {
        let ethertype = ((if ipv6 { libc::ETH_P_IPV6 } else { libc::ETH_P_IP }) as u16).to_be();
        let protocol = Protocol::from(i32::from(ethertype));
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(protocol))?;
        socket.attach_filter(&segment::filter(ipv6))?;
        // SAFETY: a `Socket` owns its descriptor until it is dropped.
        let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        Ok(Self { socket, ethertype })
    }

    /// A failure, as on a link that is down, is the same as a lost packet.
    pub(super) fn send(&self, segment: Segment, to: Station) {
        let [a, b, c, d, e, f] = to.mac;
        let raw = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: self.ethertype,
            sll_ifindex: to.link.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        };
        // SAFETY: the pointer is to a whole `sockaddr_ll`, which is copied.
        let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), None) };
        if let Some(address) = address {
            let _ = sendto(self.socket.as_raw_fd(), &segment.encode(), &address, MsgFlags::empty());
        }
    }

    /// The next probe packet and its sender. It is safe to cancel.
    pub(super) async fn receive(&self) -> io::Result<(Segment, Station)> {
        let mut packet = [0; segment::BYTES_MAX];
        loop {
            let read = |socket: &Socket| Ok(recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut packet)?);
            let (length, from) = self.socket.async_io(Interest::READABLE, read).await?;
            let from = from.and_then(|from| Some(Station { link: from.ifindex() as u32, mac: from.addr()? }));
            if let Some(received) = packet.get(..length).and_then(Segment::parse).zip(from) {
                return Ok(received);
            }
        }
    }
}
