//! Issues certificates for approved certificate signing requests (CSRs), as upstream's signer does.
//!
//! The certificate is encoded here, because rcgen keeps only one value of each subject attribute, and a user's groups
//! are several. Nothing but the public key is copied from the request as bytes: names are encoded again from the text
//! that the approver saw, and all other extensions and attributes are dropped.

use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;
use rcgen::{PublicKeyData as _, SigningKey};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use crate::authority::{Authority, BACKDATE, random_serial};
use crate::der::{
    BIT_STRING, GENERALIZED_TIME, INTEGER, NULL, OCTET_STRING, OID, PRINTABLE_STRING, SEQUENCE, SET,
    UTC_TIME, UTF8_STRING, element, sequence,
};
use crate::error::Error;
use crate::key::PrivateKey;
use crate::pem;
use crate::request::{self, RequestedNames};
use crate::x509::check_request_signature;

const TRUE: &[u8] = &[0x01, 0x01, 0xff];
/// `[0] INTEGER 2`: X.509 version 3.
const VERSION: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];
/// The subject attributes that are kept, by the last arc of 2.5.4.x: C, ST, L, STREET, postalCode, O, OU, CN and
/// serialNumber.
const ATTRIBUTES: [u8; 9] = [6, 8, 7, 9, 17, 10, 11, 3, 5];
/// From this lifetime on, the backdating counts towards it.
const SHORT_LIFE: Duration = Duration::from_secs(8 * 3600);

/// A key usage or extended key usage of a requested certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedUsage {
    /// The key usage "digital signature".
    DigitalSignature,
    /// The key usage "key encipherment".
    KeyEncipherment,
    /// As a client.
    Client,
    /// As a server.
    Server,
}

/// When the first certificate in PEM text expires; `None` if there is none.
pub fn not_after(pem: &[u8]) -> Option<Timestamp> {
    let (_, block) = parse_x509_pem(pem).ok()?;
    Timestamp::from_second(block.parse_x509().ok()?.validity().not_after.timestamp()).ok()
}

impl Authority {
    /// Signs a CSR (PEM, PKCS#10) that the caller has approved. The subject and alternative names are taken from it;
    /// the usages are exactly those given. The certificate, returned in PEM, does not outlive this CA.
    ///
    /// # Errors
    /// The CSR cannot be parsed, its subject is ambiguous, its signature is invalid, or this CA has expired.
    pub fn sign_request(
        &self,
        request_pem: &str,
        usages: &[RequestedUsage],
        life: Duration,
        now: Timestamp,
    ) -> Result<String, Error> {
        let invalid = |why: &str| Error::Request(why.to_owned());
        let (der, names) = request::parse(request_pem.as_bytes())?;
        let (_, request) =
            X509CertificationRequest::from_der(&der).map_err(|_| invalid("not a PKCS#10 request"))?;
        check_request_signature(&der).map_err(|_| invalid("its signature cannot be verified"))?;
        let info = &request.certification_request_info;

        let corrupt =
            || Error::Corrupt { path: self.name.as_str().into(), reason: "no certificate found".into() };
        let (_, own) = parse_x509_pem(self.certificate_pem().as_bytes()).map_err(|_| corrupt())?;
        let own = own.parse_x509().map_err(|_| corrupt())?;
        let own_end = Timestamp::from_second(own.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX);
        if now >= own_end {
            return Err(Error::Expired(self.name.clone()));
        }
        let start = now.checked_sub(BACKDATE).unwrap_or(now).max(Timestamp::UNIX_EPOCH);
        let end = if life < SHORT_LIFE { now } else { start }
            .checked_add(life)
            .map_or(own_end, |end| end.min(own_end));

        let failed = |source| Error::Make { subject: names.common_name.clone(), source };
        let key = &self.key;
        let algorithm =
            signature_algorithm(key).ok_or_else(|| failed(rcgen::Error::UnsupportedSignatureAlgorithm))?;
        let subject = subject(&info.subject);
        let body = sequence(&[
            VERSION,
            &element(INTEGER, &random_serial().to_bytes()),
            &algorithm,
            own.subject().as_raw(),
            &sequence(&[&time(start), &time(end)]),
            &element(SEQUENCE, &subject),
            info.subject_pki.raw,
            &element(0xa3, &extensions(&names, usages, self.key_id(), subject.is_empty())),
        ]);
        let signature = [vec![0], SigningKey::sign(key, &body).map_err(failed)?].concat();
        Ok(certificate_pem(&sequence(&[&body, &algorithm, &element(BIT_STRING, &signature)])))
    }
}

/// The AlgorithmIdentifier of the signatures that a key makes.
pub(crate) fn signature_algorithm(key: &PrivateKey) -> Option<Vec<u8>> {
    let known: [(_, &[u8], &[u8]); 4] = [
        (&rcgen::PKCS_ECDSA_P256_SHA256, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02], &[]),
        (&rcgen::PKCS_ECDSA_P384_SHA384, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03], &[]),
        (&rcgen::PKCS_RSA_SHA256, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0b], NULL),
        (&rcgen::PKCS_ED25519, &[0x2b, 0x65, 0x70], &[]),
    ];
    let (_, oid, parameters) = known.into_iter().find(|(algorithm, ..)| *algorithm == key.algorithm())?;
    Some(sequence(&[&element(OID, oid), parameters]))
}

/// RFC 5280, 4.1.2.5: two digits for the year until 2049, and four from then on.
fn time(at: Timestamp) -> Vec<u8> {
    let text = at.strftime("%Y%m%d%H%M%SZ").to_string();
    if text.as_str() < "2050" {
        element(UTC_TIME, &text.as_bytes()[2..])
    } else {
        element(GENERALIZED_TIME, text.as_bytes())
    }
}

/// The relative distinguished names of the subject, one for each value.
fn subject(requested: &X509Name<'_>) -> Vec<u8> {
    let mut names = Vec::new();
    for arc in ATTRIBUTES {
        let oid = [0x55, 0x04, arc];
        let attributes =
            requested.iter_attributes().filter(|attribute| attribute.attr_type().as_bytes() == oid);
        for text in attributes.filter_map(|attribute| attribute.as_str().ok()) {
            let is_printable = text.chars().all(|c| c.is_ascii_alphanumeric() || " '()+,-./:=?".contains(c));
            let value = element(if is_printable { PRINTABLE_STRING } else { UTF8_STRING }, text.as_bytes());
            names.extend(element(SET, &sequence(&[&element(OID, &oid), &value])));
        }
    }
    names
}

/// The extension 2.5.29.`arc`.
fn extension(arc: u8, is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = if is_critical { TRUE } else { &[] };
    sequence(&[&element(OID, &[0x55, 0x1d, arc]), critical, &element(OCTET_STRING, value)])
}

fn extensions(
    names: &RequestedNames,
    usages: &[RequestedUsage],
    issuer_key_id: &[u8],
    is_nameless: bool,
) -> Vec<u8> {
    const KEY_USAGE: u8 = 15;
    const SUBJECT_ALT_NAME: u8 = 17;
    const BASIC_CONSTRAINTS: u8 = 19;
    const AUTHORITY_KEY_ID: u8 = 35;
    const EXTENDED_KEY_USAGE: u8 = 37;
    let mut all = Vec::new();
    let bit = |usage, bit: u8| if usages.contains(&usage) { bit } else { 0 };
    let bits = bit(RequestedUsage::DigitalSignature, 0x80) | bit(RequestedUsage::KeyEncipherment, 0x20);
    if bits != 0 {
        all.extend(extension(KEY_USAGE, true, &element(BIT_STRING, &[bits.trailing_zeros() as u8, bits])));
    }
    let purposes = [(RequestedUsage::Server, 1), (RequestedUsage::Client, 2)].into_iter();
    let purposes = purposes.filter(|(usage, _)| usages.contains(usage));
    let purposes: Vec<u8> =
        purposes.flat_map(|(_, arc)| element(OID, &[0x2b, 6, 1, 5, 5, 7, 3, arc])).collect();
    if !purposes.is_empty() {
        all.extend(extension(EXTENDED_KEY_USAGE, false, &element(SEQUENCE, &purposes)));
    }
    // An empty sequence means CA:FALSE.
    all.extend(extension(BASIC_CONSTRAINTS, true, &sequence(&[])));
    if !issuer_key_id.is_empty() {
        all.extend(extension(AUTHORITY_KEY_ID, false, &sequence(&[&element(0x80, issuer_key_id)])));
    }
    let alternative = alternative_names(names);
    if !alternative.is_empty() {
        all.extend(extension(SUBJECT_ALT_NAME, is_nameless, &element(SEQUENCE, &alternative)));
    }
    element(SEQUENCE, &all)
}

/// The GeneralNames of RFC 5280, 4.2.1.6.
fn alternative_names(names: &RequestedNames) -> Vec<u8> {
    let mut all = Vec::new();
    for (tag, texts) in [(0x82, &names.dns_names), (0x81, &names.emails), (0x86, &names.uris)] {
        all.extend(texts.iter().flat_map(|text| element(tag, text.as_bytes())));
    }
    all.extend(names.addresses.iter().flat_map(|address| match address {
        IpAddr::V4(address) => element(0x87, &address.octets()),
        IpAddr::V6(address) => element(0x87, &address.octets()),
    }));
    all
}

/// A DER certificate in PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    pem::encode(pem::CERTIFICATE, der)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::self_sign;
    use rcgen::KeyPair;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, UnixTime};

    /// By OpenSSL: a P-384 key that signs with SHA-256, the subject `/O=dev+O=ops/O=qa/CN=änn`, alternative names of
    /// four types, `CA:TRUE` and a private extension.
    const REQUEST: &str = include_str!("../testdata/groups.csr");
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    fn at(time: &str) -> Timestamp {
        time.parse().unwrap()
    }

    /// A CA that is valid from 2045 to 2055.
    fn authority(key: &KeyPair) -> Authority {
        let directory = tempfile::tempdir().unwrap();
        let (cert_path, key_path) = (directory.path().join("crt"), directory.path().join("key"));
        std::fs::write(
            &cert_path,
            self_sign("ca", key, crate::authority::CA_LIFE, at("2045-01-01T00:00:00Z")).unwrap(),
        )
        .unwrap();
        std::fs::write(&key_path, key.serialize_pem()).unwrap();
        Authority::from_files(&cert_path, &key_path).unwrap()
    }

    #[test]
    fn a_certificate_has_all_groups_the_requested_key_and_only_the_given_usages() {
        let usages = [RequestedUsage::DigitalSignature, RequestedUsage::Client];
        let ca = authority(&KeyPair::generate().unwrap());
        let issued = ca.sign_request(REQUEST, &usages, YEAR, at("2046-01-01T00:00:00Z")).unwrap();
        let (_, block) = parse_x509_pem(issued.as_bytes()).unwrap();
        let certificate = block.parse_x509().unwrap();
        assert_eq!(certificate.subject().to_string(), "O=dev, O=ops, O=qa, CN=änn");
        let (der, _) = request::parse(REQUEST.as_bytes()).unwrap();
        let (_, request) = X509CertificationRequest::from_der(&der).unwrap();
        assert_eq!(certificate.public_key().raw, request.certification_request_info.subject_pki.raw);
        let key_usage = certificate.key_usage().unwrap().unwrap().value;
        assert!(key_usage.digital_signature() && !key_usage.key_encipherment());
        assert!(!certificate.basic_constraints().unwrap().unwrap().value.ca);
        assert_eq!(certificate.subject_alternative_name().unwrap().unwrap().value.general_names.len(), 4);
        assert_eq!(certificate.extensions().len(), 5);
    }

    #[test]
    fn certificates_verify_with_every_type_of_ca_key() {
        let algorithms =
            [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519];
        let rsa = KeyPair::from_pem(include_str!("../testdata/rsa-pkcs8.pem")).unwrap();
        for key in
            algorithms.map(|algorithm| KeyPair::generate_for(algorithm).unwrap()).into_iter().chain([rsa])
        {
            let (ca, now) = (authority(&key), at("2049-06-01T00:00:00Z"));
            let issued = ca.sign_request(REQUEST, &[RequestedUsage::Server], YEAR, now).unwrap();
            let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let mut roots = rustls::RootCertStore::empty();
            roots.add(der(ca.certificate_pem())).unwrap();
            let provider = rustls::crypto::ring::default_provider().into();
            let verifier =
                rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
            let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
            let name = "a.example".try_into().unwrap();
            verifier.build().unwrap().verify_server_cert(&der(&issued), &[], &name, &[], now).unwrap();
        }
    }

    #[test]
    fn certificate_expiry_follows_the_request_and_is_capped_by_the_ca() {
        let ca = authority(&KeyPair::generate().unwrap());
        let end = |hours: u64, now: &str| {
            let issued = ca.sign_request(REQUEST, &[], Duration::from_secs(hours * 3600), at(now));
            issued.map(|pem| not_after(pem.as_bytes()).unwrap())
        };
        assert_eq!(end(1, "2046-01-01T00:00:00Z").unwrap(), at("2046-01-01T01:00:00Z"));
        assert_eq!(end(8, "2046-01-01T00:00:00Z").unwrap(), at("2046-01-01T07:55:00Z"));
        assert_eq!(end(9000, "2054-06-01T00:00:00Z").ok(), not_after(ca.certificate_pem().as_bytes()));
        assert!(matches!(end(1, "2056-01-01T00:00:00Z"), Err(Error::Expired(_))));
    }

    #[test]
    fn a_request_with_a_wrong_signature_is_refused() {
        let (mut der, _) = request::parse(REQUEST.as_bytes()).unwrap();
        *der.last_mut().unwrap() ^= 1;
        let forged = certificate_pem(&der).replace("CERTIFICATE", "CERTIFICATE REQUEST");
        let signed = authority(&KeyPair::generate().unwrap()).sign_request(
            &forged,
            &[],
            YEAR,
            at("2046-01-01T00:00:00Z"),
        );
        assert_eq!(
            signed.unwrap_err().to_string(),
            "invalid certificate request: its signature cannot be verified"
        );
    }

    #[test]
    fn pem_lines_have_64_characters() {
        let want =
            format!("-----BEGIN CERTIFICATE-----\n{}\nAA==\n-----END CERTIFICATE-----\n", "A".repeat(64));
        assert_eq!(certificate_pem(&[0; 49]), want);
    }
}
