//! Tests of watches against an API server that hangs, restarts, or loses changes. Time is paused.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use isopod_api::identity::UserInfo;
use isopod_api::json;
use kube::client::Body;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::*;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    /// Watches end at their timeout, with a bookmark if the revision has changed, as upstream's do.
    #[default]
    Healthy,
    /// Watches are accepted and then stay silent.
    DeadWatches,
    /// No request gets a response.
    Hanging,
    Unreachable,
    Forbidden,
}

#[derive(Default)]
struct Cluster {
    mode: Mode,
    revision: u64,
    /// The resource and kind of each request that was served.
    served: Vec<String>,
}

#[derive(Clone, Default)]
struct Server {
    cluster: Arc<Mutex<Cluster>>,
    requests: watch::Sender<[u64; 3]>,
}

type Reply = StreamBody<futures::stream::BoxStream<'static, Result<Frame<Bytes>, tower::BoxError>>>;

fn reply(code: u16, body: impl Future<Output = String> + Send + 'static) -> Response<Reply> {
    let frames = futures::stream::once(async { Ok(Frame::data(Bytes::from(body.await))) });
    Response::builder().status(code).body(StreamBody::new(frames.boxed())).unwrap()
}

impl Server {
    async fn serve(self, uri: http::Uri) -> Result<Response<Reply>, tower::BoxError> {
        let number = |name: &str| -> Option<u64> {
            uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name))?.parse().ok()
        };
        let (mode, revision) = {
            let cluster = self.cluster.lock();
            (cluster.mode, cluster.revision)
        };
        match mode {
            Mode::Hanging => return std::future::pending().await,
            Mode::Unreachable => return Err("connection refused".into()),
            Mode::Forbidden => {
                let status =
                    json!({"kind": "Status", "code": 403, "message": "pods is forbidden"}).to_string();
                return Ok(reply(403, async { status }));
            }
            Mode::Healthy | Mode::DeadWatches => {}
        }
        let Some(from) = number("resourceVersion=") else {
            let kind = if number("limit=") == Some(1) { "check" } else { "list" };
            self.cluster.lock().served.push(format!("{} {kind}", uri.path()));
            let list = json!({"metadata": {"resourceVersion": revision.to_string()}}).to_string();
            return Ok(reply(200, async { list }));
        };
        self.cluster.lock().served.push(format!("{} watch", uri.path()));
        let timeout = Duration::from_secs(number("timeoutSeconds=").unwrap());
        Ok(reply(200, async move {
            tokio::time::sleep(if mode == Mode::Healthy { timeout } else { Duration::from_secs(86_400) })
                .await;
            let revision = self.cluster.lock().revision;
            let object = json!({"metadata": {"resourceVersion": revision.to_string()}});
            if revision > from {
                format!("{}\n", json!({"type": "BOOKMARK", "object": object}))
            } else {
                String::new()
            }
        }))
    }

    fn run(&self, path: &str, freshness: Option<Freshness>) {
        let server = self.clone();
        let service =
            tower::service_fn(move |request: Request<Body>| server.clone().serve(request.uri().clone()));
        let client = crate::in_process(service, UserInfo::default());
        let mut watch = ListWatch::new(client, path.to_owned(), Selectors::default());
        watch.requests = Requests::of(self.requests.clone());
        if let Some(freshness) = freshness {
            watch = watch.monitored(freshness);
        }
        tokio::spawn(async move {
            loop {
                let _ = watch.next().await;
            }
        });
    }

    /// A server at revision 100 with a monitored watch of `/pods` and an ordinary one of `/services`.
    async fn start() -> (Self, Freshness) {
        let (server, freshness) = (Self::default(), Freshness::default());
        server.cluster.lock().revision = 100;
        server.run("/pods", Some(freshness.clone()));
        server.run("/services", None);
        server.during(1, Mode::Healthy).await;
        (server, freshness)
    }

    /// The requests that were served in that time, by resource.
    async fn during(&self, seconds: u64, mode: Mode) -> Vec<String> {
        self.cluster.lock().mode = mode;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let mut served = std::mem::take(&mut self.cluster.lock().served);
        served.sort_by_key(|request| request.starts_with("/services"));
        served
    }

    /// A restart at another revision, after which the heartbeat succeeds again.
    async fn restart(&self, revision: u64) -> Vec<String> {
        self.during(400, Mode::Unreachable).await;
        self.cluster.lock().revision = revision;
        Requests::of(self.requests.clone()).send(Remedy::Retry);
        self.during(7, Mode::Healthy).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_watch_is_confirmed_without_lists() {
    let (server, freshness) = Server::start().await;
    for _ in 0..20 {
        let before = freshness.confirmations();
        server.cluster.lock().revision += 1;
        let served = server.during(21, Mode::Healthy).await;
        assert!(served.iter().all(|request| request.ends_with("watch")), "{served:?}");
        assert!(freshness.confirmations() > before);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_resource_version_is_checked_by_a_list() {
    let (server, freshness) = Server::start().await;
    let before = freshness.confirmations();
    assert_eq!(server.during(70, Mode::Healthy).await, ["/pods watch"; 3]);
    assert_eq!(freshness.confirmations(), before + 3, "no bookmark is needed");
    assert_eq!(server.during(15, Mode::Healthy).await, ["/pods list", "/pods watch"]);
}

#[tokio::test(start_paused = true)]
async fn a_dead_watch_is_replaced_and_the_others_reconnect() {
    let (server, _) = Server::start().await;
    assert_eq!(server.during(20, Mode::DeadWatches).await, ["/pods watch"]);
    assert_eq!(server.during(30, Mode::Healthy).await, ["/pods list", "/pods watch", "/services watch"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_monitored_watch_relists_after_a_server_restart() {
    let (server, _) = Server::start().await;
    assert_eq!(
        server.restart(105).await,
        ["/pods list", "/pods watch", "/services check", "/services watch"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_ahead_of_its_server_lists_again() {
    let server = Server::default();
    server.cluster.lock().revision = 100;
    server.run("/services", None);
    server.during(1, Mode::Healthy).await;
    assert_eq!(server.restart(50).await, ["/services check", "/services list", "/services watch"]);
}

#[tokio::test(start_paused = true)]
async fn an_older_store_makes_all_watches_list_again() {
    let (server, _) = Server::start().await;
    server.cluster.lock().revision = 200;
    server.during(30, Mode::Healthy).await;
    // The watch of Services is still at 100, so it cannot tell.
    server.cluster.lock().revision = 150;
    assert!(server.during(80, Mode::Healthy).await.contains(&"/services list".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_cannot_recover_is_not_confirmed() {
    for (mode, cause) in [(Mode::Forbidden, "pods is forbidden"), (Mode::Hanging, "no response")] {
        let (server, freshness) = Server::start().await;
        server.during(25, mode).await;
        let before = freshness.confirmations();
        server.during(120, mode).await;
        assert_eq!(freshness.confirmations(), before);
        assert!(freshness.failure().unwrap().contains(cause), "{freshness:?}");
        server.during(40, Mode::Healthy).await;
        assert!(freshness.confirmations() > before && freshness.failure().is_none());
    }
}
