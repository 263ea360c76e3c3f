//! Leaf certificates: their subject, usage and renewal time.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType,
};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::{Authority, generate, pair_paths, parse_key, set_life};
use crate::clock;
use crate::error::Error;
use crate::files::{read_text, write_private};
use crate::key::PrivateKey;
use crate::pem;
use crate::x509::Certificate;
use crate::x509::address;

/// Validity period of a leaf certificate: one year, as upstream.
pub(crate) const LEAF_LIFE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The subject, alternative names and usages of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// User name of a client.
    pub common_name: String,
    /// Group of a client.
    pub organization: Option<String>,
    /// DNS subject alternative names.
    pub dns_names: BTreeSet<String>,
    /// IP subject alternative names.
    pub addresses: BTreeSet<IpAddr>,
    /// Valid for client authentication.
    pub client: bool,
    /// Valid for server authentication.
    pub server: bool,
}

impl Identity {
    /// A client, a member of `group` when given.
    pub fn client(user: &str, group: Option<&str>) -> Self {
        Self {
            common_name: user.to_owned(),
            organization: group.map(str::to_owned),
            dns_names: BTreeSet::new(),
            addresses: BTreeSet::new(),
            client: true,
            server: false,
        }
    }

    /// A backend endpoint and its connection pool.
    pub fn server(
        common_name: &str,
        dns_names: impl IntoIterator<Item = String>,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> Self {
        Self {
            common_name: common_name.to_owned(),
            organization: None,
            dns_names: dns_names.into_iter().collect(),
            addresses: addresses.into_iter().collect(),
            client: false,
            server: true,
        }
    }

    pub(crate) fn params(&self) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::new(self.dns_names.iter().cloned().collect::<Vec<_>>())?;
        params.subject_alt_names.extend(self.addresses.iter().map(|address| SanType::IpAddress(*address)));
        params.distinguished_name = DistinguishedName::new();
        if let Some(group) = &self.organization {
            params.distinguished_name.push(DnType::OrganizationName, group.as_str());
        }
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if self.client {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        if self.server {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        Ok(params)
    }
}

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct Leaf {
    /// The certificate.
    pub certificate_pem: String,
    /// The key.
    pub key_pem: String,
}

impl std::fmt::Debug for Leaf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Leaf").finish_non_exhaustive()
    }
}

impl Leaf {
    /// Creates a self-signed certificate, for a server whose clients do not verify it.
    ///
    /// # Errors
    /// A name is not valid in a certificate.
    pub fn self_signed(identity: &Identity, life: Duration, now: Timestamp) -> Result<Self, Error> {
        let key = generate(&identity.common_name)?;
        let failed = |source| Error::Make { subject: identity.common_name.clone(), source };
        let mut params = identity.params().map_err(failed)?;
        set_life(&mut params, life, now);
        let certificate = params.self_signed(&key).map_err(failed)?;
        Ok(Leaf { certificate_pem: certificate.pem(), key_pem: key.to_pem() })
    }

    /// Whether this certificate was signed by the first CA of the bundle.
    ///
    /// # Errors
    /// Either cannot be parsed.
    pub fn is_signed_by(&self, bundle_pem: &str) -> Result<bool, Error> {
        let read = |what: &str, pem: &str| Validity::of(Path::new(what), pem);
        let authority = read("the CA", bundle_pem)?;
        Ok(read("the certificate", &self.certificate_pem)?.issuer_key_id == authority.key_id
            && has_signature_of(&self.certificate_pem, bundle_pem))
    }

    /// Loads or creates the leaf stored in `directory` as `stem.crt` and `stem.key`. Returns whether it was created.
    ///
    /// It is reissued if it expires soon, is not valid yet, was signed by another CA, has other names than requested, or
    /// does not match its key, which happens when a renewal is interrupted between the two files; and if a file is damaged.
    pub(crate) fn ensure(
        directory: &Path,
        stem: &str,
        identity: &Identity,
        authority: &Authority,
        now: Timestamp,
    ) -> Result<(Self, bool), Error> {
        let (cert_path, key_path) = pair_paths(directory, stem);
        let mut life = LEAF_LIFE;
        match Self::load(&cert_path, &key_path) {
            Ok(Some((leaf, validity, key))) => {
                let good = !validity.wants_renewal(now)
                    && validity.issuer_key_id == authority.key_id()
                    && validity.names(identity)
                    && validity.public_key == key.public().to_spki();
                if good && has_signature_of(&leaf.certificate_pem, authority.certificate_pem()) {
                    return Ok((leaf, false));
                } else if good {
                    tracing::warn!(file = %cert_path.display(), "replacing a certificate with an invalid signature");
                }
                life = validity.life_of_replacement(LEAF_LIFE, now);
            }
            Ok(None) => {}
            Err(Error::Corrupt { path, reason }) => {
                tracing::warn!(file = %path.display(), reason, "replacing a damaged certificate or key");
            }
            Err(error) => return Err(error),
        }
        let leaf = authority.issue(identity, life, now)?;
        write_private(&key_path, leaf.key_pem.as_bytes())?;
        write_private(&cert_path, leaf.certificate_pem.as_bytes())?;
        Ok((leaf, true))
    }

    fn load(cert_path: &Path, key_path: &Path) -> Result<Option<(Self, Validity, PrivateKey)>, Error> {
        let (Some(certificate_pem), Some(key_pem)) = (read_text(cert_path)?, read_text(key_path)?) else {
            return Ok(None);
        };
        let (validity, key) = (Validity::of(cert_path, &certificate_pem)?, parse_key(key_path, &key_pem)?);
        Ok(Some((Self { certificate_pem, key_pem }, validity, key)))
    }
}

/// Whether the first certificate of `pem` was signed with the key of the first of `issuer_pem`.
pub(crate) fn has_signature_of(pem: &str, issuer_pem: &str) -> bool {
    let first =
        |pem: &str| pem::blocks(pem.as_bytes()).into_iter().find(|block| block.label == pem::CERTIFICATE);
    let (Some(signed), Some(issuer)) = (first(pem), first(issuer_pem)) else { return false };
    let (Ok(signed), Ok(issuer)) = (Certificate::parse(&signed.der), Certificate::parse(&issuer.der)) else {
        return false;
    };
    signed.check_signature_by(&issuer).is_ok()
}

/// The metadata of a certificate that decides its renewal.
pub(crate) struct Validity {
    pub(crate) public_key: Vec<u8>,
    /// In DER.
    pub(crate) subject: Vec<u8>,
    pub(crate) key_id: Vec<u8>,
    pub(crate) issuer_key_id: Vec<u8>,
    /// The common name of the issuer.
    issuer: String,
    not_before: i64,
    not_after: i64,
    common_name: String,
    organization: Option<String>,
    dns_names: BTreeSet<String>,
    addresses: BTreeSet<IpAddr>,
}

impl Validity {
    pub(crate) fn of(path: &Path, pem: &str) -> Result<Self, Error> {
        let corrupt = |reason: &str| Error::Corrupt { path: path.to_owned(), reason: reason.to_owned() };
        let block = pem::blocks(pem.as_bytes()).into_iter().find(|block| block.label == pem::CERTIFICATE);
        let der = block.ok_or_else(|| corrupt("no certificate found"))?.der;
        let (_, certificate) =
            X509Certificate::from_der(&der).map_err(|_| corrupt("its certificate cannot be parsed"))?;
        let subject = certificate.subject();
        let first = |mut names: Box<
            dyn Iterator<Item = &'_ x509_parser::x509::AttributeTypeAndValue<'_>> + '_,
        >| { names.next().and_then(|name| name.as_str().ok()).map(str::to_owned) };
        let mut validity = Self {
            public_key: certificate.public_key().raw.to_vec(),
            subject: subject.as_raw().to_vec(),
            key_id: Vec::new(),
            issuer_key_id: Vec::new(),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            common_name: first(Box::new(subject.iter_common_name())).unwrap_or_default(),
            issuer: first(Box::new(certificate.issuer().iter_common_name())).unwrap_or_default(),
            organization: first(Box::new(subject.iter_organization())),
            dns_names: BTreeSet::new(),
            addresses: BTreeSet::new(),
        };
        for extension in certificate.extensions() {
            validity.read_extension(extension.parsed_extension());
        }
        Ok(validity)
    }

    fn read_extension(&mut self, extension: &ParsedExtension<'_>) {
        match extension {
            ParsedExtension::SubjectKeyIdentifier(id) => self.key_id = id.0.to_vec(),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.issuer_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec()).unwrap_or_default();
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                for name in &names.general_names {
                    match name {
                        GeneralName::DNSName(name) => {
                            self.dns_names.insert((*name).to_owned());
                        }
                        GeneralName::IPAddress(octets) => self.addresses.extend(address(octets)),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether less than a third of its validity is left, or it starts further in the future than clock skew explains.
    pub(crate) fn wants_renewal(&self, now: Timestamp) -> bool {
        let left = self.not_after - now.as_second();
        left < (self.not_after - self.not_before) / 3 || (self.is_early(now) && clock::is_set(now))
    }

    /// As [`Self::wants_renewal`], but a CA with another common name is kept until it expires.
    pub(crate) fn wants_renewal_as_ca(&self, common_name: &str, now: Timestamp) -> bool {
        self.wants_renewal(now) && (self.common_name == common_name || self.not_after <= now.as_second())
    }

    /// Whether it is a self-signed certificate for this name, even if one of its two names is damaged.
    pub(crate) fn is_root_named(&self, common_name: &str) -> bool {
        (self.common_name == common_name || self.issuer == common_name)
            && (self.issuer_key_id.is_empty() || self.issuer_key_id == self.key_id)
    }

    /// The lifetime of a certificate that replaces this one. If the clock may be behind, it ends no earlier.
    pub(crate) fn life_of_replacement(&self, usual: Duration, now: Timestamp) -> Duration {
        let left = Duration::from_secs(u64::try_from(self.not_after - now.as_second()).unwrap_or(0));
        if self.is_early(now) || !clock::is_set(now) { usual.max(left) } else { usual }
    }

    fn is_early(&self, now: Timestamp) -> bool {
        now.as_second() < self.not_before
    }

    fn names(&self, identity: &Identity) -> bool {
        self.common_name == identity.common_name
            && self.organization == identity.organization
            && self.dns_names.is_superset(&identity.dns_names)
            && self.addresses.is_superset(&identity.addresses)
    }
}
