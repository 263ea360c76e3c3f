//! isopod takes over the etcd of upstream's kube-apiserver, and hands it back.
//!
//! Upstream writes objects of every kind that it serves, and stops. isopod must serve all of them, in every version, as
//! upstream did; then it changes a label on each. Upstream starts again, and must see that label and no other change.
//!
//! `cargo test -p isopod-apiserver --test takeover`, as root, after `scripts/install-peer`.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "../api/support/mod.rs"]
mod support;
mod upstream;

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::facts::ResourceFacts;
use isopod_api::object::child_mut;
use isopod_api::release::{Gate, Selection};
use isopod_api::{Value, json};
use isopod_apiserver::RuntimeConfig;
use isopod_testkit::netns;
use support::{Caller, samples};
use upstream::{Cluster, ETCD};

/// The versions of the custom resource that `samples.yaml` defines.
const GADGETS: [&str; 2] = ["/apis/example.org/v1/gadgets", "/apis/example.org/v2/gadgets"];
/// Resources that only a kubelet or a controller can create objects of.
const WITHOUT_SAMPLE: [&str; 2] = ["podcertificaterequests", "storageversionmigrations"];
const LABEL: &str = "example.org/written-by";
/// Far beyond what a step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Objects by their path.
type Objects = BTreeMap<String, Value>;

#[test]
fn takeover_works_with_protobuf_storage() {
    run(&[]);
}

#[test]
fn takeover_works_with_json_storage() {
    run(&["--storage-media-type=application/json".to_owned()]);
}

/// An emulated release stores the beta versions of its time.
#[test]
fn takeover_works_with_the_storage_of_an_older_release() {
    let version = format!("--emulated-version=1.{}", upstream::minor_version() - 2);
    // Upstream's own controllers need the stable versions of those APIs.
    run(&[version, "--emulation-forward-compatible".to_owned()]);
}

fn run(flags: &[String]) {
    netns::isolated(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(take_over_and_hand_back(flags));
    });
}

async fn take_over_and_hand_back(flags: &[String]) {
    let cluster = Cluster::start();
    let (process, upstream) = cluster.start_upstream(flags).await;
    let served = samples::served(&upstream).await;
    let is_older_release = flags.iter().any(|flag| flag.starts_with("--emulated-version"));
    let created = create_samples(&upstream, &served, is_older_release).await;
    let written = read_all(&upstream, &served).await;
    drop(process);

    let mut config = support::config();
    config.runtime_config = RuntimeConfig::parse(&["api/all=true".to_owned()]).unwrap();
    // All tests of this binary select the same.
    Selection::current().with_gate(Gate::CoordinatedLeaderElection, true).apply();
    config.storage_json = flags.iter().any(|flag| flag.ends_with("json"));
    let store = isopod_kv::grpc::connect(&[ETCD.to_owned()], None).unwrap();
    let server = support::server_of(config, store, |_| {}).await;
    let isopod = Caller::new(&server);
    let mut differences = Vec::new();
    compare("taken over", &written, &read_all(&isopod, &served).await, &mut differences);
    for path in &created {
        let answer =
            isopod.patch(path, "merge-patch+json", &json!({"metadata": {"labels": {LABEL: "isopod"}}})).await;
        assert_eq!(answer.code, 200, "{path}: {}\n{}", answer.body, differences.join("\n"));
    }
    let rewritten = read_all(&isopod, &served).await;
    server.stop();

    let (_process, upstream) = cluster.start_upstream(flags).await;
    let handed_back = read_all(&upstream, &served).await;
    compare("handed back", &handed_back, &rewritten, &mut differences);
    for path in &created {
        let mut expected = content(&written[path]);
        expected["metadata"]["labels"][LABEL] = "isopod".into();
        samples::differences(
            &format!("labelled: {path}"),
            &expected,
            &content(&handed_back[path]),
            &mut differences,
        );
    }
    assert!(differences.is_empty(), "upstream != isopod\n{}", differences.join("\n"));
}

/// Creates objects of every served resource and of a custom one, and gives their paths.
async fn create_samples(
    caller: &Caller,
    served: &[&'static ResourceFacts],
    is_older_release: bool,
) -> Vec<String> {
    let created = samples::create_all(caller, served, is_older_release).await;
    for facts in served.iter().filter(|facts| !WITHOUT_SAMPLE.contains(&&*facts.plural)) {
        assert!(
            created.iter().any(|(sample_facts, _)| sample_facts.plural == facts.plural),
            "no sample of {}",
            facts.plural
        );
    }
    for collection in ["/apis/example.com/v1/things", "/apis/example.org/v1/converted", GADGETS[1]] {
        wait_until_served(caller, collection).await;
    }
    let gadget = json!({"apiVersion": "example.org/v2", "kind": "Gadget", "metadata": {"name": "a"},
        "spec": {"size": 3, "weights": {"a": 1.5}, "parts": [{"any": {"thing": [null]}}]}});
    let answer = caller.post(GADGETS[1], &gadget).await;
    assert_eq!(answer.code, 201, "{}", answer.body);
    let path = format!("{}/a", GADGETS[0]);
    let answer = caller
        .patch(&format!("{path}/status"), "merge-patch+json", &json!({"status": {"phase": "Up"}}))
        .await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    created.into_iter().map(|(_, path)| path).chain([path]).collect()
}

/// Upstream serves a CRD, and each of its versions, some time after it is ready.
async fn wait_until_served(caller: &Caller, collection: &str) {
    let served = async {
        while caller.get(collection).await.code != 200 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, served).await.unwrap_or_else(|_| panic!("{collection} is not served"));
}

/// Every object in every served version, including those that a server creates itself.
async fn read_all(caller: &Caller, served: &[&'static ResourceFacts]) -> Objects {
    let mut objects = Objects::new();
    for facts in served {
        for object in list(caller, &samples::collection(facts, "")).await {
            let meta = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let path = format!("{}/{}", samples::collection(facts, meta("namespace")), meta("name"));
            objects.insert(path, object);
        }
    }
    for collection in GADGETS {
        wait_until_served(caller, collection).await;
        objects.extend(
            list(caller, collection).await.into_iter().map(|object| (format!("{collection}/a"), object)),
        );
    }
    objects
}

async fn list(caller: &Caller, collection: &str) -> Vec<Value> {
    let answer = caller.get(collection).await;
    assert_eq!(answer.code, 200, "{collection}: {}", answer.body);
    let mut items = answer.body["items"].as_array().unwrap().clone();
    let annotations =
        items.iter_mut().filter_map(|item| item.pointer_mut("/metadata/annotations")?.as_object_mut());
    for (name, text) in annotations.flatten() {
        // JSON in a string, whose order of fields and nulls mean nothing.
        if name.starts_with("autoscaling.alpha.kubernetes.io/") {
            *text = Value::from_json(text.as_str().unwrap().as_bytes()).unwrap();
            drop_nulls(text);
        }
    }
    items
}

fn drop_nulls(value: &mut Value) {
    if let Some(map) = value.as_object_mut() {
        map.retain(|_, field| !field.is_null());
        map.values_mut().for_each(drop_nulls);
    }
}

/// Compares the objects that both have read at the same revision. Each server rewrites some of its own when it starts.
fn compare(step: &str, upstream: &Objects, isopod: &Objects, differences: &mut Vec<String>) {
    let mut compared = 0;
    for (path, theirs) in upstream {
        let revision = &theirs["metadata"]["resourceVersion"];
        if let Some(ours) = isopod.get(path).filter(|ours| ours["metadata"]["resourceVersion"] == *revision) {
            samples::differences(&format!("{step}: {path}"), theirs, ours, differences);
            compared += 1;
        }
    }
    assert!(compared * 2 > upstream.len(), "{step}: only {compared} of {} objects compared", upstream.len());
}

/// An object without what a new label changes, and without what servers write in the background.
fn content(object: &Value) -> Value {
    let mut object = object.clone();
    if object.get("aggregationRule").is_some() {
        object["rules"] = Value::Null;
    }
    // The generation of an EndpointSlice counts changes of its labels too.
    if object.get("addressType").is_some() {
        object["metadata"]["generation"] = Value::Null;
    }
    let metadata = child_mut(&mut object, "metadata");
    metadata.remove("resourceVersion");
    metadata.remove("managedFields");
    child_mut(&mut object, "status").remove("conditions");
    object
}
