//! Makes PKCS#10 certificate signing requests (CSRs), and parses them for the names they request.

use std::net::IpAddr;

use rcgen::IsCa;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use crate::authority::generate;
use crate::der;
use crate::error::Error;
use crate::key::{KeyError, PrivateKey};
use crate::leaf::Identity;
use crate::signing::signature_algorithm;
use crate::x509::address;

/// The names in a CSR. The CSR's signature is verified only when a certificate is issued for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestedNames {
    /// Common name.
    pub common_name: String,
    /// Organisations.
    pub organizations: Vec<String>,
    /// DNS names among the alternative names.
    pub dns_names: Vec<String>,
    /// Addresses among them.
    pub addresses: Vec<IpAddr>,
    /// Email addresses among them.
    pub emails: Vec<String>,
    /// URIs among them. Alternative names of yet other types are never signed.
    pub uris: Vec<String>,
}

/// Parses a CSR in PEM.
///
/// # Errors
/// It is not a valid CSR, or its subject is ambiguous.
pub fn requested_names(pem: &[u8]) -> Result<RequestedNames, Error> {
    parse(pem).map(|(_, names)| names)
}

/// The DER and the names of a CSR. Approval and signing both read it here, so that what is signed is what was checked.
pub(crate) fn parse(pem: &[u8]) -> Result<(Vec<u8>, RequestedNames), Error> {
    let wrong = |what: &str| Error::Request(what.to_owned());
    let der = crate::pem::blocks(pem).into_iter().next().ok_or_else(|| wrong("not PEM-encoded"))?.der;
    let (_, request) =
        X509CertificationRequest::from_der(&der).map_err(|_| wrong("not a PKCS#10 request"))?;
    let name = &request.certification_request_info.subject;
    // Parsers disagree about which of several common names counts, and a name that cannot be read cannot be checked.
    if name.iter_common_name().count() > 1 {
        return Err(wrong("the subject has more than one common name"));
    }
    let text = |value: &x509_parser::x509::AttributeTypeAndValue<'_>| {
        value.as_str().map(str::to_owned).map_err(|_| wrong("a name in the subject is not ASCII or UTF-8"))
    };
    let mut names = RequestedNames {
        common_name: name.iter_common_name().next().map(text).transpose()?.unwrap_or_default(),
        organizations: name.iter_organization().map(text).collect::<Result<_, _>>()?,
        ..RequestedNames::default()
    };
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(alternative) = extension else { continue };
        for name in &alternative.general_names {
            match name {
                GeneralName::DNSName(name) => names.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(octets) => match address(octets) {
                    Some(address) => names.addresses.push(address),
                    None => return Err(wrong("invalid IP address in the subject alternative names")),
                },
                GeneralName::RFC822Name(email) => names.emails.push((*email).to_owned()),
                GeneralName::URI(uri) => names.uris.push((*uri).to_owned()),
                _ => {}
            }
        }
    }
    Ok((der.clone(), names))
}

/// Generates a key and a CSR for an identity. Returns the CSR and the key, both in PEM.
///
/// # Errors
/// A name is not valid in a certificate.
pub fn certificate_request(identity: &Identity) -> Result<(String, String), Error> {
    let key = generate(&identity.common_name)?;
    let failed = |source| Error::Make { subject: identity.common_name.clone(), source };
    let mut params = identity.params().map_err(failed)?;
    // Key usages are passed separately from the request, and the signer decides on them.
    params.is_ca = IsCa::NoCa;
    params.key_usages.clear();
    params.extended_key_usages.clear();
    let request = params.serialize_request(&key).and_then(|request| request.pem()).map_err(failed)?;
    Ok((request, key.to_pem()))
}

/// A CSR in DER without a subject or attributes. It only proves that its sender has the key.
///
/// # Errors
/// The key cannot sign.
pub fn stub_request(key: &PrivateKey) -> Result<Vec<u8>, KeyError> {
    const NO_ATTRIBUTES: &[u8] = &[0xa0, 0];
    let (version, subject) = (der::unsigned(&[]), der::sequence(&[]));
    let body = der::sequence(&[&version, &subject, &key.public().to_spki(), NO_ATTRIBUTES]);
    let algorithm = signature_algorithm(key).ok_or(KeyError::Sign)?;
    let signature = key.sign(key.default_scheme(), &body)?;
    Ok(der::sequence(&[&body, &algorithm, &der::bits(&signature)]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    #[test]
    fn csr_subject_and_sans_are_parsed() {
        let key = KeyPair::generate().expect("key");
        let mut params =
            CertificateParams::new(vec!["a.example".to_owned(), "192.0.2.1".to_owned()]).expect("names");
        params.subject_alt_names.push(SanType::Rfc822Name("a@b.example".try_into().expect("ascii")));
        params.distinguished_name.push(DnType::CommonName, "system:node:a");
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        let pem = params.serialize_request(&key).expect("request").pem().expect("pem");
        let names = requested_names(pem.as_bytes()).expect("a request");
        assert_eq!((names.common_name.as_str(), names.emails.len()), ("system:node:a", 1));
        assert_eq!(
            (names.dns_names, names.addresses),
            (vec!["a.example".into()], vec![[192, 0, 2, 1].into()])
        );
        assert_eq!(names.organizations, ["system:nodes"]);
        let (pem, _) = certificate_request(&Identity::client("u", Some("g"))).expect("a request");
        let names = requested_names(pem.as_bytes()).expect("a request");
        assert_eq!(
            (names.common_name.as_str(), names.organizations, names.addresses),
            ("u", vec!["g".to_owned()], Vec::new())
        );
        for nonsense in [&b""[..], b"-----BEGIN X-----", b"\xff\xff"] {
            assert!(requested_names(nonsense).is_err());
        }
    }

    #[test]
    fn a_stub_request_proves_a_generated_key_of_each_type() {
        use crate::key::{Curve, KeyType, PublicKey};
        let others = [KeyType::Rsa(2048), KeyType::Ed25519];
        for key_type in Curve::ALL.map(KeyType::Ecdsa).into_iter().chain(others) {
            let key = PrivateKey::generate_of(key_type).expect("a key");
            let found = match key.public() {
                PublicKey::Rsa { modulus, .. } => KeyType::Rsa(modulus.len() * 8),
                PublicKey::Ecdsa(curve, _) => KeyType::Ecdsa(*curve),
                PublicKey::Ed25519(_) => KeyType::Ed25519,
            };
            assert_eq!(found, key_type);
            let request = stub_request(&key).expect("a request");
            crate::x509::check_request_signature(&request).expect("a valid signature");
            let (_, parsed) = X509CertificationRequest::from_der(&request).expect("PKCS#10");
            let loaded = PrivateKey::from_pem(key.to_pem().as_bytes()).expect("PKCS#8");
            assert_eq!(parsed.certification_request_info.subject_pki.raw, loaded.public().to_spki());
        }
    }
}
