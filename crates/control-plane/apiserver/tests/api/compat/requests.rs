//! isopod and upstream's kube-apiserver give the same responses to the requests in `requests.txt`, whose header
//! describes its format.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Layers, PeerCertificates};
use isopod_testkit::netns;
use tokio_util::sync::CancellationToken;

use super::response::{Response, exchange};
use super::upstream::Cluster;
use crate::custom_resources::established;
use crate::support::memory_store::MemoryStore;
use crate::support::{AdminAuthenticator, Caller, guarded_config};

const WIDGETS: &str = "
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {replicas: {type: integer}}}
          status: {type: object, properties: {replicas: {type: integer}}}
";

/// How alike the two responses must be.
#[derive(Clone, Copy)]
enum Comparison {
    Whole,
    /// Only the status code.
    Code,
    /// isopod responds with this status code, and upstream with another.
    Differs(u16),
}

/// One line of the file.
struct Case {
    line: &'static str,
    comparison: Comparison,
    request: http::Request<Bytes>,
}

fn cases() -> Vec<Case> {
    let (mut cases, mut variables) = (Vec::new(), BTreeMap::new());
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/compat/requests.txt");
    let lines: &'static str = std::fs::read_to_string(file).unwrap().leak();
    for line in lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (first, rest) = line.split_once(' ').unwrap();
        let (comparison, text) = match first.strip_prefix('~') {
            _ if first == "let" => {
                let (name, value) = rest.split_once(" = ").unwrap();
                variables.insert(format!("${name}"), value);
                continue;
            }
            Some("") => (Comparison::Code, rest),
            Some(code) => (Comparison::Differs(code.parse().unwrap()), rest),
            None => (Comparison::Whole, line),
        };
        // Backwards, since a name may begin with a shorter one.
        let text =
            variables.iter().rev().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));
        cases.push(Case { line, comparison, request: request(&text) });
    }
    cases
}

fn request(text: &str) -> http::Request<Bytes> {
    let (head, body) = text.split_once(" | < ").unwrap_or((text, ""));
    let mut parts = head.split(" | ");
    let (method, uri) = parts.next().unwrap().split_once(' ').unwrap();
    let mut headers = BTreeMap::from([("host", "localhost"), ("user-agent", "test/1")]);
    headers.extend((!body.is_empty()).then_some(("content-type", "application/json")));
    headers.extend(parts.map(|header| header.split_once(':').unwrap()));
    let mut request = http::Request::builder().method(method).uri(uri);
    for (name, value) in headers.into_iter().filter(|(_, value)| !value.is_empty()) {
        request = request.header(name, value.trim());
    }
    let body = body.replace(r"\n", "\n");
    let body = body.split(r"\xff").map(str::as_bytes).collect::<Vec<_>>().join(&0xff);
    request.body(body.into()).unwrap()
}

async fn define_widgets(caller: &Caller) {
    let (definitions, yaml) = ("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "application/yaml");
    assert_eq!(caller.send("POST", definitions, &[("content-type", yaml)], WIDGETS.into()).await.code, 201);
    established(caller, "widgets.example.com").await;
}

/// Describes the difference between the responses to a case, if it is not the expected one.
async fn difference(case: &Case, ours: &Arc<ApiServer>, theirs: &Cluster) -> Option<String> {
    let (near, far) = tokio::io::duplex(1 << 16);
    tokio::spawn(Arc::clone(ours).connection(far, PeerCertificates::default(), CancellationToken::new()));
    let upstream = theirs.connect().await;
    let (ours, theirs): (Response, Response) =
        tokio::join!(exchange(near, &case.request), exchange(upstream, &case.request));
    let is_expected = match case.comparison {
        Comparison::Whole => ours == theirs,
        Comparison::Code => ours.code == theirs.code,
        Comparison::Differs(code) => ours.code == code && theirs.code != code,
    };
    (!is_expected).then(|| format!("{}\n  isopod:   {ours}\n  upstream: {theirs}", case.line))
}

async fn compare() {
    let cluster = Cluster::start();
    let (_process, upstream) = cluster.start_upstream(&[]).await;
    let as_administrator =
        Box::new(|layers: Layers| Layers { authenticators: vec![Arc::new(AdminAuthenticator)], ..layers });
    let server =
        ApiServer::with_layers(guarded_config(), MemoryStore::new(), as_administrator).await.unwrap();
    server.start().await.unwrap();
    define_widgets(&upstream).await;
    define_widgets(&Caller::new(&server)).await;

    let cases = cases();
    let is_watch =
        |case: &&Case| case.request.uri().query().is_some_and(|query| query.contains("timeoutSeconds=5"));
    let (watches, others): (Vec<&Case>, Vec<&Case>) = cases.iter().partition(is_watch);
    let mut differences = Vec::new();
    for case in others {
        differences.extend(difference(case, &server, &cluster).await);
    }
    let watched = join_all(watches.iter().map(|case| difference(case, &server, &cluster))).await;
    differences.extend(watched.into_iter().flatten());
    assert!(
        differences.is_empty(),
        "{} of {} differ:\n{}",
        differences.len(),
        cases.len(),
        differences.join("\n")
    );
    server.stop();
}

#[test]
fn usual_and_odd_requests_get_the_responses_of_kube_apiserver() {
    netns::isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare());
    });
}
