//! The join request: one call to the API server, which is trusted because it presents the CA named in the token. It
//! gets the usual authentication, authorization, audit and expiry; a dedicated join endpoint would put another parser
//! in front of them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use isopod_api::kind::BuiltInKind;
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::core::Secret;
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::PartialObjectMetadata;
use isopod_connections::dial::{self, TlsStream};
use isopod_pki::shared::Bundle;
use isopod_pki::tls::{PresentedChain, ServerCheck, ServerTrust};
use isopod_pki::x509::Roots;
use isopod_pki::{Leaf, Pki};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

use crate::ca_proof::ProofKey;
use crate::error::{Context, Error, refused};
use crate::failover::{self, PATIENCE};
use crate::server_url::{self, DEFAULT_PORT, NO_RESPONSE};
use crate::shared_secret::{JoinToken, Joiner};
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
    pub token: JoinToken,
}

impl Join {
    /// The URL's port defaults to 6443.
    pub fn new(server: String, token: JoinToken) -> Self {
        Self { server: server_url::with_port(server), token }
    }

    /// The token for this kind of machine. For a shared secret, the server is asked to prove its CA.
    pub(crate) async fn token(&self, joiner: Joiner) -> Result<Token, Error> {
        let (id, secret) = match &self.token {
            JoinToken::Issued(token) => return Ok(token.clone()),
            JoinToken::Shared(shared) => shared.stretch().credentials(joiner),
        };
        let key = ProofKey::new(secret.as_bytes());
        let protocols = vec![key.protocol(), b"http/1.1".to_vec()];
        let mut tls = pinned_config(Pin::Proof(key, joiner));
        tls.alpn_protocols = protocols;
        let tls = Arc::new(tls);
        let connecting = failover::repeat(PATIENCE, || connect(&self.server, tls.clone()));
        let connected = tokio::time::timeout(TIME_MAX, connecting).await;
        let (_, stream) = connected.context(NO_RESPONSE)??;
        let authority = stream.get_ref().1.peer_certificates().and_then(|chain| chain.get(1));
        Ok(Token::new(authority.context("the server presented no CA")?, id, secret))
    }
}

/// How the cluster's CA is recognized in a server's chain.
#[derive(Debug)]
enum Pin {
    /// By the hash in the token.
    Hash(Token),
    /// By the proof that the server staples for the first CA.
    Proof(ProofKey, Joiner),
}

impl Pin {
    fn find<'a, 'c>(
        &self,
        chain: &'a [CertificateDer<'c>],
        stapled: &[u8],
    ) -> Result<&'a CertificateDer<'c>, &'static str> {
        match self {
            Self::Hash(token) => chain
                .iter()
                .find(|certificate| token.is_authority(certificate))
                .ok_or("the server does not belong to the cluster that issued the token: check the host and \
                     port in --server, or run `isopod token create` there (--node for an agent)"),
            Self::Proof(key, joiner) => chain.first().filter(|ca| key.is_proof(ca, stapled)).ok_or(match joiner {
                Joiner::Node => "the server does not know this secret: it must be a server's --token or --agent-token",
                Joiner::Server => {
                    "the server does not know this secret: it must be the --token of a server with --cluster-init"
                }
            }),
        }
    }
}

/// Trusts a server whose chain includes the cluster's CA, and whose certificate that CA signed.
impl ServerCheck for Pin {
    fn check(&self, server: &PresentedChain<'_>) -> Result<(), rustls::Error> {
        let ca: &[u8] =
            self.find(server.others, server.stapled).map_err(|why| rustls::Error::General(why.into()))?;
        Roots::from_der([ca]).check(&PresentedChain { others: &[], ..*server })
    }
}

/// Fetches the join bundle: the keys and settings that all servers share.
pub(crate) async fn bundle(join: &Join) -> Result<Bundle, Error> {
    let token = join.token(Joiner::Server).await?;
    let name = crate::tokens::bundle_name(&token.id);
    let secret =
        get(&join.server, &token, &format!("/api/v1/namespaces/kube-system/secrets/{}", url_segment(&name)))
            .await?;
    open_bundle(&token, secret.view())
}

/// Decrypts the join bundle in a Secret.
pub(crate) fn open_bundle(token: &Token, secret: &Secret) -> Result<Bundle, Error> {
    let sealed = secret.data().get("bundle").context("the response contains no join bundle")?;
    let sealed = STANDARD.decode(sealed.text()).context("the join bundle is corrupt")?;
    serde_json::from_slice(&token.open(&sealed)?).context("the join bundle has an unsupported format")
}

fn pinned_config(pin: Pin) -> ClientConfig {
    ServerTrust::new(pin).client_config(None, &[])
}

/// Fetches an object, authenticating with the token.
pub(crate) async fn get(server: &str, token: &Token, path: &str) -> Result<isopod_api::Value, Error> {
    let response = ask(server, path, Arc::new(pinned_config(Pin::Hash(token.clone()))), Some(token));
    tokio::time::timeout(TIME_MAX, response).await.context(NO_RESPONSE)?
}

/// The addresses of the cluster's API servers, for a server that already has the cluster's keys.
pub(crate) async fn api_servers(join: &Join, pki: &Pki) -> Result<Vec<String>, Error> {
    let tls = isopod_pki::tls::client_config(pki.serving_ca.certificate_pem(), Some(&pki.admin), &[])?;
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let slice = tokio::time::timeout(TIME_MAX, ask(&join.server, path, tls, None)).await;
    let slice: EndpointSlice =
        of_kind(slice.context(NO_RESPONSE)??).context("the response is not an EndpointSlice")?;
    Ok(slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses().to_strings()).collect())
}

/// A response as an object of the kind `K`, unless it is something else.
pub(crate) fn of_kind<K: BuiltInKind>(response: isopod_api::Value) -> Option<K> {
    let kind = PartialObjectMetadata::of(&response).kind();
    (response.is_object() && ["", K::KIND_NAME].contains(&kind)).then(|| K::from_json(response))
}

/// The server's host name, and a connection to it.
async fn connect(server: &str, tls: Arc<ClientConfig>) -> Result<(String, TlsStream<TcpStream>), Error> {
    let url: http::Uri = server.parse().unwrap_or_default();
    let (Some("https"), Some(host)) = (url.scheme_str(), url.host()) else {
        return Err(refused(server_url::malformed(server)));
    };
    let host = host.trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(DEFAULT_PORT);
    let stream =
        dial::tcp((host, port)).await.map_err(|error| server_url::unreachable(host, port, &error))?;
    let name = ServerName::try_from(host.to_owned()).context("--server has no host")?;
    let stream = dial::tls(&tls, name, stream).await.map_err(|error| server_url::untrusted(host, error))?;
    Ok((host.to_owned(), stream))
}

/// Whether a server and a client with this certificate accept each other. An error says nothing about that.
pub(crate) async fn authenticates(server: &str, path: &str, ca_pem: &str, own: &Leaf) -> Result<bool, Error> {
    let Ok(tls) = isopod_pki::tls::client_config(ca_pem, Some(own), &[]) else { return Ok(false) };
    match tokio::time::timeout(TIME_MAX, send(server, path, tls, None)).await.context(NO_RESPONSE)? {
        Ok((status, _)) => Ok(status != http::StatusCode::UNAUTHORIZED),
        // This is how `dial::tls` reports a failed handshake.
        Err(Error::Reach(error)) if error.kind() == std::io::ErrorKind::InvalidData => Ok(false),
        Err(error) => Err(error),
    }
}

async fn send(
    server: &str,
    path: &str,
    tls: Arc<ClientConfig>,
    token: Option<&Token>,
) -> Result<(http::StatusCode, Bytes), Error> {
    failover::repeat(PATIENCE, || send_once(server, path, tls.clone(), token)).await
}

async fn send_once(
    server: &str,
    path: &str,
    tls: Arc<ClientConfig>,
    token: Option<&Token>,
) -> Result<(http::StatusCode, Bytes), Error> {
    let (host, stream) = connect(server, tls).await?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let (mut sender, connection) = isopod_connections::liveness::dispatch::guard(sender, connection);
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
    Ok((status, body))
}

async fn ask(
    server: &str,
    path: &str,
    tls: Arc<ClientConfig>,
    token: Option<&Token>,
) -> Result<isopod_api::Value, Error> {
    // A new cluster accepts tokens shortly before it has published its node settings.
    let mut pauses = std::iter::repeat_n(Duration::from_millis(100), 50);
    let (status, body) = loop {
        let answer = send(server, path, tls.clone(), token).await?;
        match pauses.next().filter(|_| answer.0 == http::StatusCode::NOT_FOUND && token.is_some()) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => break answer,
        }
    };
    match status.as_u16() {
        200 => serde_json::from_slice(&body).context("the response is not a JSON object"),
        401 => Err(refused(
            "the token is unknown to the cluster or has expired: create another on a server with \
             `isopod token create` (--node for an agent)",
        )),
        403 | 404 => Err(refused(
            "wrong token type: `isopod token create` creates server tokens, and with --node node tokens",
        )),
        code => Err(refused(format!("the server returned {code}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_on_a_silent_or_closed_connection_is_repeated_on_a_new_one() {
        use tokio::io::AsyncWriteExt as _;
        let token =
            Token::new(&CertificateDer::from(b"ca".to_vec()), "abcdef".into(), "0123456789abcdef".into());
        for is_silent in [false, true] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("https://{}", listener.local_addr().unwrap());
            let server = tokio::spawn(async move {
                let first = is_silent.then_some(listener.accept().await.unwrap());
                let (mut second, _) = listener.accept().await.unwrap();
                second.write_all(b"not TLS").await.unwrap();
                (first, second, listener)
            });
            let error = get(&url, &token, "/").await.unwrap_err().report();
            assert!(error.contains("is not an API server"), "{error}");
            server.await.unwrap();
        }
    }

    #[test]
    fn a_proof_holds_only_for_its_ca_and_token() {
        let key = ProofKey::new(b"secret");
        let (ca, other) = (CertificateDer::from(b"ca".to_vec()), CertificateDer::from(b"other".to_vec()));
        let accepts = |chain: &[CertificateDer<'_>], proof: &[u8]| {
            Pin::Proof(key.clone(), Joiner::Node).find(chain, proof).is_ok()
        };
        let (genuine, relayed) = ([ca.clone()], [other, ca.clone()]);
        assert!(accepts(&genuine, &key.prove(&ca)));
        assert!(!accepts(&relayed, &key.prove(&ca)));
        let request = key.protocol();
        let echoed = crate::ca_proof::request_in(&request).expect("a request");
        for proof in [&[], echoed, &ProofKey::new(b"guess").prove(&ca)] {
            assert!(!accepts(&genuine, proof));
        }
    }
}
