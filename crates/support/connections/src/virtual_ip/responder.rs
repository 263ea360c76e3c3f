//! Receives the ARP or NDP frames about an address that no interface has, and answers them.
//!
//! Such an address leads to none of the machine's own listeners, and is gone when the process is.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::libc::{self, BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::time::{Instant, timeout_at};

use crate::virtual_ip::packets::{self, Heard, ICMPV6, Mac, Requester};
use crate::virtual_ip::{Error, Link, failed};

/// As much of a frame as is parsed.
const FRAME_BYTES: usize = 78;

/// How often [`holder`] probes, and how long it waits each time.
const PROBES: u32 = 3;
const PROBE_WAIT: Duration = Duration::from_millis(150);

/// The other machine on the link that answers for an address, if any.
///
/// # Errors
/// The address is this machine's, or cannot be probed from here.
pub async fn holder(address: IpAddr) -> Result<Option<Mac>, Error> {
    let responder = Responder::open(Link::open(address, Ipv6Addr::UNSPECIFIED.into())?)?;
    for _ in 0..PROBES {
        responder.probe()?;
        let deadline = Instant::now() + PROBE_WAIT;
        while let Ok(heard) = timeout_at(deadline, responder.next()).await {
            if let Heard::Claim(mac, _) = heard? {
                return Ok(Some(mac));
            }
        }
    }
    Ok(None)
}

/// A socket for the frames about one address.
pub struct Responder {
    /// The interface.
    pub link: Link,
    /// A packet socket. This type receives from any that has datagrams, and needs no `unsafe`.
    socket: tokio::net::UdpSocket,
    /// Keeps the interface, and switches that snoop, in the address's solicited-node group.
    _membership: Option<UdpSocket>,
}

impl Responder {
    /// Starts to receive. Must be called within a tokio runtime.
    pub fn open(link: Link) -> Result<Self, Error> {
        let open = || -> std::io::Result<_> {
            let ethertype = if link.address.is_ipv4() { libc::ETH_P_ARP } else { libc::ETH_P_IPV6 };
            let protocol = Protocol::from(i32::from((ethertype as u16).to_be()));
            let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
            socket.attach_filter(&filter(link.address))?;
            nix::sys::socket::bind(socket.as_raw_fd(), &link.hardware)?;
            let mut membership = None;
            if let IpAddr::V6(address) = link.address {
                let member = membership.insert(UdpSocket::bind((Ipv6Addr::LOCALHOST, 0))?);
                member.join_multicast_v6(&packets::solicited_node(address), link.index())?;
            }
            Ok((tokio::net::UdpSocket::from_std(socket.into())?, membership))
        };
        let (socket, _membership) = open().map_err(failed(format!("listen on {}", link.name)))?;
        Ok(Self { link, socket, _membership })
    }

    /// Whether the interface has got another hardware address since it was opened, as when it joins a bond.
    pub fn is_outdated(&self) -> bool {
        let bound =
            nix::sys::socket::getsockname::<nix::sys::socket::SockaddrStorage>(self.socket.as_raw_fd());
        bound.ok().and_then(|bound| bound.as_link_addr()?.addr()).is_some_and(|mac| mac != self.link.mac())
    }

    /// The next frame that another machine sends about the address. It is safe to cancel.
    pub async fn next(&self) -> Result<Heard, Error> {
        let mut frame = [0; FRAME_BYTES];
        loop {
            let read = self.socket.recv(&mut frame).await;
            let length = read.map_err(failed(format!("receive on {}", self.link.name)))?;
            match packets::parse(&frame[..length], self.link.address) {
                // Some switches send a broadcast back to its sender.
                Some(Heard::Claim(mac, _) | Heard::Probe(mac) | Heard::Lingering(Requester { mac, .. }))
                    if mac == self.link.mac() => {}
                Some(heard) => return Ok(heard),
                None => {}
            }
        }
    }

    /// Asks whether another machine has the address.
    pub fn probe(&self) -> Result<(), Error> {
        self.link.send(&packets::probe(self.link.mac(), self.link.address))
    }

    /// Asks the next holder to relay the packets of this machine's connections.
    pub fn linger(&self) -> Result<(), Error> {
        let own = Requester { mac: self.link.mac(), ip: self.link.own };
        packets::lingering(own, self.link.address).map_or(Ok(()), |frame| self.link.send(&frame))
    }

    /// Tells a requester that the address is here.
    pub fn reply(&self, to: Requester) -> Result<(), Error> {
        self.link.send(&packets::reply(self.link.mac(), self.link.address, to))
    }
}

/// A socket filter that drops the frames about other addresses, so that they wake nobody.
fn filter(address: IpAddr) -> [SockFilter; 6] {
    let load = |size: u32, at| SockFilter::new((BPF_LD | size | BPF_ABS) as u16, 0, 0, at);
    let skip = |value, if_equal, unless| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, if_equal, unless, value);
    let keep = |bytes: usize| SockFilter::new(BPF_RET as u16, 0, 0, bytes as u32);
    let [a, b, c, d] = match address {
        // The sender or the target.
        IpAddr::V4(ip) => {
            [load(BPF_W, 28), skip(ip.to_bits(), 2, 0), load(BPF_W, 38), skip(ip.to_bits(), 0, 1)]
        }
        // The protocol, and the end of the target.
        IpAddr::V6(ip) => {
            [load(BPF_B, 20), skip(ICMPV6.into(), 0, 3), load(BPF_W, 74), skip(ip.to_bits() as u32, 0, 1)]
        }
    };
    [a, b, c, d, keep(FRAME_BYTES), keep(0)]
}
