//! An in-process TLS webhook server.
#![allow(dead_code, unreachable_pub, reason = "a benchmark uses a part")]
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use isopod_api::{Value, json};
use parking_lot::Mutex;
use tokio::net::TcpListener;

/// What a webhook answers.
pub enum Reply {
    /// Fields of the response; `uid` is added.
    Review(Value),
    /// This, whatever it is.
    Raw(StatusCode, &'static str, Vec<u8>),
    /// No response, until the client gives up.
    Never,
}

/// Decides by the path and the request, with the `apiVersion` of the review around it as `reviewVersion`.
pub type Behaviour = fn(&str, &Value) -> Reply;

/// A running server.
pub struct Hook {
    pub port: u16,
    /// The certificate that it shows, as a `caBundle`.
    pub bundle: String,
    /// What it was asked so far, with the path.
    pub asked: Arc<Mutex<Vec<(String, Value)>>>,
    /// Connections it has taken.
    pub connections: Arc<AtomicUsize>,
}

impl Hook {
    /// Starts one, whose certificate has these names.
    pub async fn start(names: &[&str], behaviour: Behaviour) -> Hook {
        Hook::start_at("127.0.0.1", names, behaviour).await
    }

    /// The same at another address of this machine: Services do not lead to loopback addresses.
    pub async fn start_at(address: &str, names: &[&str], behaviour: Behaviour) -> Hook {
        let _ = rustls::crypto::ring::default_provider().install_default();
        // As `openssl req -x509` creates it: a self-signed CA certificate.
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut parameters = rcgen::CertificateParams::new(names).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        let private = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let tls = rustls::ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], private)
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let hook = Hook {
            port: listener.local_addr().unwrap().port(),
            bundle: STANDARD.encode(certificate.pem()),
            asked: Arc::default(),
            connections: Arc::default(),
        };
        let (asked, connections) = (Arc::clone(&hook.asked), Arc::clone(&hook.connections));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, asked) = (acceptor.clone(), Arc::clone(&asked));
                let connections = Arc::clone(&connections);
                tokio::spawn(async move {
                    // A client that does not trust us goes away here.
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    connections.fetch_add(1, Ordering::Relaxed);
                    let serve = service_fn(|request| answer(request, &asked, behaviour));
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), serve)
                        .await;
                });
            }
        });
        hook
    }

    /// The `clientConfig` that leads to a path here.
    pub fn client(&self, path: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}{path}", self.port), "caBundle": self.bundle})
    }

    /// What it was asked at a path, and forgets it.
    pub fn take(&self, path: &str) -> Vec<Value> {
        let mut asked = self.asked.lock();
        let (of_path, others) = std::mem::take(&mut *asked).into_iter().partition(|(at, _)| at == path);
        *asked = others;
        let of_path: Vec<(String, Value)> = of_path;
        of_path.into_iter().map(|(_, request)| request).collect()
    }
}

async fn answer(
    request: Request<Incoming>,
    asked: &Mutex<Vec<(String, Value)>>,
    behaviour: Behaviour,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().path().to_owned();
    assert!(request.uri().query().is_some_and(|query| query.starts_with("timeout=")), "{}", request.uri());
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let review: Value = serde_json::from_slice(&body).unwrap();
    let mut sent = review["request"].clone();
    sent["reviewVersion"] = review["apiVersion"].clone();
    asked.lock().push((path.clone(), sent.clone()));
    Ok(match behaviour(&path, &sent) {
        Reply::Review(mut response) => {
            response["uid"] = sent["uid"].clone();
            let answer =
                json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response});
            Response::new(Full::new(answer.to_string().into()))
        }
        Reply::Raw(code, location, body) => {
            let builder = Response::builder().status(code).header("location", location);
            builder.body(Full::new(body.into())).unwrap()
        }
        Reply::Never => std::future::pending().await,
    })
}

/// Lets everything pass.
pub fn allow() -> Reply {
    Reply::Review(json!({"allowed": true}))
}

/// Refuses.
pub fn deny(message: &str) -> Reply {
    Reply::Review(json!({"allowed": false, "status": {"message": message}}))
}

/// Changes the object.
pub fn patch(operations: &Value) -> Reply {
    let patch = STANDARD.encode(operations.to_string());
    Reply::Review(json!({"allowed": true, "patch": patch, "patchType": "JSONPatch"}))
}
