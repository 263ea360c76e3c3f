//! Tests how the kubelet follows `staticPodURL`.

use std::sync::Mutex;

use isopod_kubelet::StaticPodUrl;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// A web server with one response, which is only for requests with the header `X-Token: t`.
#[derive(Clone)]
struct Site {
    url: String,
    /// The status, the body, and the number of requests since they were set.
    state: Arc<Mutex<(u16, String, usize)>>,
}

impl Site {
    async fn start(body: String) -> Site {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/pods", listener.local_addr().unwrap());
        let site = Site { url, state: Arc::new(Mutex::new((200, body, 0))) };
        let state = site.state.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n")
                    && let Ok(byte) = stream.read_u8().await
                {
                    head.push(byte.into());
                }
                let (status, body) = {
                    let mut state = state.lock().unwrap();
                    state.2 += 1;
                    (if head.contains("\r\nX-Token: t\r\n") { state.0 } else { 401 }, state.1.clone())
                };
                let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        site
    }

    fn configure(&self, config: &mut Config) {
        let headers = [("x-token".to_owned(), "t".to_owned())];
        config.static_pod_url =
            Some(StaticPodUrl::new(&self.url, &headers, Some(Duration::from_millis(50))).unwrap());
    }

    /// Changes the response, and waits until the kubelet has handled it.
    async fn respond(&self, node: &Node, status: u16, body: String) {
        *self.state.lock().unwrap() = (status, body, 0);
        node.eventually("the URL is polled", || async {
            let requests = self.state.lock().unwrap().2;
            if requests >= 2 { Ok(()) } else { Err(format!("{requests} requests")) }
        })
        .await;
    }
}

fn pod(name: &str) -> Value {
    let spec = json!({"containers": [{"name": name, "image": "public:1"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

fn list(names: &[&str]) -> String {
    let items: Vec<Value> = names.iter().copied().map(pod).collect();
    json!({"apiVersion": "v1", "kind": "PodList", "items": items}).to_string()
}

const SOURCE: &str = "/metadata/annotations/kubernetes.io~1config.source";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pods_of_a_url_follow_its_valid_responses() {
    let site = Site::start(pod("web").to_string()).await;
    let node = Node::start_with(|config| site.configure(config)).await;
    node.until("web-n1", "/status/phase", "Running").await;
    node.until("web-n1", SOURCE, "http").await;

    let too_large = list(&[]) + &" ".repeat(10 << 20);
    for (status, body) in
        [(500, String::new()), (204, String::new()), (200, list(&["../x"])), (200, too_large)]
    {
        site.respond(&node, status, body).await;
    }
    site.respond(&node, 200, list(&["web", "db", "db"])).await;
    node.until("db-n1", "/status/phase", "Running").await;
    assert_eq!(
        (node.fake.count("run_pod_sandbox"), node.fake.count("stop_")),
        (2, 0),
        "web was not restarted"
    );

    site.respond(&node, 200, String::new()).await;
    node.until_runtime_is_empty().await;
    node.until("web-n1", "/metadata/name", "").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_nothing_is_an_orphan_until_the_url_responds() {
    let site = Site::start(list(&["web", "db"])).await;
    let node = Node::start_with(|config| site.configure(config)).await;
    for name in ["web-n1", "db-n1"] {
        node.until(name, "/status/phase", "Running").await;
    }
    let fake = node.fake.clone();
    node.end().await;

    site.state.lock().unwrap().0 = 503;
    let node = Node::start_on(fake, |config| site.configure(config)).await;
    node.pod("other", json!({"containers": [{"name": "other", "image": "public:1"}]})).await;
    node.until("other", "/status/phase", "Running").await;
    assert_eq!(node.fake.count("stop_"), 0);

    site.respond(&node, 200, list(&["web"])).await;
    node.until("web-n1", "/status/phase", "Running").await;
    node.eventually("only db is removed", || async {
        let sandboxes = node.fake.0.lock().unwrap().sandboxes.len();
        if sandboxes == 2 { Ok(()) } else { Err(format!("{sandboxes} sandboxes")) }
    })
    .await;
    assert_eq!(node.fake.count("run_pod_sandbox"), 3, "web was not restarted");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manifest_file_replaces_the_pod_of_its_name_from_the_url() {
    let (site, dir) = (Site::start(list(&["web"])).await, tempfile::tempdir().unwrap());
    let node = Node::start_with(|config| {
        site.configure(config);
        config.static_pod_dir = Some(dir.path().to_owned());
    })
    .await;
    node.until("web-n1", SOURCE, "http").await;
    let file = dir.path().join("web.json");
    std::fs::write(&file, pod("web").to_string()).unwrap();
    node.until("web-n1", SOURCE, "file").await;
    std::fs::remove_file(&file).unwrap();
    node.until("web-n1", SOURCE, "http").await;
    node.until("web-n1", "/status/phase", "Running").await;
    node.end().await;
}
