//! Virtual IPs on an Ethernet link: the API's, and those of LoadBalancer Services.
//!
//! A [`Link`] announces an address by ARP or NDP. The kernel answers for an address that was [added](Link::add) to the
//! interface. A [`Responder`] answers for one that was not, whose packets the node only forwards.
#![warn(missing_docs)]

mod connections;
mod link;
mod packets;
mod responder;

use std::io;

pub use link::Link;
pub use packets::{Heard, Mac, Rank, Requester, checksum};
pub use responder::{Responder, holder};

/// Why this machine cannot have an address.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is not a virtual one.
    #[error("it is this machine's own address: choose an unused one in the same subnet")]
    OwnAddress,
    /// No interface is on the address's link.
    #[error("it is in no subnet of this machine: choose an unused address in the servers' subnet")]
    NoSubnet,
    /// The interface has neither ARP nor NDP.
    #[error("{0} is not an Ethernet interface: use a load balancer instead")]
    NotEthernet(String),
    /// A system call failed.
    #[error("failed to {operation}")]
    System {
        /// What was attempted.
        operation: String,
        /// The cause.
        source: io::Error,
    },
}

/// Names the operation of a failed system call.
fn failed<E: Into<io::Error>>(operation: impl Into<String>) -> impl FnOnce(E) -> Error {
    |source| Error::System { operation: operation.into(), source: source.into() }
}
