//! TLS configurations for servers and clients. All use one crypto provider, and certificates can be replaced, or follow
//! their files, without closing connections.

use std::fmt::Display;
use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use rustls_pki_types::CertificateDer;

pub use crate::client_trust::ClientTrust;
use crate::client_trust::Handshake;
use crate::error::Error;
pub use crate::handshake_log::HandshakeLog;
pub use crate::key_pair::{KeyPairError, key_pair};
use crate::leaf::Leaf;
use crate::pem;
pub use crate::provider::{install_provider, provider};
use crate::reload::{Files, Reloading};
pub use crate::server_trust::{PresentedChain, ServerCheck, ServerTrust};
pub use crate::sni::{NamedCertificate, with_sni};
use crate::tls_options::TlsOptions;
use crate::x509::Roots;

pub(crate) fn unusable(what: &'static str) -> impl Fn(&dyn Display) -> Error {
    move |reason| Error::Tls { what, reason: reason.to_string() }
}

/// A file that is being written must not replace its complete predecessor.
fn require_complete(what: &'static str, text: &str) -> Result<(), Error> {
    if pem::is_cut_off(text.as_bytes()) { Err(unusable(what)(&"the PEM data is cut off")) } else { Ok(()) }
}

/// The certificates of a PEM bundle.
///
/// # Errors
/// When there is none, or the bundle is cut off.
pub fn certificates(bundle: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    require_complete("certificate", bundle)?;
    let blocks = pem::blocks(bundle.as_bytes()).into_iter().filter(|block| block.label == pem::CERTIFICATE);
    let found: Vec<CertificateDer<'static>> = blocks.map(|block| block.der.into()).collect();
    if found.is_empty() { Err(unusable("certificate")(&"none found in the PEM data")) } else { Ok(found) }
}

/// The trusted certificates of a PEM bundle.
///
/// # Errors
/// When none can be parsed, or the bundle is cut off.
pub fn complete_roots(bundle: &str) -> Result<Roots, Error> {
    certificates(bundle)?;
    let roots = Roots::from_pem(bundle.as_bytes());
    if roots.is_empty() { Err(unusable("authority")(&"no certificate can be parsed")) } else { Ok(roots) }
}

fn certified_key(leaf: &Leaf) -> Result<CertifiedKey, Error> {
    require_complete("certificate", &leaf.certificate_pem)?;
    key_pair(leaf.certificate_pem.as_bytes(), leaf.key_pem.as_bytes()).map_err(|error| {
        let what = match error {
            KeyPairError::Key(_) => "private key",
            KeyPairError::OtherKey | KeyPairError::OtherType => "certificate with key",
            _ => "certificate",
        };
        unusable(what)(&error)
    })
}

/// A certificate with its key that can be replaced; new connections get the new one.
#[derive(Debug)]
pub struct ServingCertificate(Reloading<Option<Arc<CertifiedKey>>>);

impl ServingCertificate {
    /// Serves `leaf`.
    ///
    /// # Errors
    /// When it cannot be used.
    pub fn new(leaf: &Leaf) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self(Reloading::fixed(Some(Arc::new(certified_key(leaf)?))))))
    }

    /// Serves what `read` returns, which is [reloaded](Reloading::new) when its files change.
    ///
    /// # Errors
    /// When it cannot be read or used.
    pub fn reloading<E: From<Error> + Display + 'static>(
        read: impl Fn(&mut Files) -> Result<Leaf, E> + Send + 'static,
    ) -> Result<Arc<Self>, E> {
        let load = move |files: &mut Files| Ok::<_, E>(Some(Arc::new(certified_key(&read(files)?)?)));
        Ok(Arc::new(Self(Reloading::new(load)?)))
    }

    /// Starts without a certificate: handshakes fail until one is set.
    pub fn awaited() -> Arc<Self> {
        Arc::new(Self(Reloading::fixed(None)))
    }

    /// Serves `leaf` from now on.
    ///
    /// # Errors
    /// When it cannot be used; the old one then stays.
    pub fn replace(&self, leaf: &Leaf) -> Result<(), Error> {
        self.0.replace(Some(Arc::new(certified_key(leaf)?)));
        Ok(())
    }

    /// The certificate for new connections. It is the same allocation until it is replaced.
    pub fn current(&self) -> Option<Arc<CertifiedKey>> {
        self.0.current()
    }
}

impl ResolvesServerCert for ServingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

/// For a client certificate, or one that is used on both ends of connections, as that of an etcd peer.
impl ResolvesClientCert for ServingCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current()
    }

    fn has_certs(&self) -> bool {
        self.current().is_some()
    }
}

/// A server's client certificate policy.
pub enum Clients {
    /// No certificate is asked for.
    Anonymous,
    /// A client certificate is optional, and the handshake only proves possession of its key. The server validates it
    /// with [`ClientTrust`] on every request, so that a bad one gets a 401 as upstream, and one that expires during a
    /// long connection is noticed. The bundle is sent to clients as a hint.
    Optional {
        /// CAs advertised to the client, in PEM; may be empty.
        hint_pem: String,
    },
    /// Like `Optional`, with the currently trusted CAs as the hint.
    Judged(Arc<ClientTrust>),
    /// Like `Judged`, for a server with several kinds of clients.
    JudgedByAny(Vec<Arc<ClientTrust>>),
    /// The client must present a certificate signed by a currently trusted CA.
    Verified(Arc<ClientTrust>),
    /// The client must present a certificate signed by a CA of this bundle.
    Required {
        /// Trusted CAs, in PEM.
        ca_pem: String,
    },
}

impl Clients {
    /// The verifier that applies this policy in handshakes.
    ///
    /// # Errors
    /// When a bundle cannot be used.
    pub fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let fixed = |pem: &str| ClientTrust::new(pem).map(Arc::new);
        let verifier: Arc<dyn ClientCertVerifier> = match self {
            Self::Anonymous => Arc::new(NoClientAuth),
            Self::Optional { hint_pem } if hint_pem.is_empty() => Handshake::optional(Vec::new()),
            Self::Optional { hint_pem } => Handshake::optional(vec![fixed(hint_pem)?]),
            Self::Judged(trust) => Handshake::optional(vec![trust.clone()]),
            Self::JudgedByAny(trusts) => Handshake::optional(trusts.clone()),
            Self::Verified(trust) => Handshake::required(trust.clone()),
            Self::Required { ca_pem } => Handshake::required(fixed(ca_pem)?),
        };
        Ok(verifier)
    }
}

/// A server's configuration; `protocols` are ALPN names in order of preference.
///
/// # Errors
/// When a bundle cannot be used.
pub fn server_config(
    certificate: Arc<ServingCertificate>,
    clients: &Clients,
    protocols: &[&str],
) -> Result<Arc<ServerConfig>, Error> {
    server_config_with(certificate, clients, protocols, &TlsOptions::default())
}

/// Like [`server_config`], with restricted TLS versions and cipher suites.
///
/// # Errors
/// When a bundle cannot be used.
pub fn server_config_with(
    certificate: Arc<ServingCertificate>,
    clients: &Clients,
    protocols: &[&str],
    options: &TlsOptions,
) -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(Arc::new(options.provider()))
        .with_protocol_versions(options.versions())
        .map_err(|error| unusable("provider")(&error))?;
    let mut config = builder.with_client_cert_verifier(clients.verifier()?).with_cert_resolver(certificate);
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    // Resumption would skip the client's certificate; sessions are long and few, so nothing is lost.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// A client's configuration.
///
/// # Errors
/// When a bundle or the certificate cannot be used.
pub fn client_config(
    ca_pem: &str,
    certificate: Option<&Leaf>,
    protocols: &[&str],
) -> Result<Arc<ClientConfig>, Error> {
    let trust = ServerTrust::new(complete_roots(ca_pem)?);
    let certificate = certificate.map(ServingCertificate::new).transpose()?;
    Ok(Arc::new(trust.client_config(certificate.map(|own| own as Arc<dyn ResolvesClientCert>), protocols)))
}

/// A client's configuration that can be replaced; new connections are made with the new one.
#[derive(Debug)]
pub struct ClientTls(Reloading<Arc<ClientConfig>>);

impl ClientTls {
    /// Begins with `config`.
    pub fn new(config: Arc<ClientConfig>) -> Arc<Self> {
        Arc::new(Self(Reloading::fixed(config)))
    }

    /// Uses what `load` returns, which is [reloaded](Reloading::new) when its files change.
    ///
    /// # Errors
    /// The first call fails.
    pub fn reloading<E: Display + 'static>(
        load: impl Fn(&mut Files) -> Result<Arc<ClientConfig>, E> + Send + 'static,
    ) -> Result<Arc<Self>, E> {
        Ok(Arc::new(Self(Reloading::new(load)?)))
    }

    /// Uses `config` from now on.
    pub fn replace(&self, config: Arc<ClientConfig>) {
        self.0.replace(config);
    }

    /// The configuration for new connections.
    pub fn current(&self) -> Arc<ClientConfig> {
        self.0.current()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::{Authority, CaBundle, Identity};

    #[test]
    fn client_certificate_is_verified_by_ca_usage_and_validity() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let now: jiff::Timestamp = "2026-05-01T00:00:00Z".parse().expect("a timestamp");
        let (ca, _) = Authority::ensure(directory.path(), "ca", "ca", now).expect("authority");
        let (other, _) = Authority::ensure(directory.path(), "other", "other", now).expect("authority");
        let trust = ClientTrust::new(ca.certificate_pem()).expect("trust");
        let verdict = |authority: &Authority, identity: &Identity, at: i64| {
            let leaf = authority.issue(identity, Duration::from_secs(3600), now).expect("leaf");
            let chain = certificates(&leaf.certificate_pem).expect("chain");
            trust.verify(&chain, u64::try_from(now.as_second() + at).expect("after 1970")).is_ok()
        };
        let client = Identity::client("jane", Some("devs"));
        assert!(verdict(&ca, &client, 0));
        assert!(!verdict(&other, &client, 0), "another authority");
        assert!(!verdict(&ca, &client, 3601), "expired");
        assert!(!verdict(&ca, &Identity::server("web", ["web".to_owned()], []), 0), "a server's certificate");
        trust.replace(other.certificate_pem()).expect("another bundle");
        assert!(verdict(&other, &client, 0) && !verdict(&ca, &client, 0), "the bundle was replaced");
    }

    /// A CA named `name`, and a certificate of it for both ends of a connection.
    fn issued(directory: &Path, name: &str) -> (String, Leaf) {
        let now = jiff::Timestamp::now();
        let (ca, _) = Authority::ensure(directory, name, name, now).unwrap();
        let identity = Identity { client: true, ..Identity::server("web", ["web".to_owned()], []) };
        (ca.certificate_pem().to_owned(), ca.issue(&identity, Duration::from_secs(3600), now).unwrap())
    }

    fn read(files: &mut Files, path: &Path) -> Result<String, Error> {
        std::fs::read_to_string(files.add(path)).map_err(crate::files::io("read", path))
    }

    pub(crate) fn connects(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> bool {
        let client = rustls::ClientConnection::new(client.clone(), "web".try_into().unwrap()).unwrap();
        let server = rustls::ServerConnection::new(server.clone()).unwrap();
        let (mut from, mut to) = (rustls::Connection::from(client), rustls::Connection::from(server));
        for _ in 0..6 {
            let mut flight = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut flight).unwrap();
            }
            let mut rest = flight.as_slice();
            while !rest.is_empty() {
                to.read_tls(&mut rest).unwrap();
                if to.process_new_packets().is_err() {
                    return false;
                }
            }
            std::mem::swap(&mut from, &mut to);
        }
        !from.is_handshaking() && !to.is_handshaking()
    }

    #[test]
    fn a_new_pair_is_served_only_once_it_is_complete_and_matches() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| issued(directory.path(), name));
        let paths = ["crt", "key"].map(|name| directory.path().join(name));
        let write = |certificate: &str, key: &str| {
            std::fs::write(&paths[0], certificate).unwrap();
            std::fs::write(&paths[1], key).unwrap();
        };
        write(&old.1.certificate_pem, &old.1.key_pem);
        let [certificate, key] = paths.clone();
        let shown = ServingCertificate::reloading(move |files| {
            Ok::<_, Error>(Leaf { certificate_pem: read(files, &certificate)?, key_pem: read(files, &key)? })
        });
        let shown = shown.unwrap();
        let server = server_config(shown.clone(), &Clients::Anonymous, &[]).unwrap();
        let served = |certificate: &str, key: &str| {
            write(certificate, key);
            shown.0.expire();
            [&old, &new].map(|(ca, _)| connects(&client_config(ca, None, &[]).unwrap(), &server))
        };
        assert_eq!(served(&new.1.certificate_pem, &old.1.key_pem), [true, false], "mismatched");
        assert_eq!(served(&new.1.certificate_pem[..200], &new.1.key_pem), [true, false], "cut off");
        assert_eq!(served(&new.1.certificate_pem, &new.1.key_pem), [false, true]);
    }

    #[test]
    fn a_client_of_a_removed_ca_is_refused_and_the_new_ca_is_advertised() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| issued(directory.path(), name));
        let path = directory.path().join("ca");
        std::fs::write(&path, &old.0).unwrap();
        let file = path.clone();
        let trust = Arc::new(ClientTrust::reloading(move |files| read(files, &file)).unwrap());
        let shown = ServingCertificate::new(&old.1).unwrap();
        let server = server_config(shown, &Clients::Verified(trust.clone()), &[]).unwrap();
        let optional = Handshake::optional(vec![trust.clone()]);
        let accepted = |bundle: &str| {
            std::fs::write(&path, bundle).unwrap();
            trust.0.expire();
            [Some(&old.1), Some(&new.1), None]
                .map(|leaf| connects(&client_config(&old.0, leaf, &[]).unwrap(), &server))
        };
        let advertised = || format!("{:?}", optional.root_hint_subjects());
        let subjects = |pem: &str| {
            let mut roots = rustls::RootCertStore::empty();
            roots.add_parsable_certificates(certificates(pem).unwrap());
            format!("{:?}", roots.subjects())
        };
        assert_eq!(accepted(&format!("{}{}", new.0, &old.0[..200])), [true, false, false], "cut off");
        assert_eq!(advertised(), subjects(&old.0));
        assert_eq!(accepted(&format!("{}{}", new.0, old.0)), [true, true, false]);
        assert_eq!(accepted(&new.0), [false, true, false]);
        assert_eq!(advertised(), subjects(&new.0));
    }

    #[test]
    fn a_server_of_a_removed_ca_is_refused_although_it_offers_resumption() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| issued(directory.path(), name));
        let path = directory.path().join("ca");
        std::fs::write(&path, &old.0).unwrap();
        let file = path.clone();
        let bundle = CaBundle::reloading(move |files| read(files, &file)).unwrap();
        let mut client = client_config(&old.0, None, &[]).unwrap();
        bundle.verify_servers_of(Arc::make_mut(&mut client));
        let servers = [&old, &new].map(|(_, leaf)| {
            let builder = ServerConfig::builder_with_provider(provider());
            let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
            Arc::new(builder.with_cert_resolver(ServingCertificate::new(leaf).unwrap()))
        });
        assert!(connects(&client, &servers[0]));
        std::fs::write(&path, "").unwrap();
        bundle.0.expire();
        assert!(connects(&client, &servers[0]), "an empty file is not used");
        std::fs::write(&path, &new.0).unwrap();
        bundle.0.expire();
        assert!(!connects(&client, &servers[0]) && connects(&client, &servers[1]));
    }
}
