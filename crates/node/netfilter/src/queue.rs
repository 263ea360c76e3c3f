//! A netfilter queue: packets wait in the kernel until this process gives a verdict.
//!
//! The kernel drops all waiting packets when the socket is closed, or a netfilter hook is removed.

use crate::netlink::{Channel, Netlink, NetlinkError};
use crate::transaction::send;
use isopod_nftables::wire::{self, ACK, Message, attribute, find, number};
use isopod_nftables::{Action, BaseChain, Batch, HookPoint, QueueSupport, Script, Statement};
use isopod_nftables::{Family, Protocol};
use netlink_sys::Socket;
use nix::sys::socket::{setsockopt, sockopt};
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use tokio::net::unix::pipe::Receiver;

// linux/netfilter/nfnetlink_queue.h
const PACKET: u16 = 0x300;
const VERDICT: u16 = 0x301;
const CONFIG: u16 = 0x302;
const CONFIG_COMMAND: u16 = 1;
const CONFIG_PARAMETERS: u16 = 2;
const CONFIG_LENGTH_MAX: u16 = 3;
const COMMAND_BIND: u8 = 1;
const COPY_PACKET: u8 = 2;
const PACKET_HEADER: u16 = 1;
const VERDICT_HEADER: u16 = 2;
const PAYLOAD: u16 = 10;

/// The largest IPv4 header, and the ports.
const COPIED_BYTES: u32 = 64;
/// What the kernel charges to the socket for one unread message.
const MESSAGE_BYTES: usize = 1024;

/// What happens to a waiting packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is discarded.
    Drop = 0,
    /// It goes on to the next chain of its hook.
    Accept = 1,
}

/// Identifies a waiting packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketId([u8; 4]);

/// The addresses of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The source.
    pub from: SocketAddr,
    /// The destination.
    pub to: SocketAddr,
}

/// The reading end of a queue.
#[derive(Debug)]
pub struct Queue {
    number: u16,
    socket: Socket,
    reader: Receiver,
}

/// How this kernel can queue packets, if at all. Loads its modules.
pub async fn support() -> Option<QueueSupport> {
    let mut netlink = Netlink::default();
    for support in [QueueSupport::Native, QueueSupport::Compat] {
        let mut script = Script::default();
        let mut table = script.table(Family::V4, "isopod-probe");
        table.push(Action::AddTable(None));
        let rule = vec![Statement::Queue(0, support)];
        table.base_chain("hold", BaseChain::Filter(HookPoint::Output, 0), vec![rule]);
        let request = Batch::new(&script).dry_run();
        if let Ok(Ok(())) = netlink.with(move |channel| Ok(send(channel, &script, &request))).await {
            return Some(support);
        }
    }
    None
}

impl Queue {
    /// Binds a queue, in which up to `length_max` packets can wait. The kernel drops any more.
    pub fn bind(queue: u16, length_max: u32) -> Result<Self, NetlinkError> {
        let mut request = Vec::new();
        wire::message(&mut request, (CONFIG, ACK, 1), (0, queue), |out| {
            attribute(out, CONFIG_COMMAND, |out| out.extend([COMMAND_BIND, 0, 0, 0]));
            attribute(out, CONFIG_PARAMETERS, |out| {
                out.extend(COPIED_BYTES.to_be_bytes().into_iter().chain([COPY_PACKET]));
            });
            number(out, CONFIG_LENGTH_MAX, length_max);
        });
        let (mut channel, mut early) = (Channel::open()?, Vec::new());
        channel.ask(&request, |message| early.extend(packet(message)))?;
        let socket = channel.into_socket();
        let bytes = length_max as usize * MESSAGE_BYTES;
        if setsockopt(&socket, sockopt::RcvBufForce, &bytes).is_err() {
            // In a user namespace. With a smaller buffer, the kernel drops part of a burst.
            let _ = setsockopt(&socket, sockopt::RcvBuf, &bytes);
        }
        socket.set_no_enobufs(true)?;
        socket.set_non_blocking(true)?;
        let reader = Receiver::from_file_unchecked(File::from(socket.as_fd().try_clone_to_owned()?))?;
        let queue = Self { number: queue, socket, reader };
        early.into_iter().try_for_each(|(id, _)| queue.decide(id, Verdict::Drop))?;
        Ok(queue)
    }

    /// Waits for a packet. It has no addresses if its ports do not follow the IP header.
    pub async fn next(&self) -> io::Result<(PacketId, Option<Addresses>)> {
        let mut buffer = [0; MESSAGE_BYTES];
        loop {
            self.reader.readable().await?;
            match self.reader.try_read(&mut buffer) {
                // Other messages say that the packet of a verdict was already dropped.
                Ok(length) => match wire::messages(&buffer[..length]).find_map(packet) {
                    Some(packet) => return Ok(packet),
                    None => continue,
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Gives a verdict.
    pub fn decide(&self, id: PacketId, verdict: Verdict) -> io::Result<()> {
        let mut request = Vec::new();
        wire::message(&mut request, (VERDICT, 0, 0), (0, self.number), |out| {
            attribute(out, VERDICT_HEADER, |out| out.extend([(verdict as u32).to_be_bytes(), id.0].concat()));
        });
        self.socket.send(&request, 0).map(drop)
    }
}

fn packet(message: Message<'_>) -> Option<(PacketId, Option<Addresses>)> {
    let header = find(message.attributes(), PACKET_HEADER).filter(|_| message.kind == PACKET)?;
    Some((PacketId(*header.first_chunk()?), find(message.attributes(), PAYLOAD).and_then(addresses)))
}

fn addresses(packet: &[u8]) -> Option<Addresses> {
    fn ip<const BYTES: usize>(packet: &[u8], at: usize) -> Option<IpAddr>
    where
        IpAddr: From<[u8; BYTES]>,
    {
        packet.get(at..)?.first_chunk::<BYTES>().map(|octets| IpAddr::from(*octets))
    }
    let first = packet.first()?;
    let (number, from, to, ports) = match first >> 4 {
        4 => (packet.get(9)?, ip::<4>(packet, 12)?, ip::<4>(packet, 16)?, usize::from(first & 0xf) * 4),
        _ => (packet.get(6)?, ip::<16>(packet, 8)?, ip::<16>(packet, 24)?, 40),
    };
    let port = |at: usize| Some(u16::from_be_bytes(*packet.get(ports + at..)?.first_chunk()?));
    let protocol = Protocol::ALL.into_iter().find(|protocol| protocol.number() == *number)?;
    Some(Addresses { protocol, from: (from, port(0)?).into(), to: (to, port(2)?).into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};
    use std::net::UdpSocket;
    use std::time::Duration;

    /// In a network namespace, which needs root.
    #[test]
    fn datagram_waits_in_the_queue_until_it_is_accepted() {
        isolated(|| {
            run("ip link set lo up");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (support, queue) = (support().await.unwrap(), Queue::bind(7, 16).unwrap());
                for (family, ip) in [(Family::V4, "127.0.0.1:0"), (Family::V6, "[::1]:0")] {
                    let mut script = Script::default();
                    let mut table = script.table(family, "test");
                    table.push(Action::AddTable(None));
                    let rule = vec![Statement::Queue(7, support)];
                    table.base_chain("hold", BaseChain::Filter(HookPoint::Output, 0), vec![rule]);
                    crate::apply(&mut Netlink::default(), script).await.unwrap();
                    let [client, server] = [(); 2].map(|()| UdpSocket::bind(ip).unwrap());
                    let [from, to] = [&client, &server].map(|socket| socket.local_addr().unwrap());
                    for (datagram, verdict) in [(b"a", Verdict::Drop), (b"b", Verdict::Accept)] {
                        client.send_to(datagram, to).unwrap();
                        let (id, addresses) = queue.next().await.unwrap();
                        assert_eq!(addresses, Some(Addresses { protocol: Protocol::Udp, from, to }));
                        queue.decide(id, verdict).unwrap();
                    }
                    let mut received = [0];
                    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                    server.recv(&mut received).unwrap();
                    assert_eq!(&received, b"b");
                }
            });
        });
    }
}
