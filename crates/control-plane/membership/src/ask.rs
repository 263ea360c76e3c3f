//! The join request: one call to the API server, which is trusted because it presents the CA named in the token. It
//! gets the usual authentication, authorization, audit and expiry; a dedicated join endpoint would put another parser
//! in front of them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use isopod_pki::Pki;
use isopod_pki::shared::Bundle;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Context, Error, refused};
use crate::token::Token;

/// Maximum response size; the join bundle is about 20 kB.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Timeout for the whole request.
const TIME_MAX: Duration = Duration::from_secs(30);

/// The existing server through which a server or node joins the cluster.
#[derive(Debug, Clone)]
pub struct Join {
    /// Its URL.
    pub server: String,
    /// The join token.
    pub token: Token,
}

/// Trusts a server whose chain includes the CA with the token's hash, and whose certificate that CA signed.
#[derive(Debug)]
struct PinnedCaVerifier {
    token: Token,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let refused = |text: String| rustls::Error::General(text);
        let authority =
            intermediates.iter().find(|certificate| self.token.is_authority(certificate)).ok_or_else(
                || refused("the server does not belong to the cluster that issued the token".into()),
            )?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| refused(error.to_string()))?
            .verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Fetches the join bundle: the keys and settings that all servers share.
pub(crate) async fn bundle(join: &Join) -> Result<Bundle, Error> {
    let name = crate::tokens::bundle_name(&join.token.id);
    let secret = get(join, &format!("/api/v1/namespaces/kube-system/secrets/{name}")).await?;
    let sealed = secret["data"]["bundle"].as_str().context("the response contains no join bundle")?;
    let sealed = STANDARD.decode(sealed).context("the join bundle is corrupt")?;
    serde_json::from_slice(&join.token.open(&sealed)?).context("the join bundle has an unsupported format")
}

/// Fetches an object, authenticating with the token.
pub(crate) async fn get(join: &Join, path: &str) -> Result<isopod_api::Value, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Arc::new(PinnedCaVerifier { token: join.token.clone(), provider: Arc::clone(&provider) });
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let asked = ask(&join.server, path, Arc::new(tls), Some(&join.token));
    tokio::time::timeout(TIME_MAX, asked).await.context("no response within 30 s")?
}

/// The addresses of the cluster's API servers, for a server that already has the cluster's keys.
pub(crate) async fn api_servers(join: &Join, pki: &Pki) -> Result<Vec<String>, Error> {
    let tls = isopod_pki::tls::client_config(pki.serving_ca.certificate_pem(), Some(&pki.admin), &[])?;
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let slice = tokio::time::timeout(TIME_MAX, ask(&join.server, path, tls, None)).await;
    let slice: EndpointSlice = isopod_api::object::typed(&slice.context("no response within 30 s")??)
        .context("the response is not an EndpointSlice")?;
    Ok(slice.endpoints.into_iter().flatten().flat_map(|endpoint| endpoint.addresses).collect())
}

async fn ask(
    server: &str,
    path: &str,
    tls: Arc<ClientConfig>,
    token: Option<&Token>,
) -> Result<isopod_api::Value, Error> {
    let url: http::Uri = server.parse().context("--server is not a URL like https://HOST:6443")?;
    let (Some("https"), Some(host)) = (url.scheme_str(), url.host()) else {
        return Err(refused("--server is not a URL like https://HOST:6443"));
    };
    let host = host.trim_matches(['[', ']']);
    let stream = tokio::net::TcpStream::connect((host, url.port_u16().unwrap_or(6443))).await?;
    let name = ServerName::try_from(host.to_owned()).context("--server has no host")?;
    let stream = tokio_rustls::TlsConnector::from(tls).connect(name, stream).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let connection = tokio::spawn(connection);
    let mut request = http::Request::get(path)
        .header(http::header::HOST, host)
        .header(http::header::ACCEPT, "application/json");
    if let Some(token) = token {
        request = request.header(http::header::AUTHORIZATION, format!("Bearer {}", token.bearer()));
    }
    let request = request.body(Empty::<Bytes>::new()).context(format!("failed to request {path}"))?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
    let body = body.context("failed to read the response")?.to_bytes();
    connection.abort();
    match status.as_u16() {
        200 => serde_json::from_slice(&body).context("the response is not a JSON object"),
        401 => Err(refused("the token is unknown to the cluster or has expired")),
        403 | 404 => Err(refused(
            "wrong token type: `isopod token create` creates server tokens, and with --node node tokens",
        )),
        code => Err(refused(format!("the server returned {code}"))),
    }
}
