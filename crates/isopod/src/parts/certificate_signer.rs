//! The CAs behind the controller manager's CertificateSigningRequest signers.

use isopod_controller_manager::certificate::{CLIENT, KUBELET_CLIENT, KUBELET_SERVING, Subject, Usage};
use isopod_controller_manager::{CertificateSigner, SignerError};
use isopod_pki::{Authority, RequestedUsage};
use jiff::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// The CA of each signer.
#[derive(Default)]
pub(crate) struct SigningCas {
    /// For API client certificates.
    pub(crate) client: Option<Arc<Authority>>,
    /// For kubelet client certificates.
    pub(crate) kubelet_client: Option<Arc<Authority>>,
    /// For kubelet serving certificates.
    pub(crate) kubelet_serving: Option<Arc<Authority>>,
}

impl CertificateSigner for SigningCas {
    fn subject(&self, request: &[u8]) -> Result<Subject, SignerError> {
        let names = isopod_pki::requested_names(request)?;
        Ok(Subject {
            common_name: names.common_name,
            organizations: names.organizations,
            dns_names: names.dns_names,
            addresses: names.addresses,
            other_names: names.other_names,
        })
    }

    fn sign(
        &self,
        signer: &str,
        request: &[u8],
        usage: Usage,
        life: Duration,
        now: Timestamp,
    ) -> Result<Option<String>, SignerError> {
        let authority = match signer {
            CLIENT => &self.client,
            KUBELET_CLIENT => &self.kubelet_client,
            KUBELET_SERVING => &self.kubelet_serving,
            _ => &None,
        };
        let Some(authority) = authority else { return Ok(None) };
        let usage = match usage {
            Usage::Client => RequestedUsage::Client,
            Usage::Server => RequestedUsage::Server,
        };
        let request = std::str::from_utf8(request).map_err(|_| "the request is not PEM")?;
        authority.sign_request(request, &[usage], life, now).map(Some).map_err(Into::into)
    }
}
