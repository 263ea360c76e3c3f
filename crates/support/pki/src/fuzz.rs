//! Fuzz targets for certificate signing requests (CSRs) and certificates. See fuzz/README.md.
//!
//! The input is the content of a request or certificate, which the targets sign, so that it passes the signature check.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_fuzzing::{Input, Target, piece};
use jiff::Timestamp;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use x509_parser::extensions::GeneralName;

use crate::authority::{Authority, CA_LIFE, key_fingerprints, self_sign};
use crate::der::{OCTET_STRING, SEQUENCE, element, sequence};
use crate::leaf::{Leaf, Validity};
use crate::request::{RequestedNames, requested_names};
use crate::signing::{RequestedUsage, not_after};
use crate::x509::address;
use crate::{possession, tls};

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    ("csrs", |data| drop(issue(data)), request_seeds),
    ("certificates", |data| _ = is_trusted(data), certificate_seeds),
];

const NOW: Timestamp = Timestamp::constant(2_000_000_000, 0);
/// The AlgorithmIdentifier of Ed25519.
const ED25519: &[u8] = &[0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70];

/// The keys are fixed, so that a saved input means the same in every process.
static CA_KEY: LazyLock<KeyPair> = LazyLock::new(|| key(1));
static CLIENT_KEY: LazyLock<KeyPair> = LazyLock::new(|| key(2));
static CA: LazyLock<Authority> = LazyLock::new(|| {
    let certificate = self_sign("ca", &*CA_KEY, CA_LIFE, NOW).expect("a certificate");
    let path = Path::new("ca");
    Authority::from_pem((path, &certificate), (path, &CA_KEY.serialize_pem())).expect("a CA")
});

fn key(seed: u8) -> KeyPair {
    let private = element(OCTET_STRING, &element(OCTET_STRING, &[seed; 32]));
    KeyPair::try_from(sequence(&[&[2, 1, 0], ED25519, &private]).as_slice()).expect("a PKCS#8 key")
}

fn signed(content: &[u8], key: &KeyPair) -> Vec<u8> {
    let body = element(SEQUENCE, content);
    let signature = [vec![0], key.sign(&body).expect("a signature")].concat();
    sequence(&[&body, ED25519, &element(0x03, &signature)])
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// A CSR with the subject and the alternative names in the input.
fn request(input: &mut Input<'_>) -> String {
    const EXTENSION_REQUEST: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
    let subject = sequence(&[input.piece()]);
    let names = sequence(&[&[6, 3, 0x55, 0x1d, 17], &element(OCTET_STRING, &sequence(&[input.piece()]))]);
    let extensions = element(0x31, &sequence(&[&names, input.piece()]));
    let attributes = element(0xa0, &sequence(&[EXTENSION_REQUEST, &extensions]));
    let mut content = [vec![2, 1, 0], subject, CLIENT_KEY.subject_public_key_info(), attributes].concat();
    input.damage(&mut content);
    let mut der = signed(&content, &CLIENT_KEY);
    input.damage(&mut der);
    pem("CERTIFICATE REQUEST", &der)
}

/// Checks that a certificate has exactly the names that the approver saw, and is no CA. Returns it in DER.
fn issue(data: &[u8]) -> Option<Vec<u8>> {
    let request = request(&mut Input::new(data));
    let approved = requested_names(request.as_bytes());
    let issued = CA.sign_request(&request, &[RequestedUsage::Client], Duration::from_secs(3600), NOW).ok()?;
    let der = tls::certificates(&issued).expect("PEM")[0].to_vec();
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).expect("a valid certificate");
    let text =
        |value: &x509_parser::x509::AttributeTypeAndValue<'_>| value.as_str().expect("text").to_owned();
    let subject = certificate.subject();
    assert!(subject.iter_common_name().count() <= 1);
    let mut names = RequestedNames {
        common_name: subject.iter_common_name().next().map(text).unwrap_or_default(),
        organizations: subject.iter_organization().map(text).collect(),
        ..RequestedNames::default()
    };
    let alternative = certificate.subject_alternative_name().expect("valid names");
    for name in alternative.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.dns_names.push((*name).to_owned()),
            GeneralName::IPAddress(octets) => names.addresses.push(address(octets).expect("an address")),
            GeneralName::RFC822Name(email) => names.emails.push((*email).to_owned()),
            GeneralName::URI(uri) => names.uris.push((*uri).to_owned()),
            other => panic!("a name that the approver cannot see: {other:?}"),
        }
    }
    assert_eq!(Some(names), approved.ok());
    assert!(!certificate.is_ca());
    Some(der.clone())
}

/// Reads a certificate in every role. Checks that it is trusted only if the CA has signed it, and returns whether it is.
fn is_trusted(data: &[u8]) -> bool {
    static REQUEST: LazyLock<String> = LazyLock::new(|| request(&mut Input::new(&request_seeds()[0])));
    let mut input = Input::new(data);
    let is_issued = input.chance(2);
    let der = signed(input.rest(), if is_issued { &CA_KEY } else { &CLIENT_KEY });
    let leaf = Leaf { certificate_pem: pem("CERTIFICATE", &der), key_pem: CLIENT_KEY.serialize_pem() };
    let text = &leaf.certificate_pem;
    if let Ok(validity) = Validity::of(Path::new("input"), text) {
        validity.wants_renewal_as_ca("ca", NOW);
        assert!(validity.life_of_replacement(CA_LIFE, NOW) >= CA_LIFE);
        assert_eq!(key_fingerprints(text).expect("it was parsed before").len(), 1);
    }
    not_after(text.as_bytes());
    let _ = Authority::from_pem((Path::new("input"), text), (Path::new("key"), &leaf.key_pem));
    let _ = crate::x509::Roots::from_pem(text.as_bytes());
    let _ = tls::key_pair(text.as_bytes(), leaf.key_pem.as_bytes());
    let _ = crate::key::PrivateKey::from_der(data);

    let chain = [der.clone().into(), der.into()];
    let trust = tls::ClientTrust::new(CA.certificate_pem()).expect("a CA");
    let is_client = trust.verify(&chain, NOW.as_second().unsigned_abs()).is_ok();
    let proof = possession::prove(&leaf, REQUEST.as_bytes()).expect("a proof");
    let is_holder = possession::verify(&proof, REQUEST.as_bytes(), CA.certificate_pem());
    assert!(is_issued || !(is_client || is_holder), "a certificate that the CA did not sign is trusted");
    is_client && is_holder
}

fn request_seeds() -> Vec<Vec<u8>> {
    let attribute = |arc: u8, text: &str| sequence(&[&[6, 3, 0x55, 4, arc], &element(0x0c, text.as_bytes())]);
    let set = |attributes: &[Vec<u8>]| element(0x31, &attributes.concat());
    let node = [set(&[attribute(10, "system:nodes")]), set(&[attribute(3, "system:node:a")])].concat();
    let user = [set(&[attribute(10, "dev"), attribute(10, "ops")]), set(&[attribute(3, "änn")])].concat();
    let host = [element(0x82, b"a.example"), element(0x87, &[192, 0, 2, 1])].concat();
    let others =
        [element(0x81, b"a@b.example"), element(0x86, b"spiffe://a"), element(0x88, &[42, 3])].concat();
    let is_ca = sequence(&[&[6, 3, 0x55, 0x1d, 19], &element(OCTET_STRING, &sequence(&[&[1, 1, 0xff]]))]);
    vec![[piece(&node), piece(&host)].concat(), [piece(&user), piece(&others), piece(&is_ca)].concat()]
}

/// A client's certificate and a CA's, each signed by the CA and by the client.
fn certificate_seeds() -> Vec<Vec<u8>> {
    let own_ca = self_sign("ca", &*CLIENT_KEY, CA_LIFE, NOW).expect("a certificate");
    let own_ca = tls::certificates(&own_ca).expect("PEM")[0].to_vec();
    let mut seeds = Vec::new();
    for der in [issue(&request_seeds()[0]).expect("a valid request"), own_ca] {
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).expect("a valid certificate");
        let body: &[u8] = certificate.tbs_certificate.as_ref();
        // Without the tag and the length, which has its long form.
        let content = &body[2 + usize::from(body[1] & 0x7f)..];
        seeds.extend([1, 0].map(|signer| [&[signer], content].concat()));
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_csrs_do_not_panic() {
        assert!(request_seeds().iter().all(|seed| issue(seed).is_some()));
        isopod_fuzzing::run_mutations(TARGETS, "csrs", 2000);
    }

    #[test]
    fn fuzzed_certificates_do_not_panic() {
        assert!(is_trusted(&certificate_seeds()[0]));
        isopod_fuzzing::run_mutations(TARGETS, "certificates", 500);
    }
}
