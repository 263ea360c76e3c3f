//! Client certificate authentication: the common name is the user, and the organizations are the groups.
//!
//! The chain is checked on every request, to catch certificates that expire during a long connection. The result is
//! cached for a minute or until the CAs change, since verification costs more than the rest of a request.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::identity::UserInfo;
use isopod_client::Clock;
use isopod_pki::tls::{ClientTrust, HandshakeLog};
use isopod_pki::x509::Certificate;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use super::foreign_page;
use super::groups::with_authenticated_group;
use crate::layers::{Authenticated, AuthenticationError, Authenticator, PeerCertificates};
use crate::metrics::CERTIFICATE_EXPIRATION;

/// How long a verified chain is cached; this bounds how late its expiry is noticed.
const CACHE_TTL_SECONDS: i64 = 60;
/// Maximum number of cached chains; beyond it the cache is cleared. Each connection may have its own.
const CACHE_ENTRIES_MAX: usize = 2 * crate::limits::CONNECTIONS_MAX;

/// Verifies certificate chains against one CA bundle and caches the results.
pub(super) struct Verifier {
    trust: Arc<ClientTrust>,
    clock: Arc<dyn Clock>,
    verified: Mutex<Verified>,
}

/// Verified subjects by chain digest, with the expiry of the cache entry and the CA bundle that it is valid for.
type Verified = HashMap<[u8; 32], (Arc<Subject>, i64, Arc<str>)>;

/// The subject of a certificate.
pub(super) struct Subject {
    pub(super) common_name: String,
    organizations: Vec<String>,
    uid: String,
    fingerprint: String,
    /// The expiry of the certificate, in Unix seconds.
    expiry: i64,
}

/// The extra key for the credential ID, and the prefix of a certificate's ID.
pub(super) const CREDENTIAL: &str = "authentication.kubernetes.io/credential-id";
const FINGERPRINT: &str = "X509SHA256=";

/// Upstream's OID for the user's UID in a certificate: 1.3.6.1.4.1.57683.2.
const UID_OID: &[u8] = &[0x2b, 6, 1, 4, 1, 0x83, 0xc2, 0x53, 2];

/// A stranger chooses the name.
const NAME_CHARS_LOGGED_MAX: usize = 100;
/// Bounds the log of refused client certificates, which pass the handshake and get a 401.
static REFUSALS: HandshakeLog = HandshakeLog::new("API server");

impl Verifier {
    pub(super) fn new(trust: Arc<ClientTrust>, clock: Arc<dyn Clock>) -> Self {
        Self { trust, clock, verified: Mutex::default() }
    }

    /// Returns the subject if the chain leads to a trusted CA.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'static>],
    ) -> Result<Arc<Subject>, AuthenticationError> {
        let now = self.clock.now().as_second();
        let mut digest = Sha256::new();
        chain.iter().for_each(|certificate| digest.update(certificate));
        let digest: [u8; 32] = digest.finalize().into();
        let bundle = self.trust.pem();
        if let Some((subject, until, trusted)) = self.verified.lock().get(&digest)
            && Arc::ptr_eq(trusted, &bundle)
            && now < *until
        {
            return Ok(subject.clone());
        }
        let seconds = u64::try_from(now).unwrap_or(0);
        self.trust.verify(chain, seconds).map_err(|error| AuthenticationError::new(error.to_string()))?;
        let subject = Arc::new(subject_of(chain)?);
        let mut verified = self.verified.lock();
        if verified.len() >= CACHE_ENTRIES_MAX {
            verified.clear();
        }
        verified.insert(digest, (subject.clone(), (now + CACHE_TTL_SECONDS).min(subject.expiry), bundle));
        Ok(subject)
    }
}

fn subject_of(chain: &[CertificateDer<'static>]) -> Result<Subject, AuthenticationError> {
    let unreadable = || AuthenticationError::new("x509: certificate cannot be parsed".into());
    let leaf = chain.first().ok_or_else(unreadable)?;
    let certificate = Certificate::parse(leaf).map_err(|_| unreadable())?;
    let name = &certificate.subject;
    let uid = match name.values(UID_OID)[..] {
        [] => String::new(),
        [uid] if !uid.is_empty() => uid.to_owned(),
        _ => {
            return Err(AuthenticationError::new("x509: expected one UID that is a non-empty string".into()));
        }
    };
    let hex = format!("{:x}", Sha256::digest(leaf));
    let subject = Subject {
        common_name: name.common_name().to_owned(),
        organizations: name.organizations().into_iter().map(str::to_owned).collect(),
        uid,
        fingerprint: hex,
        expiry: certificate.not_after,
    };
    Ok(subject)
}

/// The expiry of the client certificate, in Unix seconds.
pub(crate) fn end(peer: &PeerCertificates) -> Option<i64> {
    Some(Certificate::parse(peer.0.first()?).ok()?.not_after)
}

/// Whether the user was authenticated by a certificate, and not by a token derived from one.
pub(crate) fn has_named(user: &UserInfo) -> bool {
    let credentials = user.extra.get(CREDENTIAL);
    credentials.is_some_and(|all| all.iter().any(|credential| credential.starts_with(FINGERPRINT)))
}

/// Authenticates by client certificate.
pub(super) struct ClientCertificate(Verifier);

impl ClientCertificate {
    pub(super) fn new(trust: Arc<ClientTrust>, clock: Arc<dyn Clock>) -> Self {
        Self(Verifier::new(trust, clock))
    }
}

#[async_trait]
impl Authenticator for ClientCertificate {
    fn name(&self) -> &'static str {
        "x509"
    }

    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        peer: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError> {
        if peer.0.is_empty() {
            return Ok(None);
        }
        if foreign_page::is_cross_origin(parts) {
            return Err(AuthenticationError::new("x509: a browser asks for a page of another origin".into()));
        }
        let subject = self.0.verify(&peer.0).inspect_err(|error| {
            if let Some(suppressed) = REFUSALS.admit(std::time::Instant::now()) {
                let name = subject_of(&peer.0).map(|subject| subject.common_name).unwrap_or_default();
                let name: String = name.chars().take(NAME_CHARS_LOGGED_MAX).collect();
                tracing::info!(?name, %error, suppressed, "refused a client certificate");
            }
        })?;
        CERTIFICATE_EXPIRATION.observe((subject.expiry - self.0.clock.now().as_second()) as f64);
        if subject.common_name.is_empty() {
            return Ok(None);
        }
        let groups = subject.organizations.clone();
        let credential = format!("{FINGERPRINT}{}", subject.fingerprint);
        let user = UserInfo {
            name: subject.common_name.clone(),
            uid: subject.uid.clone(),
            groups,
            extra: [(CREDENTIAL.to_owned(), vec![credential])].into(),
        };
        Ok(Some(with_authenticated_group(user).into()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use isopod_client::ManualClock;
    use isopod_pki::tls::certificates;

    use super::*;
    use crate::authn::tests_support::{parts, pki};

    #[tokio::test]
    async fn client_certificate_maps_to_user_and_groups_until_it_expires() {
        let (pki, now) = pki();
        let clock = Arc::new(ManualClock::new(now));
        let trust = Arc::new(ClientTrust::new(pki.client_ca.certificate_pem()).expect("a CA"));
        let authenticator = ClientCertificate::new(trust, clock.clone());
        let identity = isopod_pki::Identity::client("jane", Some("devs"));
        let leaf = pki.client_ca.issue(&identity, Duration::from_secs(30), now).expect("leaf");
        let peer = PeerCertificates(certificates(&leaf.certificate_pem).expect("chain").into());
        let ask = || authenticator.authenticate_now(&peer);
        let user = ask().await.expect("trusted").expect("named").user;
        assert_eq!(
            (user.name.as_str(), &user.groups[..]),
            ("jane", &["devs".to_owned(), "system:authenticated".into()][..])
        );
        clock.advance(Duration::from_secs(31));
        assert!(ask().await.is_err(), "expired during the connection");
        let foreign =
            PeerCertificates(certificates(&pki.kubelet_serving.certificate_pem).expect("chain").into());
        assert!(authenticator.authenticate_now(&foreign).await.is_err(), "another authority");
        let none = authenticator.authenticate_now(&PeerCertificates::default()).await;
        assert!(none.expect("no error").is_none());
    }

    #[test]
    fn a_cached_client_is_refused_once_its_ca_is_removed() {
        let (pki, now) = pki();
        let trust = Arc::new(ClientTrust::new(pki.client_ca.certificate_pem()).unwrap());
        let verifier = Verifier::new(trust.clone(), Arc::new(ManualClock::new(now)));
        let chain = certificates(&pki.admin.certificate_pem).unwrap();
        assert!(verifier.verify(&chain).is_ok());
        trust.replace(pki.etcd_ca.certificate_pem()).unwrap();
        assert!(verifier.verify(&chain).is_err());
    }

    #[test]
    fn last_common_name_is_used_and_an_empty_uid_is_refused() {
        let subject = |oid: &[u64], value: &str| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, "first");
            params.distinguished_name.push(rcgen::DnType::CustomDnType(oid.to_vec()), value);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            subject_of(&[certificate.der().clone()]).ok().map(|subject| (subject.common_name, subject.uid))
        };
        let uid = [1, 3, 6, 1, 4, 1, 57683, 2];
        assert_eq!(subject(&[2, 5, 4, 3], "last"), Some(("last".into(), String::new())));
        assert_eq!(subject(&uid, "7"), Some(("first".into(), "7".into())));
        assert_eq!(subject(&uid, ""), None);
    }

    impl ClientCertificate {
        async fn authenticate_now(
            &self,
            peer: &PeerCertificates,
        ) -> Result<Option<Authenticated>, AuthenticationError> {
            self.authenticate(&parts(&[]), peer).await
        }
    }
}
