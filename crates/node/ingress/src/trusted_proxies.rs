//! Finds out who is behind a connection: its peer, or the client that a trusted proxy reports.
//!
//! A peer is trusted only if its address is certain. Only DNAT on this node keeps that address: a connection that
//! another node or the userspace proxy passed on has a node's address, which the trusted ranges often include.

use crate::neighbours::is_redirected;
use crate::peek::peek;
use crate::proxy_protocol;
use ipnet::IpNet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The proxies and load balancers in front of the ingress controller that may report the addresses of their clients.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies {
    /// Their addresses.
    pub ranges: Arc<[IpNet]>,
    /// Whether each of their TCP connections starts with a PROXY protocol header.
    pub proxy_protocol: bool,
}

/// The client of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    /// Its address, as far as that is known.
    pub(crate) address: IpAddr,
    /// Whether neither NAT nor an untrusted proxy in the cluster can have replaced the address.
    is_certain: bool,
}

impl Origin {
    /// The address, if access may depend on it.
    pub(crate) fn source(self) -> Option<IpAddr> {
        self.is_certain.then_some(self.address)
    }
}

impl TrustedProxies {
    /// Whether a client is a trusted proxy.
    fn include(&self, origin: Origin) -> bool {
        origin.is_certain && self.ranges.iter().any(|range| range.contains(&origin.address))
    }

    /// The client of a connection from `peer`. Consumes the PROXY protocol header, if the peer has to send one. It is
    /// never optional, or a client could send its own through a proxy that adds none.
    pub(crate) async fn origin(&self, stream: &mut TcpStream, peer: IpAddr) -> io::Result<Origin> {
        let peer = Origin { address: peer.to_canonical(), is_certain: is_redirected(stream) };
        if !self.proxy_protocol || !self.include(peer) {
            return Ok(peer);
        }
        let header = peek(stream, proxy_protocol::BYTES_MAX, proxy_protocol::parse).await?;
        stream.read_exact(&mut vec![0; header.length]).await?;
        Ok(match header.client {
            Some(client) => Origin { address: client.to_canonical(), is_certain: true },
            None => Origin { is_certain: false, ..peer },
        })
    }
}
