//! Decides which listeners can have the same port, within a Gateway and on the shared ports, and opens them.

use super::gateways::Gateway;
use super::listeners::{Listener, Protocol};
use crate::table::{Builder, Table};

/// Why two listeners of one Gateway cannot both be served.
fn conflict(one: &Listener<'_>, other: &Listener<'_>) -> Option<&'static str> {
    let (a, b) = (one.protocol?, other.protocol?);
    let uses_sni = |protocol| matches!(protocol, Protocol::Https | Protocol::Tls(_));
    if one.socket != other.socket {
        None
    } else if a != b && !(uses_sni(a) && uses_sni(b)) {
        Some("ProtocolConflict")
    } else {
        (one.host == other.host).then_some("HostnameConflict")
    }
}

/// Rejects conflicting listeners. Among the Gateway's own, none wins; one of a ListenerSet loses to earlier ones.
fn reject_conflicts(listeners: &mut [Listener<'_>]) {
    for at in 0..listeners.len() {
        let is_rival = |(index, other): &(usize, &Listener<'_>)| match other.set {
            None => *index != at,
            Some(_) => *index < at && other.conflict.is_none(),
        };
        let mut rivals = listeners.iter().enumerate().filter(is_rival);
        if let Some(reason) = rivals.find_map(|(_, other)| conflict(&listeners[at], other)) {
            listeners[at].conflict = Some(reason);
            listeners[at].reject(reason, "the listener conflicts with another one");
        }
    }
}

/// The order in which listeners get ports: those that can share one come first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    ByHostname,
    /// Client certificates are validated for a whole port, so that no other server name leads around them.
    SameClientValidation,
    Exclusive,
}

impl Claim {
    fn of(listener: &Listener<'_>) -> Self {
        match listener.protocol {
            Some(Protocol::Tcp | Protocol::Udp) => Self::Exclusive,
            _ if listener.client_validation.is_some() => Self::SameClientValidation,
            _ => Self::ByHostname,
        }
    }
}

/// Whether an Ingress or another Gateway has the listener's port in a way that it cannot share.
fn is_taken(listener: &Listener<'_>, table: &Table) -> bool {
    let port = &listener.socket.port;
    match Claim::of(listener) {
        Claim::ByHostname => false,
        Claim::SameClientValidation => table
            .secure
            .get(port)
            .is_some_and(|tls| tls.has_https && tls.client_validation != listener.client_validation),
        Claim::Exclusive => table.sockets().contains(&listener.socket),
    }
}

/// Opens the ports of the listeners that can be served. `gateways` has the oldest first.
pub(super) fn open_ports(gateways: &mut [Gateway<'_>], table: &mut Builder) {
    gateways.iter_mut().for_each(|gateway| reject_conflicts(&mut gateway.listeners));
    for claim in [Claim::ByHostname, Claim::SameClientValidation, Claim::Exclusive] {
        for gateway in gateways.iter_mut() {
            let age = gateway.item.age();
            for listener in gateway.listeners.iter_mut().filter(|one| one.served && Claim::of(one) == claim) {
                if is_taken(listener, &table.table) {
                    let text = "an Ingress or another Gateway uses this port, which the listener cannot share; \
                                choose another port, or a class with dedicated Gateways";
                    listener.reject("PortUnavailable", text);
                } else {
                    listener.open(&age, table);
                }
            }
        }
    }
    for gateway in gateways {
        gateway.listeners.iter().for_each(|listener| listener.guard(gateway.item.age(), table));
    }
}
