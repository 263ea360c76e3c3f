//! The CAs behind the controller manager's CertificateSigningRequest signers.

use isopod_api::keys::PREVIOUS_CERTIFICATE;
use isopod_controller_manager::certificate::{CLIENT, KUBELET_CLIENT, KUBELET_SERVING, Subject};
use isopod_controller_manager::{CertificateSigner, SignerError};
use isopod_pki::reload::Reloading;
use isopod_pki::{Authority, RequestedUsage, possession};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A CA, which follows its files if flags name them.
pub(crate) type SigningCa = Arc<Reloading<Arc<Authority>>>;

/// The CA of each signer.
#[derive(Default)]
pub(crate) struct SigningCas {
    /// For API client certificates.
    pub(crate) client: Option<SigningCa>,
    /// For kubelet client certificates.
    pub(crate) kubelet_client: Option<SigningCa>,
    /// For kubelet serving certificates.
    pub(crate) kubelet_serving: Option<SigningCa>,
}

impl SigningCas {
    fn of(&self, signer: &str) -> Option<Arc<Authority>> {
        let ca = match signer {
            CLIENT => &self.client,
            KUBELET_CLIENT => &self.kubelet_client,
            KUBELET_SERVING => &self.kubelet_serving,
            _ => return None,
        };
        ca.as_ref().map(|ca| ca.current())
    }
}

impl CertificateSigner for SigningCas {
    fn subject(&self, request: &[u8]) -> Result<Subject, SignerError> {
        let names = isopod_pki::requested_names(request)?;
        Ok(Subject {
            common_name: names.common_name,
            organizations: names.organizations,
            dns_names: names.dns_names,
            addresses: names.addresses,
            emails: names.emails,
            uris: names.uris,
        })
    }

    fn expiry(&self, certificate: &[u8]) -> Option<Timestamp> {
        isopod_pki::not_after(certificate)
    }

    fn has_ca(&self, signer: &str) -> bool {
        self.of(signer).is_some()
    }

    fn proven_expiry(&self, request: &[u8], annotations: &BTreeMap<String, String>) -> Option<Timestamp> {
        let (proof, ca) = PREVIOUS_CERTIFICATE.get(annotations).zip(self.of(KUBELET_CLIENT))?;
        possession::expiry(proof).filter(|_| possession::verify(proof, request, ca.certificate_pem()))
    }

    fn sign(
        &self,
        signer: &str,
        request: &[u8],
        usages: &[String],
        life: Duration,
        now: Timestamp,
    ) -> Result<String, SignerError> {
        let authority = self.of(signer).ok_or("this process does not have the signer's CA")?;
        let usages = usages.iter().map(|usage| match usage.as_str() {
            "digital signature" => Ok(RequestedUsage::DigitalSignature),
            "key encipherment" => Ok(RequestedUsage::KeyEncipherment),
            "client auth" => Ok(RequestedUsage::Client),
            "server auth" => Ok(RequestedUsage::Server),
            other => Err(SignerError::from(format!("unsupported usage {other:?}"))),
        });
        let usages = usages.collect::<Result<Vec<_>, _>>()?;
        let request = std::str::from_utf8(request).map_err(|_| "the request is not PEM")?;
        Ok(authority.sign_request(request, &usages, life, now)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_of_possession_is_read_from_either_spelling_of_its_annotation() {
        let directory = tempfile::tempdir().unwrap();
        let now = "2026-05-01T00:00:00Z".parse().unwrap();
        let config = isopod_pki::Config {
            directory: directory.path().join("pki"),
            node_name: "server".into(),
            server_names: Vec::new(),
            node_addresses: Vec::new(),
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        let ca = isopod_pki::ensure(&config, now).unwrap().client_ca;
        let node = isopod_pki::Identity::client("system:node:a", Some("system:nodes"));
        let previous = ca.issue(&node, Duration::from_secs(60), now).unwrap();
        let request = isopod_pki::certificate_request(&node).unwrap().0.into_bytes();
        let proof = possession::prove(&previous, &request).unwrap();
        let kubelet_client = Some(Arc::new(Reloading::fixed(ca)));
        let cas = SigningCas { kubelet_client, ..SigningCas::default() };
        for (key, is_read) in [
            ("isopod.io/previous-certificate", true),
            ("isopod.dev/previous-certificate", true),
            ("other", false),
        ] {
            let annotations = BTreeMap::from([(key.to_owned(), proof.clone())]);
            assert_eq!(cas.proven_expiry(&request, &annotations).is_some(), is_read, "{key}");
        }
    }
}
