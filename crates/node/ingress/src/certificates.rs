//! TLS certificates from Secrets, selected by SNI.
//!
//! Certificates are looked up per handshake, so a new one applies to the next connection and interrupts none.

use crate::proxy::Proxy;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_client::{Clock, Store, SystemClock};
use isopod_ingress_core::Secret;
use isopod_pki::{Identity, Leaf};
use kube::core::DynamicObject;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Validity of the default certificate, which is regenerated at every start.
const OWN_LIFE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The self-signed default certificate, for server names that have no certificate.
static OWN: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
    let identity = Identity::server("isopod ingress", ["ingress.invalid".to_owned()], []);
    let leaf = Leaf::self_signed(&identity, OWN_LIFE, SystemClock.now()).ok()?;
    certified(leaf.certificate_pem.as_bytes(), leaf.key_pem.as_bytes())
});

fn certified(certificate: &[u8], key: &[u8]) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>().ok()?;
    let key = PrivateKeyDer::from_pem_slice(key).ok()?;
    if chain.is_empty() {
        return None;
    }
    CertifiedKey::from_der(chain, key, &PROVIDER).ok().map(Arc::new)
}

fn of_secret(secret: &DynamicObject) -> Option<Arc<CertifiedKey>> {
    let field = |name: &str| STANDARD.decode(secret.data["data"][name].as_str()?).ok();
    certified(&field("tls.crt")?, &field("tls.key")?)
}

/// The resourceVersion of a Secret and the certificate parsed from it.
type CachedCertificate = (Option<String>, Option<Arc<CertifiedKey>>);

/// The certificates of Secrets, parsed once per resourceVersion.
pub(crate) struct Keys {
    secrets: Store<DynamicObject>,
    known: Mutex<HashMap<Secret, CachedCertificate>>,
}

impl Keys {
    pub(crate) fn new(secrets: Store<DynamicObject>) -> Self {
        Self { secrets, known: Mutex::default() }
    }

    /// The certificate that a Secret holds, if it holds one with its key.
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<CertifiedKey>> {
        let key = (namespace.to_owned(), name.to_owned());
        let Some(secret) = self.secrets.find(namespace, name) else {
            self.known.lock().remove(&key);
            return None;
        };
        let version = &secret.metadata.resource_version;
        let mut known = self.known.lock();
        match known.get(&key) {
            Some((read, certificate)) if read == version => certificate.clone(),
            _ => {
                let certificate = of_secret(&secret);
                known.insert(key, (version.clone(), certificate.clone()));
                certificate
            }
        }
    }
}

/// Selects the certificate for one port.
struct Resolver {
    proxy: Arc<Proxy>,
    port: u16,
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").field("port", &self.port).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let routing = self.proxy.routing();
        let secure = routing.table.secure.get(&self.port.into())?;
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let mut keys = routing.keys.iter().flat_map(|keys| {
            secure.certificates(&name).filter_map(|(namespace, name)| keys.get(namespace, name))
        });
        // Pick a certificate whose signature scheme the client supports.
        let fits = |key: &Arc<CertifiedKey>| key.key.choose_scheme(hello.signature_schemes()).is_some();
        keys.find(fits).or_else(|| OWN.clone())
    }
}

/// The TLS configuration of a port.
pub(crate) fn config(proxy: Arc<Proxy>, port: u16) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has what the default versions need").with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(Resolver { proxy, port }));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}
