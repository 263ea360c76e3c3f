//! The TLS configurations of a port: certificates by SNI, and the validation of client certificates.
//!
//! Certificates are looked up per handshake, so a new one applies to the next connection and interrupts none. A change
//! of the client validation closes the port's HTTPS connections gracefully, since their clients may not pass it.

use crate::certificates::DEFAULT;
use crate::proxy::Proxy;
use isopod_ingress_core::{ClientValidation, Port};
use isopod_pki::TlsOptions;
use isopod_pki::tls::Clients;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// How a port terminates TLS.
pub(crate) struct TlsServer {
    resolver: Arc<Resolver>,
    stop: CancellationToken,
    https: Mutex<Option<Arc<Https>>>,
    /// For byte streams, whose protocol is unknown, so that none is offered by ALPN.
    pub(crate) streams: TlsAcceptor,
}

/// The configuration for HTTPS under one client validation.
pub(crate) struct Https {
    validation: Option<ClientValidation>,
    /// `None` if the validation's CA is unusable, so that nobody is served.
    pub(crate) acceptor: Option<TlsAcceptor>,
    /// Cancelled when the port closes or the validation changes.
    pub(crate) stop: CancellationToken,
}

impl TlsServer {
    pub(crate) fn new(proxy: Arc<Proxy>, port: Port, options: &TlsOptions, stop: CancellationToken) -> Self {
        let (provider, versions) = (Arc::new(options.provider()), options.versions());
        let resolver = Arc::new(Resolver { proxy, port, provider, versions });
        let streams = Arc::new(config(resolver.clone(), Arc::new(NoClientAuth))).into();
        Self { resolver, stop, https: Mutex::default(), streams }
    }

    /// The HTTPS configuration for the current routing table. Retires the previous one if that is outdated.
    pub(crate) fn https(&self) -> Arc<Https> {
        // The table is read under the lock, so that an older one cannot win.
        let mut known = self.https.lock();
        let routing = self.resolver.proxy.routing();
        let secure = routing.table.secure.get(&self.resolver.port);
        let validation = secure.and_then(|secure| secure.client_validation());
        if let Some(https) = known.as_ref().filter(|https| https.validation.as_ref() == validation) {
            return https.clone();
        }
        let (acceptor, stop) = (self.acceptor(validation), self.stop.child_token());
        let https = Arc::new(Https { validation: validation.cloned(), acceptor, stop });
        if let Some(outdated) = known.replace(https.clone()) {
            outdated.stop.cancel();
        }
        https
    }

    fn acceptor(&self, validation: Option<&ClientValidation>) -> Option<TlsAcceptor> {
        let clients = validation.map_or(Clients::Anonymous, clients).verifier().ok()?;
        let mut config = config(self.resolver.clone(), clients);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if validation.is_some() {
            // A resumed session would outlive the client's certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Some(Arc::new(config).into())
    }
}

fn config(resolver: Arc<Resolver>, clients: Arc<dyn ClientCertVerifier>) -> ServerConfig {
    let builder = ServerConfig::builder_with_provider(resolver.provider.clone());
    let builder = builder
        .with_protocol_versions(resolver.versions)
        .expect("the options have suites for their versions");
    builder.with_client_cert_verifier(clients).with_cert_resolver(resolver)
}

/// The Gateway API's `AllowInsecureFallback` asks for a client certificate, but accepts any or none.
fn clients(validation: &ClientValidation) -> Clients {
    let pem = validation.ca.0.to_string();
    if validation.required { Clients::Required { ca_pem: pem } } else { Clients::Optional { hint_pem: pem } }
}

/// Selects the certificate for one port.
struct Resolver {
    proxy: Arc<Proxy>,
    port: Port,
    provider: Arc<CryptoProvider>,
    versions: &'static [&'static SupportedProtocolVersion],
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").field("port", &self.port).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let routing = self.proxy.routing();
        let secure = routing.table.secure.get(&self.port)?;
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let mut keys = routing.keys.iter().flat_map(|keys| {
            secure.certificates(&name).filter_map(|(namespace, name)| keys.get(namespace, name))
        });
        // Pick a certificate whose signature scheme the client supports, and that a common cipher suite can use.
        let fits = |key: &Arc<CertifiedKey>| {
            let mut common = self
                .provider
                .cipher_suites
                .iter()
                .filter(|suite| hello.cipher_suites().contains(&suite.suite()));
            key.key.choose_scheme(hello.signature_schemes()).is_some()
                && common.any(|suite| suite.usable_for_signature_algorithm(key.key.algorithm()))
        };
        keys.find(fits).or_else(|| DEFAULT.clone())
    }
}
