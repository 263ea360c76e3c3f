//! The ports that clients connect to.

use std::fmt;

/// Whose addresses a port is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Owner {
    /// All Ingresses, and the Gateways that have no Service of their own.
    Shared,
    /// One dedicated Gateway, by a hash of its UID.
    Gateway(u64),
}

/// A port number on an owner's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Port {
    /// Whose addresses it is on.
    pub owner: Owner,
    /// The number that clients use.
    pub number: u16,
}

impl From<u16> for Port {
    fn from(number: u16) -> Self {
        Self { owner: Owner::Shared, number }
    }
}

/// A transport protocol. It is displayed as Services name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Transport {
    /// TCP, and all that builds on it.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// A port and its protocol: what one listening socket serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Socket {
    /// The port.
    pub port: Port,
    /// The protocol.
    pub transport: Transport,
}

impl Socket {
    /// A TCP port.
    pub fn tcp(port: impl Into<Port>) -> Self {
        Self { port: port.into(), transport: Transport::Tcp }
    }

    /// The name of the Service in `kube-system` that leads to a shared socket.
    #[must_use]
    pub fn service_name(&self) -> String {
        let suffix = if self.transport == Transport::Udp { "-udp" } else { "" };
        format!("ingress-{}{suffix}", self.port.number)
    }
}
