//! Connections of any protocol: the [`limits`] of a listener, the [`liveness`] of a peer, and the [`handover`] of sockets to the
//! next process.

pub mod handover;
pub mod limits;
pub mod liveness;
