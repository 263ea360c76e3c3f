//! Connections of any protocol: how to [`dial`] one, the [`limits`] of a listener, the [`liveness`] of a peer, and the
//! [`handover`] of sockets to the next process. Also the sockets of [`udp`] forwarders, the machine's [`addresses`], those
//! of [`silent`] machines, and the announcement of a [`virtual_ip`].

pub mod addresses;
pub mod dial;
pub mod handover;
pub mod limits;
pub mod liveness;
pub mod silent;
pub mod udp;
pub mod virtual_ip;
