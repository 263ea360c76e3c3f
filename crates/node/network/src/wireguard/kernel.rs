//! Configures kernel WireGuard over generic netlink.

use super::key::Secret;
use super::{KEEPALIVE_SECONDS, Key, LINK, PORT, Remote};
use ipnet::IpNet;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;
use rtnetlink::packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload, ParseableParametrized,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// Peers per request: the kernel accepts 64 KiB, and a peer takes less than 300 bytes.
const NODES_AT_ONCE: usize = 100;
/// Receive buffer; the kernel fills at most 32 KiB a message when listing.
const RECEIVE_BYTES: usize = 65_536;

/// A WireGuard peer as the kernel reports it.
struct KernelPeer {
    key: Key,
    ranges: BTreeSet<IpNet>,
    endpoint: Option<SocketAddr>,
    is_open: bool,
}

/// Sets the kernel's peers to exactly `wanted`. Unchanged peers keep their sessions.
pub(super) async fn connect(
    secret: Secret,
    before: BTreeMap<Key, Remote>,
    wanted: BTreeMap<Key, Remote>,
) -> io::Result<()> {
    run_blocking(move || {
        let mut channel = Channel::open()?;
        let known = channel.list()?;
        let gone = known.iter().filter(|known| !wanted.contains_key(&known.key));
        let mut changes: Vec<WireguardPeer> = gone
            .map(|known| {
                let flags = WireguardPeerFlags::RemoveMe;
                WireguardPeer(vec![
                    WireguardPeerAttribute::PublicKey(known.key.0),
                    WireguardPeerAttribute::Flags(flags),
                ])
            })
            .collect();
        let is_there = |key: &Key, remote: &Remote| {
            before.get(key) == Some(remote)
                && known.iter().any(|known| known.key == *key && known.ranges == remote.ranges)
        };
        changes.extend(wanted.iter().filter(|(key, remote)| !is_there(key, remote)).map(|(k, r)| peer(k, r)));
        if before.is_empty() {
            channel.set(identity(&secret))?;
        }
        for some in changes.chunks(NODES_AT_ONCE) {
            let peers = WireguardAttribute::Peers(some.to_vec());
            channel.set(vec![WireguardAttribute::IfName(LINK.into()), peers])?;
        }
        Ok(())
    })
    .await
}

/// Sets the link's private key and returns the public key.
pub(super) async fn identify(secret: Secret) -> io::Result<Key> {
    run_blocking(move || {
        let mut channel = Channel::open()?;
        channel.set(identity(&secret))?;
        let found = channel.get()?.into_iter().find_map(|a| match a {
            WireguardAttribute::PublicKey(key) => Some(Key(key)),
            _ => None,
        });
        found.ok_or_else(|| io::Error::other("the kernel returned no WireGuard public key"))
    })
    .await
}

fn identity(secret: &Secret) -> Vec<WireguardAttribute> {
    vec![
        WireguardAttribute::IfName(LINK.into()),
        WireguardAttribute::PrivateKey(secret.0),
        WireguardAttribute::ListenPort(PORT),
    ]
}

/// The peers with a completed handshake, and their endpoints.
pub(super) async fn open_to() -> io::Result<BTreeMap<Key, Option<SocketAddr>>> {
    run_blocking(|| {
        let known = Channel::open()?.list()?;
        Ok(known.into_iter().filter(|known| known.is_open).map(|known| (known.key, known.endpoint)).collect())
    })
    .await
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn peer(key: &Key, remote: &Remote) -> WireguardPeer {
    let ranges = remote.ranges.iter().map(|range| {
        let family = match range {
            IpNet::V4(_) => WireguardAddressFamily::Ipv4,
            IpNet::V6(_) => WireguardAddressFamily::Ipv6,
        };
        WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(family),
            WireguardAllowedIpAttr::IpAddr(range.network()),
            WireguardAllowedIpAttr::Cidr(range.prefix_len()),
        ])
    });
    let mut attributes = vec![
        WireguardPeerAttribute::PublicKey(key.0),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        WireguardPeerAttribute::PersistentKeepalive(KEEPALIVE_SECONDS),
        WireguardPeerAttribute::AllowedIps(ranges.collect()),
    ];
    attributes.extend(remote.endpoint.map(WireguardPeerAttribute::Endpoint));
    WireguardPeer(attributes)
}

/// Parses a peer, or part of one: a peer with many allowed IPs spans several messages.
fn known(peer: &WireguardPeer) -> Option<KernelPeer> {
    let key = peer.iter().find_map(|a| match a {
        WireguardPeerAttribute::PublicKey(key) => Some(Key(*key)),
        _ => None,
    })?;
    let ranges = peer.iter().flat_map(|a| match a {
        WireguardPeerAttribute::AllowedIps(ranges) => ranges.as_slice(),
        _ => &[],
    });
    let range = |attributes: &WireguardAllowedIp| {
        let (mut ip, mut length) = (None::<IpAddr>, None);
        for attribute in attributes.iter() {
            match attribute {
                WireguardAllowedIpAttr::IpAddr(address) => ip = Some(*address),
                WireguardAllowedIpAttr::Cidr(bits) => length = Some(*bits),
                _ => {}
            }
        }
        IpNet::new(ip?, length?).ok()
    };
    let is_open =
        peer.iter().any(|a| matches!(a, WireguardPeerAttribute::LastHandshake(time) if time.seconds > 0));
    let endpoint = peer.iter().find_map(|a| match a {
        WireguardPeerAttribute::Endpoint(endpoint) => Some(*endpoint),
        _ => None,
    });
    Some(KernelPeer { key, ranges: ranges.filter_map(range).collect(), endpoint, is_open })
}

struct Channel {
    socket: Socket,
    family: u16,
}

impl Channel {
    fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_GENERIC)?;
        socket.bind_auto()?;
        let mut channel = Self { socket, family: 0 };
        let name = GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().into());
        let question = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![name] };
        let answers = channel.round_trip(question, NLM_F_ACK)?;
        let id = answers.iter().flat_map(|answer| &answer.nlas).find_map(|a| match a {
            GenlCtrlAttrs::FamilyId(id) => Some(*id),
            _ => None,
        });
        channel.family =
            id.ok_or_else(|| io::Error::other("the kernel returned no WireGuard netlink family"))?;
        Ok(channel)
    }

    fn get(&mut self) -> io::Result<Vec<WireguardAttribute>> {
        let attributes = vec![WireguardAttribute::IfName(LINK.into())];
        let answers =
            self.round_trip(WireguardMessage { cmd: WireguardCmd::GetDevice, attributes }, NLM_F_DUMP)?;
        Ok(answers.into_iter().flat_map(|answer| answer.attributes).collect())
    }

    fn list(&mut self) -> io::Result<Vec<KernelPeer>> {
        let attributes = self.get()?;
        let mut found: Vec<KernelPeer> = Vec::new();
        let peers = attributes.iter().flat_map(|a| match a {
            WireguardAttribute::Peers(peers) => peers.as_slice(),
            _ => &[],
        });
        for part in peers.filter_map(known) {
            match found.last_mut().filter(|last| last.key == part.key) {
                Some(last) => last.ranges.extend(part.ranges),
                None => found.push(part),
            }
        }
        Ok(found)
    }

    fn set(&mut self, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
        self.round_trip(WireguardMessage { cmd: WireguardCmd::SetDevice, attributes }, NLM_F_ACK).map(drop)
    }

    /// Sends a request and reads responses up to the acknowledgement or the end of the dump.
    fn round_trip<M>(&mut self, payload: M, flags: u16) -> io::Result<Vec<M>>
    where
        M: GenlFamily + Emitable + ParseableParametrized<[u8], GenlHeader> + Debug,
    {
        let mut message = GenlMessage::from_payload(payload);
        message.set_resolved_family_id(self.family);
        let mut message = NetlinkMessage::from(message);
        message.header.flags = NLM_F_REQUEST | flags;
        message.finalize();
        let mut request = vec![0; message.buffer_len()];
        message.serialize(&mut request);
        self.socket.send(&request, 0)?;
        let mut answers = Vec::new();
        let mut buffer = Vec::with_capacity(RECEIVE_BYTES);
        loop {
            buffer.clear();
            self.socket.recv(&mut buffer, 0)?;
            let mut rest = &buffer[..];
            while !rest.is_empty() {
                let message =
                    NetlinkMessage::<GenlMessage<M>>::deserialize(rest).map_err(io::Error::other)?;
                match message.payload {
                    NetlinkPayload::Done(_) => return Ok(answers),
                    NetlinkPayload::Error(error) if error.code.is_none() => return Ok(answers),
                    NetlinkPayload::Error(error) => return Err(error.to_io()),
                    NetlinkPayload::InnerMessage(answer) => answers.push(answer.payload),
                    _ => {}
                }
                // Messages are aligned to four bytes.
                let length = (message.header.length as usize).next_multiple_of(4);
                rest = rest.get(length.max(4)..).unwrap_or(&[]);
            }
        }
    }
}
