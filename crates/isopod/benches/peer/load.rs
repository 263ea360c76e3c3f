//! The workloads that are run against both API servers.

use crate::wire::{ApiResponse, Client, JSON};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use std::time::{Duration, Instant};

/// Concurrent requests.
const CONCURRENCY: usize = 64;
/// Pods that are read.
const PODS: usize = 10_000;
const GETS: usize = 20_000;
const LISTS: usize = 16;
const CREATES: usize = 3_000;
const WATCHERS: usize = 100;
const EVENTS: usize = 1_000;
const PATIENCE: Duration = Duration::from_secs(60);
/// Lower bounds of a pod's size in a list, uncompressed and compressed.
const POD_BYTES_MIN: usize = 500;
const POD_PACKED_BYTES_MIN: usize = 20;
/// What Kubernetes' own components ask for, and what client-go allows by default.
const PROTOBUF: (&str, &str) = ("accept", "application/vnd.kubernetes.protobuf");
const GZIP: (&str, &str) = ("accept-encoding", "gzip");

/// A workload whose rate is measured.
pub(crate) struct Load {
    pub(crate) what: &'static str,
    /// How many times less CPU time than upstream's is wanted.
    pub(crate) budget: Option<f64>,
    /// Operations per round.
    pub(crate) times: usize,
    pub(crate) run: fn(Client, usize) -> BoxFuture<'static, Result<f64>>,
}

pub(crate) const LOADS: [Load; 7] = [
    Load {
        what: "GET a pod, 64 at once",
        budget: Some(20.0),
        times: GETS,
        run: |client, _| Box::pin(gets(client)),
    },
    Load {
        what: "LIST of 10,000 pods, 4 at once",
        budget: Some(20.0),
        times: LISTS,
        run: |client, _| Box::pin(lists(client, JSON)),
    },
    Load {
        what: "the same LIST, compressed",
        budget: None,
        times: LISTS,
        run: |client, _| Box::pin(lists(client, &[("accept", "application/json"), GZIP])),
    },
    Load {
        what: "the same LIST in protobuf",
        budget: None,
        times: LISTS,
        run: |client, _| Box::pin(lists(client, &[PROTOBUF])),
    },
    Load {
        what: "the same LIST in protobuf, compressed",
        budget: None,
        times: LISTS,
        run: |client, _| Box::pin(lists(client, &[PROTOBUF, GZIP])),
    },
    Load {
        what: "create a pod, 64 at once",
        budget: Some(10.0),
        times: CREATES,
        run: |client, round| Box::pin(creates(client, round)),
    },
    Load {
        what: "events of pods to 100 watchers",
        budget: None,
        times: WATCHERS * EVENTS,
        run: |client, round| Box::pin(events(client, round)),
    },
];

fn pods(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods")
}

fn pod(name: &str) -> Bytes {
    let resources = json!({"cpu": "100m", "memory": "500Mi"});
    let container = json!({"name": "pause", "image": "registry.k8s.io/pause:3.10", "ports": [{"containerPort": 80}],
        "resources": {"limits": resources, "requests": resources}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "bench"}},
        "spec": {"containers": [container]}});
    pod.to_string().into()
}

async fn namespace(client: &Client, name: &str) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    client.must("POST", "/api/v1/namespaces", namespace.to_string().into()).await?;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
    client.must("POST", &accounts, account.to_string().into()).await.map(drop)
}

/// Runs requests concurrently, and returns responses per second.
async fn rate<F: Future<Output = Result<Bytes>>>(
    count: usize,
    at_once: usize,
    request: impl Fn(usize) -> F,
) -> Result<f64> {
    let begin = Instant::now();
    let answers = stream::iter((0..count).map(request)).buffer_unordered(at_once);
    answers.try_for_each(|_| async { Ok(()) }).await?;
    Ok(count as f64 / begin.elapsed().as_secs_f64())
}

async fn create(client: &Client, namespace: &str, count: usize) -> Result<f64> {
    let path = pods(namespace);
    let one = |number: usize| {
        let (client, path) = (client.clone(), path.clone());
        async move { client.must("POST", &path, pod(&format!("pod-{number}"))).await }
    };
    rate(count, CONCURRENCY, one).await
}

/// The pods that are read.
pub(crate) async fn prepare(client: &Client) -> Result<()> {
    namespace(client, "read").await?;
    create(client, "read", PODS).await.map(drop)
}

async fn gets(client: Client) -> Result<f64> {
    let one = |number: usize| {
        let client = client.clone();
        async move { client.must("GET", &format!("{}/pod-{}", pods("read"), number % PODS), Bytes::new()).await }
    };
    rate(GETS, CONCURRENCY, one).await
}

async fn lists(client: Client, headers: &[(&str, &str)]) -> Result<f64> {
    let one = |_| {
        let client = client.clone();
        async move {
            // Neither stored nor decompressed, since the client is not being measured.
            let mut list = client.stream(&pods("read"), headers).await?;
            let mut bytes = 0;
            while let Some(piece) = list.next().await? {
                bytes += piece.len();
            }
            let least = if headers.contains(&GZIP) { POD_PACKED_BYTES_MIN } else { POD_BYTES_MIN };
            ensure!(bytes > PODS * least, "a list of {bytes} bytes");
            Ok(Bytes::new())
        }
    };
    rate(LISTS, 4, one).await
}

async fn creates(client: Client, round: usize) -> Result<f64> {
    let place = format!("create-{round}");
    namespace(&client, &place).await?;
    create(&client, &place, CREATES).await
}

/// Reads a watch until all pods have arrived. If the server closes a slow watch, it is reopened from the current state.
async fn follow(client: Client, path: String, mut stream: ApiResponse) -> Result<()> {
    let mut seen = 0;
    while seen < EVENTS {
        let frame = tokio::time::timeout(PATIENCE, stream.next()).await.context("no more events come")??;
        let Some(frame) = frame else {
            stream = client.stream(&path, JSON).await?;
            seen = 0;
            continue;
        };
        // Each event is a line.
        seen += memchr::memchr_iter(b'\n', &frame).count();
    }
    Ok(())
}

async fn events(client: Client, round: usize) -> Result<f64> {
    let place = format!("watch-{round}");
    namespace(&client, &place).await?;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let path = format!("{}?watch=1&resourceVersion=0", pods(&place));
        let stream = client.stream(&path, JSON).await?;
        watchers.push(tokio::spawn(follow(client.clone(), path, stream)));
    }
    let begin = Instant::now();
    create(&client, &place, EVENTS).await?;
    for watcher in watchers {
        watcher.await??;
    }
    Ok((WATCHERS * EVENTS) as f64 / begin.elapsed().as_secs_f64())
}
