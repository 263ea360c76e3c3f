//! `/metrics`: the labels of requests, streams and admission, and the removal of series with their objects.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use http_body_util::BodyExt as _;
use isopod_api::{Value, json};

use crate::custom_resources::established;
use crate::support::{Caller, guarded_server};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TOTAL: &str = "apiserver_request_total";

/// The response to a scrape.
struct Scrape(String);

impl Scrape {
    async fn of(caller: &Caller) -> Scrape {
        Scrape(String::from_utf8(caller.get("/metrics").await.bytes).unwrap())
    }

    /// The sum of the samples that have these labels, written as `a=b c=d`; `None` if there are none.
    fn sum(&self, name: &str, labels: &str) -> Option<f64> {
        let labels: Vec<_> = labels.split_whitespace().map(|pair| pair.replace('=', "=\"") + "\"").collect();
        let samples = self.0.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let parts: Vec<_> = series.split(['{', ',', '}']).collect();
            let matches = parts[0] == name && labels.iter().all(|label| parts.contains(&label.as_str()));
            matches.then(|| value.parse::<f64>().unwrap())
        });
        samples.reduce(|a, b| a + b)
    }
}

#[tokio::test]
async fn requests_have_upstreams_verbs_and_scopes() {
    let caller = Caller::new(&guarded_server().await);
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    let one = format!("{MAPS}/a");
    caller.post(&format!("{MAPS}?dryRun=All"), &map).await;
    caller.post(MAPS, &map).await;
    caller.put(&one, &map).await;
    caller.patch(&one, "merge-patch+json", &json!({})).await;
    caller.apply(&one, "test", &map).await;
    let size = caller.get(&one).await.bytes.len();
    caller.get(MAPS).await;
    caller.get("/api/v1/configmaps").await;
    caller.delete(MAPS, &Value::Null).await;
    caller.delete(&one, &Value::Null).await;
    caller.get("/api/v1/endpoints").await;
    caller.get("/api/v1/namespaces/default/pods/none/log").await;
    let scrape = Scrape::of(&caller).await;
    for labels in [
        "verb=POST scope=resource code=201 dry_run=All",
        "verb=POST scope=resource code=201 dry_run=",
        "verb=PUT scope=resource code=200",
        "verb=PATCH scope=resource code=200",
        "verb=APPLY scope=resource code=200",
        "verb=GET scope=resource code=200",
        "verb=LIST scope=namespace code=200",
        "verb=LIST scope=cluster code=200",
        "verb=DELETE scope=namespace code=200",
        "verb=DELETE scope=resource code=404",
    ] {
        let labels =
            format!("component=apiserver group= version=v1 resource=configmaps subresource= {labels}");
        assert_eq!(scrape.sum(TOTAL, &labels), Some(1.0), "{labels}");
    }
    for (name, labels, value) in [
        (TOTAL, "verb=CONNECT resource=pods subresource=log code=404", 1.0),
        ("apiserver_request_duration_seconds_count", "resource=configmaps verb=POST", 2.0),
        ("apiserver_request_sli_duration_seconds_count", "resource=configmaps verb=POST", 1.0),
        ("apiserver_response_sizes_sum", "resource=configmaps verb=GET", size as f64),
        ("apiserver_requested_deprecated_apis", "resource=endpoints", 1.0),
        ("apiserver_resource_objects", "group= resource=namespaces", 4.0),
        ("apiserver_storage_objects", "resource=namespaces", 4.0),
        ("aggregator_unavailable_apiservice", "name=v1.apps", 0.0),
        ("apiserver_flowcontrol_current_executing_seats", "flow_schema=exempt", 1.0),
    ] {
        assert_eq!(scrape.sum(name, labels), Some(value), "{name} {labels}");
    }
    assert_eq!(scrape.sum("apiserver_requested_deprecated_apis", "resource=configmaps"), None);
    assert!(scrape.sum("apiserver_storage_events_received_total", "resource=configmaps") >= Some(1.0));
    assert!(scrape.sum("apiserver_storage_size_bytes", "storage_cluster_id=etcd-0").is_some());
    let plugins = "apiserver_admission_controller_admission_duration_seconds_count";
    assert!(scrape.sum(plugins, "name=ResourceQuota type=validate operation=CREATE").is_some());
    assert_eq!(scrape.sum(plugins, "name=ResourceQuota type=admit"), None);
}

#[tokio::test]
async fn clients_cannot_create_series() {
    let server = guarded_server().await;
    let (admin, stranger) = (Caller::new(&server), Caller::of(&server, "stranger", &[]));
    assert_eq!(stranger.get("/api/v1/podtemplates").await.code, 403);
    for path in ["/invented", "/api/v1/invented", "/api/v1/nodes/a/invented", "/api/v1/pods?dryRun=invented"]
    {
        admin.get(path).await;
    }
    admin.send("INVENTED", MAPS, &[], Vec::new()).await;
    let scrape = Scrape::of(&admin).await;
    // The test's own client is in this process, and counts its methods too.
    let mut served = scrape.0.lines().filter(|line| !line.starts_with("rest_client_"));
    assert_eq!(served.find(|line| line.to_lowercase().contains("invented")), None);
    assert_eq!(scrape.sum(TOTAL, "resource=podtemplates"), None);
    assert!(scrape.sum(TOTAL, "resource= verb=LIST code=403").is_some());
}

#[tokio::test]
async fn a_watch_is_long_running_until_it_ends() {
    let caller = Caller::new(&guarded_server().await);
    let query = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    let request = http::Request::get(format!("{MAPS}?{query}")).body(kube::client::Body::empty());
    let mut watch = caller.0.send(request.unwrap()).await.unwrap().into_body();
    watch.frame().await.unwrap().unwrap();
    let counts = async || {
        let scrape = Scrape::of(&caller).await;
        ["apiserver_longrunning_requests", TOTAL, "apiserver_watch_list_duration_seconds_count"]
            .map(|name| scrape.sum(name, "resource=configmaps scope=namespace"))
    };
    assert_eq!(counts().await, [Some(1.0), None, Some(1.0)]);
    drop(watch);
    let ended = async {
        while counts().await != [Some(0.0), Some(1.0), Some(1.0)] {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), ended).await.unwrap();
}

#[tokio::test]
async fn policies_count_failed_validations_until_their_binding_is_deleted() {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    const CHECKS: &str = "apiserver_validating_admission_policy_check_total";
    let caller = Caller::new(&guarded_server().await);
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    let named = |spec: Value| json!({"metadata": {"name": "counted"}, "spec": spec});
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let policy = json!({"failurePolicy": "Ignore", "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}, {"expression": "false"}, {"expression": "object.missing == 1"}]});
    assert_eq!(caller.post(&format!("{GROUP}/validatingadmissionpolicies"), &named(policy)).await.code, 201);
    let binding = json!({"policyName": "counted", "validationActions": ["Deny", "Audit"]});
    assert_eq!(caller.post(&bindings, &named(binding)).await.code, 201);
    // A change of bindings is in effect once it is visible.
    let create = async || {
        caller.get(&bindings).await;
        caller.post(MAPS, &json!({"metadata": {"name": "a"}})).await.code
    };
    assert_eq!(create().await, 422);
    let scrape = Scrape::of(&caller).await;
    let of = |action| scrape.sum(CHECKS, &format!("policy_binding=counted enforcement_action={action}"));
    assert_eq!(["deny", "audit", "allow", "warn"].map(of), [Some(1.0), Some(1.0), Some(1.0), None]);
    caller.delete(&format!("{bindings}/counted"), &Value::Null).await;
    assert_eq!(create().await, 201);
    assert_eq!(Scrape::of(&caller).await.sum(CHECKS, "policy=counted"), None);
}

#[tokio::test]
async fn the_series_of_a_custom_resource_are_removed_with_its_crd() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let caller = Caller::new(&guarded_server().await);
    let schema = json!({"type": "object", "x-kubernetes-validations": [{"rule": "true"}]});
    let definition = json!({"metadata": {"name": "gauges.example.com"}, "spec": {"group": "example.com",
        "scope": "Cluster", "names": {"plural": "gauges", "kind": "Gauge"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}});
    assert_eq!(caller.post(CRDS, &definition).await.code, 201);
    established(&caller, "gauges.example.com").await;
    let gauge = json!({"apiVersion": "example.com/v1", "kind": "Gauge", "metadata": {"name": "a"}});
    let before = Scrape::of(&caller).await;
    assert_eq!(caller.post("/apis/example.com/v1/gauges", &gauge).await.code, 201);
    let after = Scrape::of(&caller).await;
    assert_eq!(after.sum(TOTAL, "group=example.com resource=gauges verb=POST"), Some(1.0));
    for step in ["compilation", "evaluation"] {
        let name = format!("apiserver_cel_{step}_duration_seconds_count");
        assert!(after.sum(&name, "") > before.sum(&name, ""), "{name}");
    }
    caller.delete(&format!("{CRDS}/gauges.example.com"), &Value::Null).await;
    let removed = async {
        while Scrape::of(&caller).await.0.contains("resource=\"gauges") {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), removed).await.unwrap();
}
