//! Pulls from loopback servers that send too much, or that try to get the credentials to another server.

use std::sync::Arc;

use isopod_cri::v1::AuthConfig;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::images::{DOCUMENT_BYTES_MAX, ImageStore};

const MANIFEST: &str = "/v2/a/manifests/latest";
/// An empty tar stream.
const LAYER: &str = "";

/// An HTTP server that records the heads of its requests, in lower case.
struct Server {
    address: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `respond` gets the server's address, and the path and head of a request.
    async fn start(respond: impl Fn(&str, &str, &str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let (address, requests) = (server.address.clone(), server.requests.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.is_ok_and(|n| n > 0) {}
                let head = head.to_lowercase();
                let response = respond(&address, head.split([' ', '?']).nth(1).unwrap_or_default(), &head);
                requests.lock().push(head);
                // The client may stop reading.
                tokio::spawn(async move { stream.write_all(response.as_bytes()).await });
            }
        });
        server
    }

    /// Pulls the image `a` with a password. Returns the error message, if any.
    async fn pull(&self) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open_for(dir.path(), None).unwrap();
        let auth = AuthConfig { username: "user".into(), password: "secret".into(), ..AuthConfig::default() };
        let (name, credentials) =
            (format!("{}/a", self.address), Credentials::from_cri(Some(&auth)).unwrap());
        store.pull(&name, &credentials, &Registries::default()).await.map(drop).map_err(|e| e.to_string())
    }

    fn saw_credentials(&self) -> bool {
        self.requests.lock().iter().any(|head| head.contains("authorization:"))
    }
}

/// A response that does not announce its length.
fn response(status: u16, header: &str, body: &str) -> String {
    let header = if header.is_empty() { String::new() } else { format!("{header}\r\n") };
    format!("HTTP/1.1 {status} -\r\nconnection: close\r\n{header}\r\n{body}")
}

fn ok(body: &str) -> String {
    response(200, "", body)
}

fn redirect(to: &str) -> String {
    response(307, &format!("location: {to}"), "")
}

fn token_challenge(address: &str) -> String {
    response(401, &format!("www-authenticate: Bearer realm=\"http://{address}/token\""), "")
}

fn descriptor(content: &str) -> Value {
    json!({"digest": digest(content), "size": content.len()})
}

fn digest(content: &str) -> String {
    format!("sha256:{:x}", Sha256::digest(content))
}

/// The same JSON document, just over the limit.
fn oversized(document: &Value) -> String {
    document.to_string() + &" ".repeat(DOCUMENT_BYTES_MAX as usize)
}

/// A registry that requires the password, with an image of one layer. `respond` serves the layer.
async fn registry(layer: Value, respond: impl Fn() -> String + Send + 'static) -> Server {
    let config = json!({"rootfs": {"diff_ids": [digest(LAYER)]}}).to_string();
    let manifest = json!({"schemaVersion": 2, "config": descriptor(&config), "layers": [layer]}).to_string();
    Server::start(move |_, path, head| match path {
        _ if !head.contains("authorization: basic") => response(401, "www-authenticate: Basic", ""),
        MANIFEST => ok(&manifest),
        _ if path.ends_with(&digest(&config)) => ok(&config),
        _ => respond(),
    })
    .await
}

async fn assert_fails(server: &Server, ending: &str) {
    let error = server.pull().await.unwrap_err();
    assert!(error.ends_with(ending), "{error}");
}

const TOO_LARGE: &str = "the response is larger than 4194304 bytes";

#[tokio::test]
async fn a_token_response_has_a_size_limit() {
    let server = Server::start(|address, path, _| match path {
        "/token" => ok(&oversized(&json!({"token": "t"}))),
        _ => token_challenge(address),
    });
    assert_fails(&server.await, TOO_LARGE).await;
}

#[tokio::test]
async fn a_refusal_names_its_likely_cause() {
    let lacks_scope = "www-authenticate: Bearer error=\"insufficient_scope\"";
    for (status, headers, cause) in [
        (403, lacks_scope, "repository does not exist or may require authorization"),
        (403, "", "pull access denied (check the credentials"),
        (404, "", "image not found"),
    ] {
        let error =
            Server::start(move |_, _, _| response(status, headers, "")).await.pull().await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn an_error_response_has_a_size_limit() {
    let errors = json!({"errors": [{"message": "denied"}]});
    for (body, ending) in [(errors.to_string(), "Forbidden: denied"), (oversized(&errors), "Forbidden")] {
        assert_fails(&Server::start(move |_, _, _| response(403, "", &body)).await, ending).await;
    }
}

#[tokio::test]
async fn an_index_and_its_manifest_have_a_size_limit() {
    let manifest = oversized(&json!({"schemaVersion": 2}));
    let index = json!({"schemaVersion": 2, "manifests": [descriptor(&manifest)]});
    for index in [oversized(&index), index.to_string()] {
        let manifest = manifest.clone();
        let server = Server::start(move |_, path, _| ok(if path == MANIFEST { &index } else { &manifest }));
        assert_fails(&server.await, TOO_LARGE).await;
    }
}

#[tokio::test]
async fn a_configuration_has_a_size_limit() {
    let config = oversized(&json!({}));
    let manifest = json!({"schemaVersion": 2, "config": descriptor(&config)}).to_string();
    let server = Server::start(move |_, path, _| ok(if path == MANIFEST { &manifest } else { &config }));
    assert_fails(&server.await, "image configuration has more than 4194304 bytes").await;
}

#[tokio::test]
async fn a_layer_is_limited_to_its_declared_size() {
    let server = registry(descriptor("x"), || ok("xx")).await;
    assert_fails(&server, "the blob is larger than its descriptor states").await;
    let server =
        registry(json!({"digest": digest("x"), "size": 1_u64 << 40}), || response(404, "", "")).await;
    assert_fails(&server, "a layer has more than 137438953472 bytes").await;
}

#[tokio::test]
async fn redirects_are_limited_in_number_and_size() {
    let server = Server::start(|_, _, _| redirect(MANIFEST)).await;
    assert_fails(&server, "too many redirects").await;
    let server = Server::start(|_, _, _| redirect(&"a".repeat(1 << 20))).await;
    assert_fails(&server, "uri too long").await;
    let server = Server::start(|_, _, _| redirect(&"a".repeat(8 << 20))).await;
    assert_fails(&server, "message head is too large").await;
}

#[tokio::test]
async fn the_urls_of_a_foreign_layer_are_not_requested() {
    let foreign = Server::start(|address, _, _| token_challenge(address)).await;
    let mut layer = descriptor("x");
    layer["mediaType"] = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip".into();
    layer["urls"] = json!([format!("http://{}/layer", foreign.address)]);
    let registry = registry(layer, || response(404, "", "")).await;
    let error = registry.pull().await.unwrap_err();
    assert_eq!(*foreign.requests.lock(), [""; 0]);
    assert!(error.ends_with("404 Not Found") && registry.saw_credentials(), "{error}");
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_credentials() {
    let storage = Server::start(|address, path, _| match path {
        "/first" => redirect("/second"),
        "/token" => ok(r#"{"token": "t"}"#),
        _ => token_challenge(address),
    })
    .await;
    let location = format!("http://{}/first", storage.address);
    let registry = registry(descriptor("x"), move || redirect(&location)).await;
    assert_fails(&registry, "401 Unauthorized").await;
    // It sees only the token that it gave out itself, and no form.
    let seen = storage.requests.lock().concat().replace("authorization: bearer t\r\n", "");
    assert!(!seen.contains("authorization") && !seen.contains("post ") && seen.contains("/token"), "{seen}");
    assert!(registry.saw_credentials());
}

#[tokio::test]
async fn the_target_of_a_redirect_is_shown_its_own_token_or_password() {
    for wanted in ["bearer t", "basic b3duOnB3"] {
        let storage = Server::start(move |address, path, head| match path {
            "/token" => ok(r#"{"Token": "other", "access_token": "t"} trailing"#),
            _ if head.contains(&wanted.to_lowercase()) => ok(LAYER),
            _ if wanted.starts_with("basic") => response(401, "www-authenticate: Basic", ""),
            _ => token_challenge(address),
        })
        .await;
        let location = format!("http://{}/layer", storage.address);
        let registry = Server::start(move |_, _, _| redirect(&location)).await;
        let image = Reference::parse(&format!("{}/a", registry.address)).unwrap();
        let own = AuthConfig { username: "own".into(), password: "pw".into(), ..AuthConfig::default() };
        let mut endpoint = Endpoint::of_registry(&image.registry);
        endpoint
            .other_credentials
            .insert(storage.address.clone(), Credentials::from_cri(Some(&own)).unwrap());
        let host = Host::new(endpoint, &image, &Credentials::anonymous(), &Proxies::default()).unwrap();
        for _ in 0..2 {
            host.fetch(Method::GET, "blobs/x", "*/*", 0, true).await.unwrap();
        }
        assert!(!registry.saw_credentials(), "{wanted}");
    }
}

#[tokio::test]
async fn the_form_of_a_token_request_is_not_redirected_to_another_host() {
    let other = Server::start(|_, _, _| ok(r#"{"token": "t"}"#)).await;
    let location = format!("http://{}/token", other.address);
    let registry = Server::start(move |address, path, head| match path {
        "/token" if head.starts_with("post") => redirect(&location),
        "/token" => response(401, "", ""),
        _ => token_challenge(address),
    });
    assert_fails(&registry.await, "401 Unauthorized").await;
    assert_eq!(*other.requests.lock(), [""; 0]);
}

#[tokio::test]
async fn the_fallback_serves_an_image_only_if_its_own_registry_does_not() {
    let manifest =
        |name: &str| json!({"schemaVersion": 2, "config": descriptor(name), "layers": []}).to_string();
    let fallback = Server::start(move |_, _, _| ok(&manifest("fallback"))).await;
    for (status, expected) in [(200, "own"), (404, "fallback"), (503, "fallback")] {
        let own = Server::start(move |_, _, _| response(status, "", &manifest("own"))).await;
        let image = Reference::parse(&format!("{}/a", own.address)).unwrap();
        let source = Source { fallback: Some(Endpoint::of_registry(&fallback.address)), ..Source::default() };
        let registry =
            Registry::new(image, &Credentials::anonymous(), &Registries::default(), source).unwrap();
        assert_eq!(registry.manifest().await.unwrap().digest, digest(&manifest(expected)), "{status}");
    }
}

#[tokio::test]
async fn https_to_a_plain_http_registry_names_the_setting() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(response(400, "", "").as_bytes()).await;
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    let endpoints: Endpoints = Arc::new(move |_| Ok(vec![Endpoint::new(format!("https://{address}/v2"))]));
    let registries = Registries { endpoints, ..Registries::default() };
    let image = Reference::parse("r.example/a").unwrap();
    let registry = Registry::new(image, &Credentials::anonymous(), &registries, Source::default()).unwrap();
    let error = registry.manifest().await.map(drop).unwrap_err().to_string();
    let setting = format!(r#"mirrors: {{"r.example": {{endpoint: ["http://{address}"]}}}}"#);
    assert!(error.contains("speaks plain HTTP") && error.contains(&setting), "{error}");
}
