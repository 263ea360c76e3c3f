//! Verifies the signature of a new CertificateSigningRequest, which proves that the requester has the private key.
//! Signers outside the cluster rely on this, as upstream does it in validation.
//!
//! A signature that `ring` cannot check, with P-521 or with RSA below 2048 bits, is left to the signer.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::status::Status;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;

use crate::layers::Rollbacks;
use crate::registry::hooks::Hook;

const GROUP: &str = "certificates.k8s.io";
/// The length of a signature with the shortest RSA key that can be verified.
const RSA_BYTES_MIN: usize = 256;

/// The hook that verifies CSRs.
pub(crate) struct SignatureCheck;

#[async_trait]
impl Hook for SignatureCheck {
    fn resource(&self) -> (&'static str, &'static str) {
        (GROUP, "certificatesigningrequests")
    }

    async fn allocate(
        &self,
        new: &mut Value,
        old: Option<&Value>,
        _: &mut Rollbacks,
        _: bool,
    ) -> Result<(), Status> {
        // The spec cannot change.
        if old.is_some() {
            return Ok(());
        }
        let pem = STANDARD.decode(new["spec"]["request"].as_str().unwrap_or_default()).unwrap_or_default();
        let block = x509_parser::pem::parse_x509_pem(&pem).map(|(_, block)| block.contents);
        let Some(detail) = fault(&block.unwrap_or_default()) else { return Ok(()) };
        let error = Error::invalid(&Path::new("spec.request"), new["spec"]["request"].clone(), detail);
        let name = new["metadata"]["name"].as_str().unwrap_or_default();
        Err(Status::invalid(GROUP, "CertificateSigningRequest", name, &[error]))
    }
}

/// Why a request in DER is invalid, if it is.
fn fault(der: &[u8]) -> Option<&'static str> {
    let Ok((_, request)) = X509CertificationRequest::from_der(der) else {
        return Some("x509: malformed certificate request");
    };
    let is_rsa = matches!(request.certification_request_info.subject_pki.parsed(), Ok(PublicKey::RSA(_)));
    let is_short = is_rsa && request.signature_value.data.len() < RSA_BYTES_MIN;
    let is_wrong = matches!(request.verify_signature(), Err(X509Error::SignatureVerificationError));
    (is_wrong && !is_short).then_some("x509: the signature of the certificate request is invalid")
}
