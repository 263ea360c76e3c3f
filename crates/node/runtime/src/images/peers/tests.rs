//! Image stores that pull from one registry and from each other, over loopback.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::{BoxFuture, join_all};
use http::request::Parts;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use isopod_cri::v1::AuthConfig;
use isopod_http_connection::mounted::{Body, Handler, full, streamed};
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::images::digest::DigestReader;
use crate::images::{Cluster, Credentials, Endpoint, ImageRecord, Registries, Sharing, Source};

/// `user:password`.
const AUTHORIZATION: &str = "Basic dXNlcjpwYXNzd29yZA==";

fn digest(bytes: &[u8]) -> String {
    DigestReader::new(bytes).finish().unwrap()
}

async fn serve(handler: Arc<dyn Handler>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handler = handler.clone();
            let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
                let response = handler.clone().respond(request.into_parts().0);
                async { Ok::<_, Infallible>(response.await) }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    url
}

/// Has one image of two layers in every repository. `private` needs a password, and `forged` lacks the layers.
#[derive(Debug, Default)]
struct Outside {
    documents: HashMap<String, Vec<u8>>,
    layers: HashMap<String, Vec<u8>>,
    layers_sent: AtomicUsize,
    is_down: AtomicBool,
}

impl Outside {
    fn new(content: &str) -> Arc<Self> {
        let layers = ["lower", "upper"].map(|name| {
            let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_uid(nix::unistd::geteuid().as_raw().into());
            header.set_gid(nix::unistd::getegid().as_raw().into());
            builder.append_data(&mut header, name, content.as_bytes()).unwrap();
            builder.into_inner().unwrap()
        });
        let config = json!({"rootfs": {"diff_ids": layers.each_ref().map(|layer| digest(layer))}})
            .to_string()
            .into_bytes();
        let describe = |bytes: &Vec<u8>| json!({"digest": digest(bytes), "size": bytes.len()});
        let manifest = json!({"config": describe(&config), "layers": layers.each_ref().map(describe)})
            .to_string()
            .into_bytes();
        let documents = [("1".to_owned(), manifest), (digest(&config), config)].into();
        Arc::new(Self {
            documents,
            layers: layers.map(|layer| (digest(&layer), layer)).into(),
            ..Self::default()
        })
    }

    fn sent(&self) -> usize {
        self.layers_sent.load(Ordering::Relaxed)
    }
}

impl Handler for Outside {
    fn respond(self: Arc<Self>, request: Parts) -> BoxFuture<'static, http::Response<Body>> {
        let (path, response) = (request.uri.path(), http::Response::builder());
        let name = path.rsplit('/').next().unwrap();
        let is_known = request.headers.get("authorization").is_some_and(|header| header == AUTHORIZATION);
        let response = match (self.documents.get(name), self.layers.get(name)) {
            // Unlike other server errors, it is not retried.
            _ if self.is_down.load(Ordering::Relaxed) => response.status(501).body(full("")),
            _ if path.contains("/private/") && !is_known => {
                response.status(401).header("www-authenticate", "Basic").body(full(""))
            }
            (Some(document), _) => response.body(full(document.clone())),
            (_, Some(layer)) if !path.contains("/forged/") => {
                self.layers_sent.fetch_add(1, Ordering::Relaxed);
                response.body(full(layer.clone()))
            }
            _ => response.status(404).body(full("")),
        };
        Box::pin(async { response.unwrap() })
    }
}

/// Claims to have every image, and sends this for each layer.
#[derive(Debug)]
struct Faulty(fn() -> Body);

impl Handler for Faulty {
    fn respond(self: Arc<Self>, request: Parts) -> BoxFuture<'static, http::Response<Body>> {
        let body = if request.uri.path().ends_with("state") { full("\"has\"") } else { self.0() };
        Box::pin(async { http::Response::new(body) })
    }
}

struct Node {
    store: ImageStore,
    peer: Peer,
    _root: tempfile::TempDir,
}

struct Others(String, Vec<Peer>);

impl Cluster for Others {
    fn current_digest<'a>(&'a self, _: &'a Reference) -> BoxFuture<'a, Result<Option<String>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// The repository `fallback` is shared as those of the built-in registry are.
    fn source<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Source, Error>> {
        let sharing = if image.name().ends_with("/fallback") { Sharing::AsFallback } else { Sharing::First };
        Box::pin(async move { Ok(Source { sharing, ..Source::default() }) })
    }

    fn peers<'a>(&'a self, _: &'a Reference) -> BoxFuture<'a, Result<Peers, Error>> {
        let others = self.1.iter().filter(|peer| peer.name != self.0).cloned().collect();
        Box::pin(async { Ok(Peers::new(self.0.clone(), others, None)) })
    }
}

async fn nodes(count: usize) -> (Vec<Node>, Vec<Peer>) {
    let mut nodes = Vec::new();
    for number in 0..count {
        let root = tempfile::tempdir().unwrap();
        let store = ImageStore::open_for(root.path(), None).unwrap();
        let peer = Peer { name: format!("node-{number}"), url: serve(Arc::new(store.clone())).await };
        nodes.push(Node { store, peer, _root: root });
    }
    let peers = nodes.iter().map(|node| node.peer.clone()).collect();
    (nodes, peers)
}

impl Node {
    async fn pull(
        &self,
        name: &str,
        password: &str,
        outside: &Arc<Outside>,
        peers: &[Peer],
    ) -> Result<ImageRecord, Error> {
        let url = format!("{}/v2", serve(outside.clone()).await);
        let registries = Registries {
            endpoints: Arc::new(move |_| Ok(vec![Endpoint::new(url.clone())])),
            cluster: Some(Arc::new(Others(self.peer.name.clone(), peers.to_vec()))),
            ..Registries::default()
        };
        let auth = AuthConfig { username: "user".into(), password: password.into(), ..AuthConfig::default() };
        let credentials = Credentials::from_cri(Some(&auth).filter(|_| !password.is_empty()))?;
        self.store.pull(&format!("registry.example/{name}"), &credentials, &registries).await
    }

    /// The file of the top layer.
    fn content(&self, image: &ImageRecord) -> String {
        let top = self.store.layer_dirs(image).unwrap()[0];
        std::fs::read_to_string(self.store.layer_path(top).join("upper")).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_sends_each_layer_once_to_ten_nodes_that_pull_at_once() {
    let (outside, (nodes, peers)) = (Outside::new("content"), nodes(10).await);
    let images = join_all(nodes.iter().map(|node| node.pull("app:1", "", &outside, &peers))).await;
    assert!(nodes.iter().zip(images).all(|(node, image)| node.content(&image.unwrap()) == "content"));
    assert_eq!(outside.sent(), 2);
}

#[tokio::test]
async fn private_image_needs_its_credentials_whether_or_not_the_registry_is_up() {
    let (outside, (nodes, peers)) = (Outside::new("secret"), nodes(2).await);
    nodes[0].pull("private:1", "password", &outside, &peers).await.unwrap();
    for is_down in [false, true] {
        outside.is_down.store(is_down, Ordering::Relaxed);
        for (name, password) in [("private:1", ""), ("private:1", "guess"), ("forged:1", "")] {
            nodes[1].pull(name, password, &outside, &peers).await.unwrap_err();
            assert_eq!(nodes[1].store.usage().unwrap().bytes, 0, "{name} {password:?} {is_down}");
        }
    }
    assert_eq!(
        nodes[1].content(&nodes[1].pull("private:1", "password", &outside, &peers).await.unwrap()),
        "secret"
    );
}

#[tokio::test]
async fn tag_is_resolved_by_nodes_only_if_they_agree() {
    let ([old, new], (nodes, peers)) = (["old", "new"].map(Outside::new), nodes(3).await);
    let first = nodes[0].pull("app:1", "", &old, &peers).await.unwrap();
    nodes[1].pull("app:1", "", &new, &peers).await.unwrap();
    new.is_down.store(true, Ordering::Relaxed);
    nodes[2].pull("app:1", "", &new, &peers).await.unwrap_err();
    let by_digest = first.digests[0].trim_start_matches("registry.example/");
    assert_eq!(nodes[2].content(&nodes[2].pull(by_digest, "", &new, &peers).await.unwrap()), "old");
    let refused = nodes[1].pull("app:1", "", &new, &peers).await.unwrap_err().to_string();
    assert!(refused.contains("different builds"), "a node's own build counts: {refused}");
    assert_eq!(nodes[1].content(&nodes[1].pull("app:1", "", &new, &[]).await.unwrap()), "new");
    assert_eq!(nodes[2].content(&nodes[2].pull("app:1", "", &new, &peers[1..]).await.unwrap()), "new");

    let image = Reference::parse(&first.digests[0]).unwrap();
    let other = nodes[1]
        .store
        .proof(&Reference::parse("registry.example/app:1").unwrap(), &Access::default())
        .unwrap();
    assert!(other.verify(&image).is_none(), "another image passes for the digest");
}

#[tokio::test]
async fn wrong_slow_and_dead_nodes_leave_the_pull_to_the_registry() {
    let (outside, (nodes, _)) = (Outside::new("content"), nodes(1).await);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = [
        serve(Arc::new(Faulty(|| full(Outside::new("CONTENT").layers.values().next().unwrap().clone()))))
            .await,
        serve(Arc::new(Faulty(|| streamed(stream::pending())))).await,
        serve(Arc::new(Faulty(|| streamed(stream::repeat_with(|| Ok(Bytes::from_static(&[0; 1 << 16])))))))
            .await,
        format!("http://{}", silent.local_addr().unwrap()),
    ];
    let peers = urls.map(|url| Peer { name: url.clone(), url });
    assert_eq!(nodes[0].content(&nodes[0].pull("app:1", "", &outside, &peers).await.unwrap()), "content");
    assert_eq!((outside.sent(), std::fs::read_dir(nodes[0].store.layers_root()).unwrap().count()), (2, 2));
}

#[tokio::test]
async fn image_that_is_shared_as_a_fallback_comes_from_nodes_only_while_its_registry_is_down() {
    let (outside, (nodes, peers)) = (Outside::new("content"), nodes(3).await);
    for node in &nodes[..2] {
        node.pull("fallback:1", "", &outside, &peers).await.unwrap();
    }
    assert_eq!(outside.sent(), 4);
    outside.is_down.store(true, Ordering::Relaxed);
    assert_eq!(
        nodes[2].content(&nodes[2].pull("fallback:1", "", &outside, &peers).await.unwrap()),
        "content"
    );
}
