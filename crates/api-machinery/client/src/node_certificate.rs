//! Requests and stores a node's certificates, for the kubelet and for an agent that joins before its kubelet runs.

use crate::Api;
use isopod_api::keys::PREVIOUS_CERTIFICATE;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::certificates::{CertificateSigningRequest, CertificateSigningRequestSpec, KeyUsage};
use isopod_api::view::meta::ObjectMeta;
use isopod_backoff::Backoff;
use isopod_pki::{Identity, Leaf, possession};
use kube::api::PostParams;
use std::path::Path;
use std::time::Duration;
use tracing::info;

/// File name of the client certificate and its key.
pub const CLIENT_FILE: &str = "kubelet-client-current.pem";
/// File name of the serving certificate and its key.
pub const SERVING_FILE: &str = "kubelet-server-current.pem";

/// Initial and maximum interval between polls of a CSR, and the overall timeout. Automatic approval is immediate, but
/// manual approval is slow.
const POLL: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_secs(2);
const ISSUE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Why a certificate could not be obtained or stored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A key cannot be created or stored.
    #[error(transparent)]
    Keys(#[from] isopod_pki::Error),
    /// An API request failed.
    #[error("{operation}")]
    Api {
        /// The failed operation.
        operation: &'static str,
        /// The client's error.
        #[source]
        source: kube::Error,
    },
    /// The CSR was denied, failed, or was not approved in time.
    #[error("request {request} {answer}")]
    NotIssued {
        /// The name of the CSR.
        request: String,
        /// The outcome.
        answer: String,
    },
}

/// The cluster's CA bundles. The first certificate of each is the signing CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaBundles {
    /// The client CAs that the API server and the kubelet trust.
    pub client: String,
    /// The CAs of the API server's and the kubelets' serving certificates.
    pub serving: String,
}

/// What a kubelet certificate is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Authenticating to the API server.
    Client,
    /// Serving the kubelet's HTTPS API.
    Serving,
}

impl Purpose {
    fn signer(self) -> &'static str {
        match self {
            Purpose::Client => "kubernetes.io/kube-apiserver-client-kubelet",
            Purpose::Serving => "kubernetes.io/kubelet-serving",
        }
    }

    fn usage(self) -> KeyUsage {
        match self {
            Purpose::Client => KeyUsage::ClientAuth,
            Purpose::Serving => KeyUsage::ServerAuth,
        }
    }
}

/// Creates a CertificateSigningRequest and waits for the certificate.
///
/// # Errors
/// The API request fails, or the CSR is denied or not approved.
pub async fn request(client: &crate::Client, purpose: Purpose, identity: &Identity) -> Result<Leaf, Error> {
    request_replacement(client, purpose, identity, None).await
}

/// As [`request`], with proof that the requester has the key of a `previous` certificate, which need not be valid.
///
/// # Errors
/// As [`request`].
pub async fn request_replacement(
    client: &crate::Client,
    purpose: Purpose,
    identity: &Identity,
    previous: Option<&Leaf>,
) -> Result<Leaf, Error> {
    let failed = |operation| move |source| Error::Api { operation, source };
    let (request, key_pem) = isopod_pki::certificate_request(identity)?;
    // Without a usable key there is no proof, and approval only takes longer.
    let proof = previous.and_then(|previous| possession::prove(previous, request.as_bytes()).ok());
    let annotations = proof.map(|proof| PREVIOUS_CERTIFICATE.entries(&proof));
    let api: Api<CertificateSigningRequest> = Api::all(client.clone());
    let mut object = CertificateSigningRequest::named("", "");
    object.metadata_mut().set(ObjectMeta::GENERATE_NAME, "csr-").set(ObjectMeta::ANNOTATIONS, annotations);
    object
        .spec_mut()
        .set(CertificateSigningRequestSpec::REQUEST, request.as_bytes())
        .set(CertificateSigningRequestSpec::SIGNER_NAME, purpose.signer())
        .set(CertificateSigningRequestSpec::USAGES, [KeyUsage::DigitalSignature, purpose.usage()]);
    let created =
        api.create(&PostParams::default(), &object).await.map_err(failed("ask for a certificate"))?;
    let name = created.metadata().name();
    let answer = |answer: String| Error::NotIssued { request: name.to_owned(), answer };
    info!(
        request = name,
        signer = purpose.signer(),
        "created CertificateSigningRequest, waiting for approval"
    );
    let answered = async {
        let mut backoff = Backoff::new(POLL, POLL_MAX);
        loop {
            tokio::time::sleep(backoff.next_delay()).await;
            let current = api.get(name).await.map_err(failed("look at the request"))?;
            let certificate = current.status().certificate().decode();
            if !certificate.is_empty() {
                let certificate_pem = String::from_utf8(certificate);
                let certificate_pem =
                    certificate_pem.map_err(|_| answer("was answered with no text".into()))?;
                return Ok(Leaf { certificate_pem, key_pem });
            }
            let mut conditions = current.status().conditions().iter();
            if let Some(refusal) =
                conditions.find(|condition| ["Denied", "Failed"].contains(&condition.type_()))
            {
                return Err(answer(format!("is {}: {}", refusal.type_(), refusal.message())));
            }
        }
    };
    let answered = tokio::time::timeout(ISSUE_TIMEOUT, answered).await;
    answered.map_err(|_| answer("waits: nobody has approved and signed it".into()))?
}

/// Writes a certificate and its key into one file, as upstream's kubelet does. A symlink stays one.
///
/// # Errors
/// The file cannot be written.
pub fn keep(path: &Path, leaf: &Leaf) -> Result<(), Error> {
    let text = format!("{}{}", leaf.certificate_pem, leaf.key_pem);
    let file = std::fs::read_link(path).map_or_else(|_| path.to_owned(), |to| path.with_file_name(to));
    Ok(isopod_pki::write_private(&file, text.as_bytes())?)
}
