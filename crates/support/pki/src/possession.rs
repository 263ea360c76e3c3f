//! Proves that a CSR comes from the holder of an earlier certificate for the same name, even an expired one.
//!
//! A join token alone does not get a certificate for a Node that is Ready. A Node stays Ready for a while after its
//! machine stops, and after a whole cluster was off, so the machine itself adds this proof: its earlier certificate, and
//! a signature of the CSR with that certificate's key. The CSR has the name and the new public key, so a copied proof
//! only gets another certificate for a key that the copier lacks.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rcgen::SigningKey;

use crate::authority::parse_key;
use crate::error::Error;
use crate::leaf::Leaf;
use crate::request::requested_names;
use crate::tls::certificates;
use crate::x509::{Certificate, Purpose};

/// What is signed. Its first line keeps it apart from TLS handshakes, which the key also signs.
fn message(request_pem: &[u8]) -> Vec<u8> {
    [b"isopod certificate request\n", request_pem].concat()
}

/// The proof for one CSR.
///
/// # Errors
/// The earlier certificate or its key cannot be used.
pub fn prove(previous: &Leaf, request_pem: &[u8]) -> Result<String, Error> {
    let subject = "the previous certificate";
    let key = parse_key(Path::new(subject), &previous.key_pem)?;
    let signature = SigningKey::sign(&key, &message(request_pem));
    let signature = signature.map_err(|source| Error::Make { subject: subject.to_owned(), source })?;
    let chain = certificates(&previous.certificate_pem)?;
    Ok(format!("{}.{}", STANDARD.encode(&chain[0]), STANDARD.encode(signature)))
}

/// Whether the proof was made for this CSR, with a client certificate that a CA of the bundle issued for its subject.
pub fn verify(proof: &str, request_pem: &[u8], ca_bundle_pem: &str) -> bool {
    let verified = || {
        let (certificate, signature) = proof.split_once('.')?;
        let (der, signature) = (STANDARD.decode(certificate).ok()?, STANDARD.decode(signature).ok()?);
        let previous = Certificate::parse(&der).ok()?;
        let has_issued =
            |ca: &[u8]| Certificate::parse(ca).is_ok_and(|ca| previous.check_signature_by(&ca).is_ok());
        let is_issued = certificates(ca_bundle_pem).ok()?.iter().any(|ca| has_issued(ca));
        let is_signed =
            is_issued && previous.public_key.as_ref()?.has_signed(&message(request_pem), &signature);
        let requested = requested_names(request_pem).ok()?;
        let name = previous.subject.common_name();
        let has_names = !name.is_empty()
            && name == requested.common_name
            && previous.subject.organizations() == requested.organizations;
        Some(is_signed && has_names && previous.lists(Purpose::Client))
    };
    verified() == Some(true)
}

/// When the certificate in a proof expires. It means nothing unless the proof is [verified](verify).
pub fn expiry(proof: &str) -> Option<Timestamp> {
    let der = STANDARD.decode(proof.split_once('.')?.0).ok()?;
    let not_after = Certificate::parse(&der).ok()?.not_after;
    Timestamp::from_second(not_after).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Authority, Identity, certificate_request};

    #[test]
    fn proof_needs_the_key_of_a_ca_issued_certificate_for_the_same_name() {
        let directory = tempfile::tempdir().unwrap();
        let long_ago = "2001-01-01T00:00:00Z".parse().unwrap();
        let [ca, other] =
            ["ca", "other"].map(|stem| Authority::ensure(directory.path(), stem, "ca", long_ago).unwrap().0);
        let node = |name: &str| Identity::client(&format!("system:node:{name}"), Some("system:nodes"));
        let issue = |ca: &Authority, name| ca.issue(&node(name), Duration::from_secs(60), long_ago).unwrap();
        let [request, second] = [(); 2].map(|()| certificate_request(&node("a")).unwrap().0.into_bytes());
        let holds = |leaf: &Leaf, checked: &[u8]| {
            verify(&prove(leaf, &request).unwrap(), checked, ca.certificate_pem())
        };
        let own = issue(&ca, "a");
        assert!(holds(&own, &request));
        assert!(!holds(&own, &second), "another request");
        assert!(!holds(&issue(&ca, "b"), &request), "another node");
        assert!(!holds(&issue(&other, "a"), &request), "another CA");
        assert!(!holds(&Leaf { key_pem: issue(&ca, "a").key_pem, ..own }, &request), "another key");
        assert!(!verify("", &request, ca.certificate_pem()) && !verify("AA==.AA==", &request, ""));
    }

    #[test]
    fn proof_needs_a_client_certificate_with_the_requested_group() {
        let directory = tempfile::tempdir().unwrap();
        let now = "2001-01-01T00:00:00Z".parse().unwrap();
        let ca = Authority::ensure(directory.path(), "ca", "ca", now).unwrap().0;
        let node = Identity::client("system:node:a", Some("system:nodes"));
        let request = certificate_request(&node).unwrap().0.into_bytes();
        let holds = |identity: &Identity| {
            let leaf = ca.issue(identity, Duration::from_secs(60), now).unwrap();
            let proof = prove(&leaf, &request).unwrap();
            assert_eq!(expiry(&proof), crate::not_after(leaf.certificate_pem.as_bytes()));
            verify(&proof, &request, ca.certificate_pem())
        };
        assert!(holds(&node));
        assert!(!holds(&Identity::client("system:node:a", None)), "a user of that name");
        assert!(!holds(&Identity { client: false, server: true, ..node.clone() }), "a serving certificate");
    }
}
