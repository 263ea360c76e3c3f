//! A loopback registry that requires credentials and supports fault injection.

use std::collections::{HashMap, VecDeque};
use std::io::Write;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use isopod_pki::Leaf;
use isopod_pki::tls::{Clients, ServingCertificate, server_config};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A fault injected in place of a response.
pub(crate) enum Fault {
    /// Half of the body, then the connection closes.
    Cut,
    /// The whole body, ignoring the range.
    Whole,
    /// An error status that asks for an immediate retry.
    Status(u16),
}

/// The authentication that a registry requires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Challenges {
    /// A bearer token, issued for a password but not for a POST.
    #[default]
    Token,
    /// Basic authentication.
    Basic,
}

type Body = BoxBody<Bytes, std::io::Error>;

/// Documents and blobs by the last part of their path.
#[derive(Default)]
pub(crate) struct Registry {
    content: Mutex<HashMap<String, (&'static str, Bytes)>>,
    faults: Mutex<HashMap<String, VecDeque<Fault>>>,
    /// Requests with the right credentials: method, path with query, first byte.
    asked: Mutex<Vec<String>>,
    wants: Mutex<Challenges>,
    pub(crate) address: String,
    scheme: &'static str,
}

pub(crate) fn sha(bytes: &[u8]) -> String {
    format!("sha256:{:x}", Sha256::digest(bytes))
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A manifest of a configuration and layers, with their media types.
pub(crate) fn manifest(config: &str, layers: &[(&str, &[u8])]) -> String {
    let layer = |(kind, bytes): &(&str, &[u8])| json!({"mediaType": format!("application/vnd.oci.image.layer.v1.{kind}"), "digest": sha(bytes), "size": bytes.len()});
    json!({
        "schemaVersion": 2, "mediaType": OCI_MANIFEST,
        "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": sha(config.as_bytes()), "size": config.len()},
        "layers": layers.iter().map(layer).collect::<Vec<Value>>(),
    })
    .to_string()
}

/// An index with a manifest for this machine and one for another.
pub(crate) fn index(manifest: &str) -> String {
    json!({
        "schemaVersion": 2, "mediaType": OCI_INDEX,
        "manifests": [
            {"mediaType": OCI_MANIFEST, "digest": sha(b"other"), "size": 1, "platform": {"os": "linux", "architecture": "s390x"}},
            {"mediaType": OCI_MANIFEST, "digest": sha(manifest.as_bytes()), "size": manifest.len(), "platform": {"os": "linux", "architecture": super::ARCHITECTURE}},
        ],
    })
    .to_string()
}

impl Registry {
    /// An empty registry.
    pub(crate) async fn start() -> Arc<Self> {
        Self::listen("http", |socket| async { Some(socket) }).await
    }

    /// A registry with TLS, which requires the same certificate from its clients.
    pub(crate) async fn start_with_tls(leaf: &Leaf) -> Arc<Self> {
        let clients = Clients::Required { ca_pem: leaf.certificate_pem.clone() };
        let config = server_config(ServingCertificate::new(leaf).unwrap(), &clients, &["http/1.1"]).unwrap();
        let tls = tokio_rustls::TlsAcceptor::from(config);
        Self::listen("https", move |socket| {
            let accepted = tls.accept(socket);
            async { accepted.await.ok() }
        })
        .await
    }

    /// Serves what `accept` makes of connections.
    async fn listen<S, F>(scheme: &'static str, accept: impl Fn(TcpStream) -> F + Send + 'static) -> Arc<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = Option<S>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let registry = Arc::new(Self { address, scheme, ..Self::default() });
        let served = registry.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (served, accepted) = (served.clone(), accept(socket));
                tokio::spawn(async move {
                    let Some(stream) = accepted.await else { return };
                    let service = hyper::service::service_fn(move |request| {
                        let answer = served.answer(&request);
                        async move { Ok::<_, std::convert::Infallible>(answer) }
                    });
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        registry
    }

    /// Holds a blob by its digest.
    pub(crate) fn blob(&self, bytes: &[u8]) {
        let entry = ("application/octet-stream", Bytes::copy_from_slice(bytes));
        self.content.lock().unwrap().insert(sha(bytes), entry);
    }

    /// Holds a manifest or an index by its digest and by a tag.
    pub(crate) fn tag(&self, tag: &str, document: &str) {
        let kind = if document.contains("\"manifests\"") { OCI_INDEX } else { OCI_MANIFEST };
        let entry = (kind, Bytes::copy_from_slice(document.as_bytes()));
        let mut content = self.content.lock().unwrap();
        content.insert(sha(document.as_bytes()), entry.clone());
        content.insert(tag.to_owned(), entry);
    }

    /// Injects faults into the next responses for `what`.
    pub(crate) fn fail(&self, what: &str, faults: impl IntoIterator<Item = Fault>) {
        self.faults.lock().unwrap().entry(what.to_owned()).or_default().extend(faults);
    }

    /// Sets the authentication that the registry requires.
    pub(crate) fn require_authentication(&self, challenges: Challenges) {
        *self.wants.lock().unwrap() = challenges;
    }

    /// The requests for `what` since the last call.
    pub(crate) fn asked(&self, what: &str) -> Vec<String> {
        let mut asked = self.asked.lock().unwrap();
        let (found, left) = std::mem::take(&mut *asked).into_iter().partition(|line| line.contains(what));
        *asked = left;
        found
    }

    fn answer(&self, request: &Request<Incoming>) -> Response<Body> {
        let header =
            |name: &str| request.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
        let respond = |status: StatusCode, kind: &str, body: Bytes| {
            let body = Full::from(body).map_err(|never| match never {}).boxed();
            Response::builder().status(status).header("content-type", kind).body(body).unwrap()
        };
        let path = request.uri().path();
        // `user:secret`, and `<token>:identity`.
        let known = ["Basic dXNlcjpzZWNyZXQ=", "Basic PHRva2VuPjppZGVudGl0eQ=="];
        let basic = known.contains(&header("authorization"));
        if path == "/token" {
            return match basic {
                _ if request.method() == Method::POST => {
                    respond(StatusCode::NOT_FOUND, "text/plain", "no".into())
                }
                true => respond(StatusCode::OK, "application/json", r#"{"token": "the-token"}"#.into()),
                false => respond(StatusCode::UNAUTHORIZED, "application/json", "{}".into()),
            };
        }
        let wants = *self.wants.lock().unwrap();
        let is_known = match wants {
            Challenges::Token => header("authorization") == "Bearer the-token",
            Challenges::Basic => basic,
        };
        if !is_known {
            let body = r#"{"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}"#;
            let mut response = respond(StatusCode::UNAUTHORIZED, "application/json", body.into());
            let challenge = match wants {
                Challenges::Token => {
                    format!("Bearer realm=\"{}://{}/token\",service=\"registry\"", self.scheme, self.address)
                }
                Challenges::Basic => "Basic realm=\"registry\"".to_owned(),
            };
            response.headers_mut().insert("www-authenticate", challenge.parse().unwrap());
            return response;
        }
        let last = path.rsplit('/').next().unwrap_or_default();
        let from: usize =
            header("range").trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap_or(0);
        let query = request.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
        self.asked.lock().unwrap().push(format!("{} {query} {from}", request.method()));
        let Some((kind, bytes)) = self.content.lock().unwrap().get(last).cloned() else {
            let body = r#"{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}"#;
            return respond(StatusCode::NOT_FOUND, "application/json", body.into());
        };
        let fault = self.faults.lock().unwrap().get_mut(last).and_then(VecDeque::pop_front);
        if let Some(Fault::Status(status)) = fault {
            let mut response = respond(StatusCode::from_u16(status).unwrap(), "text/plain", "no".into());
            response.headers_mut().insert("retry-after", 0.into());
            return response;
        }
        let digest = sha(&bytes);
        let is_part = from > 0 && !matches!(fault, Some(Fault::Whole));
        let part = if is_part { bytes.slice(from..) } else { bytes.clone() };
        let length = part.len();
        let mut response = respond(StatusCode::OK, kind, part.clone());
        if matches!(fault, Some(Fault::Cut)) {
            let half = part.slice(..length / 2);
            // The server sends what it has when a body makes it wait, and drops it when one fails.
            let cut = async {
                tokio::task::yield_now().await;
                Err(std::io::Error::other("cut off"))
            };
            let frames = stream::once(async { Ok(Frame::data(half)) }).chain(stream::once(cut));
            *response.body_mut() = BodyExt::boxed(StreamBody::new(frames));
        }
        if is_part {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            let range = format!("bytes {from}-{}/{}", bytes.len() - 1, bytes.len());
            response.headers_mut().insert("content-range", range.parse().unwrap());
        }
        if request.method() != Method::HEAD {
            response.headers_mut().insert("content-length", length.into());
        }
        response.headers_mut().insert("docker-content-digest", digest.parse().unwrap());
        response
    }
}
