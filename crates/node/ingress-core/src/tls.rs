//! TLS settings: what a port does with a server name, and how clients and backends are verified.

use crate::access::Access;
use crate::claims::Claim;
use crate::hosts::{Distance, HostMap, Pattern};
use crate::item::{Precedence, namespace};
use crate::routes::Routes;
use crate::rule::Split;
use std::sync::Arc;

/// A Secret, by namespace and name.
pub type Secret = (String, String);

/// CA certificates in PEM.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CaBundle(pub Arc<str>);

/// The kinds of objects whose key `ca.crt` can hold a [`CaBundle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum CaKind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
}

/// How to connect to a backend with TLS.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BackendTls {
    /// The name to send as SNI, which the certificate must have unless there are `subject_alt_names`.
    pub server_name: Option<String>,
    /// Who may have signed the certificate.
    pub trust: Trust,
    /// If there are any, the certificate must have one of them.
    pub subject_alt_names: Vec<SubjectAltName>,
    /// The certificate to present to the backend.
    pub client_certificate: Option<Secret>,
}

/// The CAs that are trusted for a backend.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Trust {
    /// Any certificate is accepted.
    Unverified,
    /// The host's CAs.
    System,
    /// These CAs.
    Bundle(CaBundle),
}

/// A subject alternative name of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SubjectAltName {
    /// A DNS name.
    Dns(String),
    /// A URI, such as a SPIFFE ID.
    Uri(String),
}

/// The validation of client certificates.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClientValidation {
    /// Who may have signed them.
    pub ca: CaBundle,
    /// Whether a client without a valid certificate is refused.
    pub required: bool,
}

/// Who ends the TLS of a [`TlsStream`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// The backend.
    Passthrough,
    /// The proxy.
    Terminate,
}

/// TLS connections that are forwarded as byte streams, not as HTTP.
#[derive(Debug, Clone)]
pub struct TlsStream {
    /// Who ends the TLS.
    pub mode: TlsMode,
    /// The backends.
    pub split: Arc<Split>,
    /// Who may connect; `None`: everybody.
    pub access: Option<Arc<Access>>,
}

/// A certificate and the object that references it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Certificate {
    pub(crate) age: Precedence,
    pub(crate) of_ingress: bool,
    pub(crate) secret: Secret,
}

/// A stream and the object that defines it.
#[derive(Debug, Clone)]
struct OwnedStream {
    age: Precedence,
    of_ingress: bool,
    stream: TlsStream,
}

/// What objects ask for one server name or wildcard. Each list has the oldest object first.
#[derive(Debug, Default, Clone)]
struct ServerName {
    https_certificates: Vec<Certificate>,
    stream_certificates: Vec<Certificate>,
    streams: Vec<OwnedStream>,
}

fn insert(known: &mut Vec<Certificate>, certificate: Certificate) {
    if !known.contains(&certificate) {
        known.insert(known.partition_point(|known| known.age <= certificate.age), certificate);
    }
}

/// Whether an object that matches a server name at a distance must leave it to the name's `owner`: it is newer, no more
/// specific, and in a namespace that the owner does not trust.
fn defers(owner: Option<(&Claim, Distance)>, age: &Precedence, distance: Distance) -> bool {
    owner.is_some_and(|(owner, own)| distance >= own && owner.age < *age && !owner.trusts(namespace(age)))
}

/// What a port serves with TLS.
#[derive(Debug, Default, Clone)]
pub struct TlsRoutes {
    /// Where HTTPS requests go.
    pub routes: Routes,
    names: HostMap<ServerName>,
    streams: usize,
    /// Whether an Ingress or an HTTPS listener uses the port.
    pub(crate) has_https: bool,
    pub(crate) client_validation: Option<ClientValidation>,
}

impl TlsRoutes {
    /// The certificates for a server name: the most specific first, then the oldest. Those that other namespaces added
    /// to an owner's host come last, so that they displace none.
    pub fn certificates(&self, server_name: &str) -> impl Iterator<Item = &Secret> {
        let is_stream = self.stream(server_name).is_some();
        let owner = self.routes.owner(server_name).filter(|_| !is_stream);
        let mut all: Vec<(&Certificate, bool)> = Vec::new();
        for (name, distance) in self.names.by_distance(server_name) {
            let known = if is_stream { &name.stream_certificates } else { &name.https_certificates };
            all.extend(known.iter().map(|one| (one, defers(owner, &one.age, distance))));
        }
        // A namespace that provides a host's certificate may provide a better one.
        let provider = all.iter().find(|(_, defers)| !defers).map(|&(one, _)| namespace(&one.age));
        all.sort_by_key(|(one, defers)| *defers && Some(namespace(&one.age)) != provider);
        all.into_iter().map(|(one, _)| &one.secret)
    }

    /// The stream that takes a server name; `None` if HTTPS does. The most specific name wins, then the oldest object.
    #[must_use]
    pub fn stream(&self, server_name: &str) -> Option<&TlsStream> {
        if !self.has_streams() {
            return None;
        }
        let owner = self.routes.owner(server_name);
        for (name, distance) in self.names.by_distance(server_name) {
            // A stream for the owner's own name was admitted when it was added.
            let wider = owner.filter(|(_, own)| distance > *own);
            let stream = name.streams.iter().find(|one| !defers(wider, &one.age, distance));
            let https = name.https_certificates.iter().find(|one| !defers(owner, &one.age, distance));
            if stream.is_some() || https.is_some() {
                let stream = stream.filter(|stream| https.is_none_or(|https| stream.age <= https.age));
                return stream.map(|owned| &owned.stream);
            }
        }
        None
    }

    /// Whether the server name can decide anything but the certificate.
    #[must_use]
    pub fn has_streams(&self) -> bool {
        self.streams > 0 || !self.has_https
    }

    /// Whether anything takes connections for a server name.
    #[must_use]
    pub fn serves(&self, server_name: &str) -> bool {
        self.has_https || self.stream(server_name).is_some()
    }

    /// The validation of the certificates of HTTPS clients.
    #[must_use]
    pub fn client_validation(&self) -> Option<&ClientValidation> {
        self.client_validation.as_ref()
    }

    /// Whether a request can be [misdirected](Self::is_misdirected).
    #[must_use]
    pub fn checks_sni(&self) -> bool {
        self.routes.has_listeners()
    }

    /// Whether a request's host belongs to another listener than the server name of its connection.
    #[must_use]
    pub fn is_misdirected(&self, server_name: &str, host: &str) -> bool {
        let listener = |name| self.routes.listener(name).map(std::ptr::from_ref);
        listener(host).is_some_and(|wanted| listener(server_name) != Some(wanted))
    }

    pub(crate) fn add_certificate(&mut self, host: &Pattern, certificate: Certificate) {
        insert(&mut self.names.entry(host, ServerName::default).https_certificates, certificate);
    }

    pub(crate) fn add_stream_certificate(&mut self, host: &Pattern, certificate: Certificate) {
        insert(&mut self.names.entry(host, ServerName::default).stream_certificates, certificate);
    }

    pub(crate) fn add_stream(
        &mut self,
        host: &Pattern,
        age: Precedence,
        of_ingress: bool,
        stream: TlsStream,
    ) {
        let known = &mut self.names.entry(host, ServerName::default).streams;
        known
            .insert(known.partition_point(|known| known.age <= age), OwnedStream { age, of_ingress, stream });
        self.streams += 1;
    }

    /// Removes what an Ingress has for a host.
    pub(crate) fn forget(&mut self, host: &Pattern, age: &Precedence) {
        self.routes.forget(host, age);
        self.names.take(host, |name| {
            let before = name.streams.len();
            name.streams.retain(|stream| !(stream.of_ingress && stream.age == *age));
            self.streams -= before - name.streams.len();
            name.https_certificates
                .retain(|certificate| !(certificate.of_ingress && certificate.age == *age));
            name.streams.is_empty()
                && name.https_certificates.is_empty()
                && name.stream_certificates.is_empty()
        });
    }
}
