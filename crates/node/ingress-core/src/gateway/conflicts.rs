//! Decides which listeners can have the same port, within a Gateway and on the shared ports, and opens them.

use super::gateways::Gateway;
use super::listeners::{Listener, Protocol};
use crate::item::Precedence;
use crate::table::{Builder, Table};
use crate::warning::HostProblem;
use std::collections::BTreeMap;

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

/// How a listener uses its port. Within a namespace, those that can share it come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PortUse {
    ByHostname,
    /// Client certificates are validated for a whole port, so that no other server name leads around them.
    SameClientValidation,
    Exclusive,
}

impl PortUse {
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
    if PortUse::of(listener) == PortUse::Exclusive {
        return table.sockets().contains(&listener.socket);
    }
    let https =
        table.secure.get(port).filter(|tls| tls.has_https && listener.protocol == Some(Protocol::Https));
    table.tcp.contains_key(port)
        || https.is_some_and(|tls| tls.client_validation != listener.client_validation)
}

/// Sorts listeners in the order in which they get ports: the oldest first, except that one goes before the older ones of
/// its namespace that share less.
fn sort(listeners: &mut [&mut Listener<'_>]) {
    let mut oldest = BTreeMap::<_, Precedence>::new();
    for listener in listeners.iter() {
        let key = (listener.socket, listener.namespace, PortUse::of(listener));
        let age = oldest.entry(key).or_insert_with(|| listener.claim.age.clone());
        if listener.claim.age < *age {
            age.clone_from(&listener.claim.age);
        }
    }
    listeners.sort_by_cached_key(|listener| {
        let (own, age) = (PortUse::of(listener), &listener.claim.age);
        let stricter =
            [PortUse::SameClientValidation, PortUse::Exclusive].into_iter().filter(|other| *other > own);
        let ages = stricter.filter_map(|other| oldest.get(&(listener.socket, listener.namespace, other)));
        (ages.fold(age, Ord::min).clone(), own, age.clone())
    });
}

/// Opens the ports of the listeners that can be served.
pub(super) fn open_ports(gateways: &mut [Gateway<'_>], table: &mut Builder) {
    gateways.iter_mut().for_each(|gateway| reject_conflicts(&mut gateway.listeners));
    let all = gateways.iter_mut().flat_map(|gateway| &mut gateway.listeners);
    let mut served: Vec<_> = all.filter(|listener| listener.served).collect();
    sort(&mut served);
    for listener in served {
        if listener.is_refused(table) {
            let text = HostProblem::NotShared.text(&listener.host);
            listener.reject("HostnameConflict", &text);
        } else if is_taken(listener, &table.table) {
            let text = "an Ingress or another Gateway uses this port, which the listener cannot share; \
                        choose another port, or a class with dedicated Gateways";
            listener.reject("PortUnavailable", text);
        } else {
            listener.open(table);
        }
    }
    gateways.iter().flat_map(|gateway| &gateway.listeners).for_each(|listener| listener.guard(table));
}
