//! The routing table: what each port serves, and the backends that its rules name.

use crate::claims::Claims;
use crate::hosts::Pattern;
use crate::item::Precedence;
use crate::ports::{Port, Socket, Transport};
use crate::routes::Routes;
use crate::rule::Split;
use crate::shared::Pages;
use crate::tls::{BackendTls, Certificate, Secret, TlsRoutes, TlsStream};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The routing table, built by [`evaluate`](crate::evaluate). Clones share unchanged parts.
#[derive(Debug, Default, Clone)]
pub struct Table {
    /// What is served on each port as HTTP without TLS.
    pub plain: BTreeMap<Port, Routes>,
    /// What is served on each port with TLS.
    pub secure: BTreeMap<Port, TlsRoutes>,
    /// Where TCP connections go. These ports are neither `plain` nor `secure`.
    pub tcp: BTreeMap<Port, Arc<Split>>,
    /// Where UDP datagrams go.
    pub udp: BTreeMap<Port, Arc<Split>>,
    /// The Services that rules name.
    pub backends: Pages<Backend>,
    /// The Secrets that rules name for basic authentication.
    pub auth_secrets: Arc<BTreeSet<Secret>>,
}

impl Table {
    /// The sockets to listen on.
    #[must_use]
    pub fn sockets(&self) -> BTreeSet<Socket> {
        let tcp = self.plain.keys().chain(self.secure.keys()).chain(self.tcp.keys());
        let udp = self.udp.keys().map(|port| Socket { port: *port, transport: Transport::Udp });
        tcp.map(|port| Socket::tcp(*port)).chain(udp).collect()
    }
}

/// A port of a Service, and how to connect to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Backend {
    /// Namespace of the Service.
    pub namespace: String,
    /// Its name.
    pub service: String,
    /// Its port.
    pub port: PortName,
    /// Whether `port` may also be a `targetPort`, as ingress-nginx allows in an Ingress.
    pub is_target_port_allowed: bool,
    /// The port's protocol.
    pub transport: Transport,
    /// Whether to use HTTP/2 regardless of the Service's `appProtocol`.
    pub http2: bool,
    /// `None` connects without TLS.
    pub tls: Option<Arc<BackendTls>>,
}

impl Backend {
    /// A TCP port without TLS.
    #[must_use]
    pub fn new(namespace: &str, service: &str, port: PortName) -> Self {
        let (namespace, service) = (namespace.to_owned(), service.to_owned());
        Self {
            namespace,
            service,
            port,
            is_target_port_allowed: false,
            transport: Transport::Tcp,
            http2: false,
            tls: None,
        }
    }
}

/// How a port is named.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PortName {
    /// By number.
    Number(u16),
    /// By name.
    Name(String),
}

/// Builds a [`Table`].
#[derive(Default)]
pub(crate) struct Builder {
    pub(crate) table: Table,
    pub(crate) claims: Claims,
    numbers: HashMap<Backend, usize>,
}

impl Builder {
    /// Opens a port for HTTP.
    pub(crate) fn plain(&mut self, port: impl Into<Port>) -> &mut Routes {
        self.table.plain.entry(port.into()).or_default()
    }

    /// Opens a port for TLS, but not yet for HTTPS.
    pub(crate) fn tls(&mut self, port: impl Into<Port>) -> &mut TlsRoutes {
        self.table.secure.entry(port.into()).or_default()
    }

    /// Opens a port for HTTPS.
    pub(crate) fn secure(&mut self, port: impl Into<Port>) -> &mut TlsRoutes {
        let secure = self.tls(port);
        secure.has_https = true;
        secure
    }

    pub(crate) fn certificate(&mut self, port: impl Into<Port>, host: &Pattern, certificate: Certificate) {
        self.secure(port).add_certificate(host, certificate);
    }

    pub(crate) fn stream(
        &mut self,
        port: impl Into<Port>,
        host: &Pattern,
        age: Precedence,
        of_ingress: bool,
        stream: TlsStream,
    ) {
        self.tls(port).add_stream(host, age, of_ingress, stream);
    }

    pub(crate) fn backend(&mut self, backend: Backend) -> usize {
        let backends = &mut self.table.backends;
        *self.numbers.entry(backend).or_insert_with_key(|backend| {
            backends.extend([backend.clone()]);
            backends.len() - 1
        })
    }

    pub(crate) fn auth_secret(&mut self, secret: &Secret) {
        if !self.table.auth_secrets.contains(secret) {
            Arc::make_mut(&mut self.table.auth_secrets).insert(secret.clone());
        }
    }

    /// Removes the rules that an Ingress has for a host.
    pub(crate) fn forget(&mut self, host: &Pattern, age: &Precedence) {
        self.table.plain.values_mut().for_each(|routes| routes.forget(host, age));
        self.table.secure.values_mut().for_each(|secure| secure.forget(host, age));
    }
}

#[cfg(test)]
impl Table {
    /// The number of shards of non-TLS hosts that an update copied.
    pub(crate) fn copied(&self, before: &Self) -> usize {
        self.plain.values().zip(before.plain.values()).map(|(now, before)| now.copied(before)).sum()
    }
}
