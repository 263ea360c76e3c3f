//! Measures the cost of 1,000 CRDs (memory, time until a kind is served, discovery) and of a custom resource compared
//! with a ConfigMap. Uses an in-memory store and in-process requests.
//!
//! `cargo bench -p isopod-apiserver --bench definitions`
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "../tests/api/support/mod.rs"]
mod support;

use std::time::{Duration, Instant};

use http_body_util::BodyExt as _;
use isopod_api::{Value, json};
use isopod_figures::{Table, Unit};
use support::Caller;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const COUNT: usize = 1000;
const OBJECTS: usize = 2000;

/// A schema of some hundred fields, as many real ones have.
fn schema() -> Value {
    let text =
        json!({"type": "string", "description": "What people read about a field, in a sentence or two."});
    let section = |number: usize| {
        let fields =
            (0..20).map(|field| (format!("field{field}"), text.clone())).collect::<isopod_api::Map>();
        (format!("section{number}"), json!({"type": "object", "properties": fields}))
    };
    let sections = (0..10).map(section).collect::<isopod_api::Map>();
    json!({"type": "object", "properties": {"spec": {"type": "object", "properties": sections}}})
}

fn definition(number: usize, schema: &Value) -> Value {
    let (group, plural) = (format!("g{}.example.com", number % 50), format!("kind{number}s"));
    json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {"group": group, "scope": "Namespaced",
        "names": {"plural": plural, "kind": format!("Kind{number}")},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
}

fn resident_mib() -> f64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<f64>().unwrap() * 4096.0 / f64::from(1 << 20)
}

fn report(what: &str, value: f64, unit: Unit) {
    Table::Crds.row(what).result(value, unit).report();
}

/// Reads a response with gzip accepted, as Go's clients do, without decompressing it.
async fn timed(caller: &Caller, when: &str, uri: &str) {
    let request = http::Request::get(uri).header("accept-encoding", "gzip");
    let request = request.body(kube::client::Body::empty()).unwrap();
    let start = Instant::now();
    let bytes = caller.0.send(request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
    report(&format!("GET `{uri}`, {when}"), start.elapsed().as_secs_f64() * 1e3, Unit::Milliseconds);
    println!("  {} bytes", bytes.len());
}

const DOCUMENTS: [&str; 5] =
    ["/apis", "/apis/g1.example.com/v1", "/openapi/v3", "/openapi/v3/apis/g1.example.com/v1", "/openapi/v2"];

async fn objects(caller: &Caller, what: &str, uri: &str, spec: &str) {
    let start = Instant::now();
    for number in 0..OBJECTS {
        let object = json!({"metadata": {"name": format!("o{number}")}, spec: {"section1": {"field1": "v".repeat(200)}}});
        let object = if spec == "data" {
            json!({"metadata": object["metadata"], "data": {"k": "v".repeat(200)}})
        } else {
            object
        };
        assert_eq!(caller.post(uri, &object).await.code, 201);
    }
    report(&format!("{what} created"), OBJECTS as f64 / start.elapsed().as_secs_f64(), Unit::PerSecond);
    let start = Instant::now();
    for _ in 0..50 {
        assert_eq!(caller.get(uri).await.code, 200);
    }
    report(&format!("lists of {OBJECTS} {what}"), 50.0 / start.elapsed().as_secs_f64(), Unit::PerSecond);
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let server = support::server().await;
    let caller = Caller::new(&server);
    caller.get("/apis").await;
    let (before, schema) = (resident_mib(), schema());
    let mut took = Vec::with_capacity(COUNT);
    for number in 0..COUNT {
        let definition = definition(number, &schema);
        let start = Instant::now();
        assert_eq!(caller.post(DEFINITIONS, &definition).await.code, 201);
        let uri = format!("{DEFINITIONS}/{}", definition["metadata"]["name"].as_str().unwrap());
        while !caller.get(&uri).await.body["status"]["conditions"].is_array() {
            tokio::time::sleep(Duration::from_micros(200)).await;
        }
        took.push(start.elapsed());
    }
    took.sort();
    let ms = |at: usize| took[at].as_secs_f64() * 1e3;
    report("from create to Established, p50", ms(COUNT / 2), Unit::Milliseconds);
    report("from create to Established, p99", ms(COUNT * 99 / 100), Unit::Milliseconds);
    report("memory, including the store's history", resident_mib() - before, Unit::Mebibytes);
    for uri in DOCUMENTS {
        timed(&caller, "for the first time", uri).await;
    }
    report("memory after those requests", resident_mib() - before, Unit::Mebibytes);
    let description = json!({"spec": {"versions": [{"name": "v1", "served": true, "storage": true, "schema":
        {"openAPIV3Schema": {"type": "object", "description": "changed"}}}]}});
    let changed = format!("{DEFINITIONS}/kind1s.g1.example.com");
    assert_eq!(caller.patch(&changed, "merge-patch+json", &description).await.code, 200);
    for uri in DOCUMENTS {
        timed(&caller, "after a change", uri).await;
    }
    objects(&caller, "custom objects", "/apis/g1.example.com/v1/namespaces/default/kind1s", "spec").await;
    objects(&caller, "ConfigMaps", "/api/v1/namespaces/default/configmaps", "data").await;
    server.stop();
}
