//! Keeps listening sockets open while a server or agent restarts, and lets requests in flight finish first.
//!
//! 1. Components bind through [`tcp`], [`udp`] or [`open`], which register a copy of the socket under a name.
//! 2. They take connections and datagrams through their [`Stage`], so that [`drain`] can pause them and wait for what
//!    they have taken. Clients wait in the kernel's queues from then on.
//! 3. The copies are passed to the next program in an [`Export`], or kept by the [`Supervisor`] of a trial, or
//!    [by systemd](Notifier::store_sockets).
//! 4. That program's components get them back by name, when they have the state to answer. The rest are
//!    [closed](close_unclaimed).
//!
//! A process that stops has no successor on its machine, and hands its virtual IPs to other machines ([`Departure`]).
//!
//! The state is global, as the descriptor table is. Until [`enable`] is called, binding registers nothing.
//!
//! `SO_REUSEPORT` would need two processes at once, which the lock on the data directory rules out, and it resets the
//! connections in the backlog of the socket that closes.
//!
//! A restart in place closes no listening socket that carries users' traffic, and such a socket never reaches a shim, a
//! container or a plugin.

#![warn(missing_docs)]

mod bind;
mod departure;
mod drain;
mod export;
mod registry;
mod supervisor;
mod systemd;

pub use bind::{open, tcp, tcp_named, udp};
pub use departure::{Departure, depart};
pub use drain::{DRAIN_TIME_MAX, GRACE, InFlight, Stage, drain, draining, finish_requests, is_draining};
pub use export::{Export, import};
pub use registry::{
    Owner, Registration, claim, close_all_unclaimed, close_unclaimed, disable, enable, is_enabled,
    is_recalled, is_restarting, keep, leave_to_supervisor, unclaimed_addresses,
};
pub use supervisor::Supervisor;
pub use systemd::Notifier;

/// Identifies the format of an [`Export`], of the messages to a [`Supervisor`] and of the names in systemd's store. Only
/// programs with the same one can exchange sockets.
pub const PROTOCOL: &str = "isopod-handover-v1";
