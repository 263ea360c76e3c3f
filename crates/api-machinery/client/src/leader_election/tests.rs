//! Leader election against a server that stores one Lease, on a paused clock.

use std::convert::Infallible;
use std::sync::Arc;

use http::{Method, Request, Response};
use http_body_util::BodyExt;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct Server {
    lease: Option<Value>,
    version: u32,
    /// The methods of the requests for the Lease.
    requests: Vec<Method>,
    events: Vec<Value>,
    /// The next request is never answered.
    hangs: bool,
}

impl Server {
    fn answer(&mut self, method: &Method, path: &str, body: Value) -> (u16, Value) {
        let refusal = |code: u16, reason: &str| {
            (code, json!({ "status": "Failure", "code": code, "reason": reason, "message": reason }))
        };
        if path.ends_with("/events") {
            self.events.push(body["message"].clone());
            return (201, body);
        }
        self.requests.push(method.clone());
        if method == Method::GET {
            return self.lease.clone().map_or_else(|| refusal(404, "NotFound"), |lease| (200, lease));
        }
        if method == Method::PUT && body["metadata"]["resourceVersion"] != json!(self.version.to_string()) {
            return refusal(409, "Conflict");
        }
        (200, self.store(body))
    }

    fn store(&mut self, mut lease: Value) -> Value {
        self.version += 1;
        lease["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.lease.insert(lease).clone()
    }

    fn holder(&self) -> Value {
        self.lease.as_ref().unwrap()["spec"]["holderIdentity"].clone()
    }
}

/// Leads until `work` ends, and returns the outcome with the server.
async fn lead(work: impl AsyncFnOnce(&Mutex<Server>)) -> (ElectionOutcome<()>, Arc<Mutex<Server>>) {
    let server: Arc<Mutex<Server>> = Arc::default();
    let shared = server.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let server = shared.clone();
        async move {
            let hangs = std::mem::take(&mut server.lock().hangs);
            if hangs {
                std::future::pending::<()>().await;
            }
            let (head, body) = request.into_parts();
            let body = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
            let (code, body) = server.lock().answer(&head.method, head.uri.path(), body);
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    let config = LeaderElectionConfig::new("kube-system", "test", "one");
    let elector = LeaderElector::new(crate::Client::new(service, "default"), config).recording("tester");
    let outcome = elector.run(CancellationToken::new(), |_| work(&server)).await;
    pass(1).await;
    (outcome, server)
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_renews_without_reading_and_records_events() {
    let (_, server) = lead(async |server| {
        pass(5).await;
        assert_eq!(server.lock().requests, [Method::GET, Method::POST, Method::PUT, Method::PUT]);
    })
    .await;
    assert_eq!(server.lock().events, [json!("one became leader"), json!("one stopped leading")]);
}

#[tokio::test(start_paused = true)]
async fn one_unanswered_request_does_not_cost_the_lease() {
    let (outcome, _) = lead(async |server| {
        pass(1).await;
        server.lock().hangs = true;
        pass(30).await;
    })
    .await;
    assert_eq!(outcome, ElectionOutcome::Finished(()));
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_released_after_an_unseen_write() {
    let (_, server) = lead(async |server| {
        let mut server = server.lock();
        let lease = server.lease.clone().unwrap();
        server.store(lease);
    })
    .await;
    assert_eq!(server.lock().holder(), json!(""));
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_overwrite_its_successor() {
    let (outcome, server) = lead(async |server| {
        let mut lease = server.lock().lease.clone().unwrap();
        lease["spec"]["holderIdentity"] = json!("two");
        server.lock().store(lease);
        pass(30).await;
    })
    .await;
    assert_eq!((outcome, server.lock().holder()), (ElectionOutcome::Lost, json!("two")));
}
