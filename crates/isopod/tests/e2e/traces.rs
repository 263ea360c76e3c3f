//! OpenTelemetry traces of the API server and the kubelet, as a collector receives them.

use crate::{BUSYBOX, cluster_with, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_component_server::traces::otlp::{self, ExportRequest, KeyValue, Span};
use isopod_testkit::{Cluster, run_ok, until};
use prost::Message as _;
use serde_json::json;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Receives spans on a Unix socket, and keeps each with the name of its service.
struct Collector {
    spans: Arc<Mutex<Vec<(String, Span)>>>,
    _runtime: tokio::runtime::Runtime,
}

impl Collector {
    fn start(socket: &Path) -> Result<Collector> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(async { isopod_plugin_api::listen(socket) })?;
        let spans = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&spans);
        let handler: isopod_plugin_api::UnaryHandler = Arc::new(move |method, request| {
            assert_eq!(method, otlp::EXPORT);
            for source in ExportRequest::decode(&*request).expect("a request").resource_spans {
                let service =
                    text(&source.resource.unwrap_or_default().attributes, "service.name").to_owned();
                let spans = source.scope_spans.into_iter().flat_map(|scope| scope.spans);
                kept.lock().expect("no panic").extend(spans.map(|span| (service.clone(), span)));
            }
            Box::pin(async { Ok(Vec::new()) })
        });
        runtime.spawn(isopod_plugin_api::serve(listener, handler));
        Ok(Collector { spans, _runtime: runtime })
    }

    fn of(&self, service: &str) -> Vec<Span> {
        let spans = self.spans.lock().expect("no panic");
        spans.iter().filter(|(of, _)| of == service).map(|(_, span)| span.clone()).collect()
    }

    /// Waits for a span whose name and whose ancestors' names are `path`, and returns the outermost of them.
    fn wait_for(&self, service: &str, path: &[&str]) -> Result<Span> {
        until(&path.join(" > "), MINUTE, || {
            let spans = self.of(service);
            let outermost = |leaf: &Span| {
                path.iter().rev().skip(1).try_fold(leaf.clone(), |child, name| {
                    let parent = spans.iter().find(|span| span.span_id == child.parent_span_id);
                    parent.filter(|span| span.name == *name && span.trace_id == child.trace_id).cloned()
                })
            };
            let mut leaves = spans.iter().filter(|span| path.last() == Some(&span.name.as_str()));
            let names = || spans.iter().map(|span| &span.name).collect::<std::collections::BTreeSet<_>>();
            leaves.find_map(outermost).with_context(|| format!("{service} has sent {:?}", names()))
        })
    }
}

fn text<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    let attribute = attributes.iter().find(|attribute| attribute.key == key);
    attribute.and_then(|found| found.value.as_ref()?.string_value.as_deref()).unwrap_or_default()
}

/// Creates a ConfigMap as a user of `group`, in a sampled trace whose ID is `byte` repeated.
fn create_in_trace(cluster: &Cluster, group: &str, byte: u8) -> Result<()> {
    let authority = cluster.data_dir().join("pki/client-ca");
    let file = cluster.directory.path().join("user.pem");
    let mut openssl = std::process::Command::new("openssl");
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -out -".split(' '));
    openssl.args(["-subj", &format!("/O={group}/CN=tester"), "-addext", "basicConstraints=CA:FALSE"]);
    openssl
        .arg("-CA")
        .arg(authority.with_extension("crt"))
        .arg("-CAkey")
        .arg(authority.with_extension("key"));
    std::fs::write(&file, run_ok(&mut openssl)?)?;
    let mut curl = cluster.host.command("curl");
    curl.args(["-sfk", "--noproxy", "*", "--cert"]).arg(&file);
    curl.args(["-H", &format!("traceparent: 00-{}-0101010101010101-01", format!("{byte:02x}").repeat(16))]);
    curl.args(["--json", r#"{"metadata": {"generateName": "traced-"}}"#]);
    run_ok(curl.arg("https://127.0.0.1:6443/api/v1/namespaces/default/configmaps")).map(drop)
}

#[test]
fn requests_and_pod_syncs_reach_a_collector() -> Result<()> {
    sandbox!();
    let directory = tempfile::tempdir()?;
    let [socket, api, kubelet] = ["otlp.sock", "api.yaml", "kubelet.yaml"].map(|f| directory.path().join(f));
    let collector = Collector::start(&socket)?;
    let endpoint = format!("unix://{}", socket.display());
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "TracingConfiguration", "endpoint": endpoint});
    std::fs::write(&api, file.to_string())?;
    let file = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "tracing": {"endpoint": endpoint, "samplingRatePerMillion": 1_000_000}});
    std::fs::write(&kubelet, file.to_string())?;
    let cluster = cluster_with(&[
        &format!("--tracing-config-file={}", api.display()),
        &format!("--kubelet-config={}", kubelet.display()),
    ])?;

    // The API server's rate is zero, so only a privileged client gets a trace. The webhook is down.
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let webhooks = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "w"}, "webhooks": [{"name": "w.example.com", "rules": [rule], "failurePolicy": "Ignore",
        "clientConfig": {"url": "https://127.0.0.1:1/"}, "sideEffects": "None", "admissionReviewVersions": ["v1"]}]});
    cluster.apply(&webhooks.to_string())?;
    cluster.kubectl(&["create", "rolebinding", "editors", "--clusterrole=admin", "--group=editors"])?;
    until("the role is bound", MINUTE, || create_in_trace(&cluster, "editors", 0xaa))?;
    create_in_trace(&cluster, "system:masters", 0xbb)?;
    let post = "POST /api/v1/namespaces/{:namespace}/configmaps";
    let request =
        collector.wait_for("apiserver", &[post, "Create", "Create etcd3", "etcdserverpb.KV/Txn"])?;
    ensure!(
        request.parent_span_id == [1; 8] && !text(&request.attributes, "audit-id").is_empty(),
        "{request:?}"
    );
    collector.wait_for("apiserver", &[post, "authorization"])?;
    let create = collector.wait_for("apiserver", &["Create", "SerializeObject"])?;
    let events: Vec<&str> = create.events.iter().map(|event| event.name.as_str()).collect();
    let steps =
        ["limitedReadBody succeeded", "About to store object in database", "About to write a response"];
    ensure!(events == steps, "{events:?}");
    collector.wait_for("apiserver", &[post, "Create", "Call validating webhook", "HTTP POST"])?;
    ensure!(collector.wait_for("apiserver", &["HTTP POST"])?.status.is_some(), "the call has failed");
    let spans = collector.of("apiserver");
    ensure!(spans.iter().all(|span| span.trace_id == [0xbb; 16]), "{spans:?}");

    let run = ["run", "traced", "--image", BUSYBOX, "--", "sleep", "1000"];
    until("the pod is created", MINUTE, || cluster.kubectl(&run))?;
    let sync = collector.wait_for("kubelet", &["syncPod", "runtime.v1.RuntimeService/StartContainer"])?;
    ensure!(text(&sync.attributes, "k8s.pod") == "default/traced", "{sync:?}");
    until("the log is served", MINUTE, || cluster.kubectl(&["logs", "traced"]))?;
    collector.wait_for("kubelet", &["/containerLogs/{podNamespace}/{podID}/{containerName}"])?;
    cluster.kubectl(&["delete", "pod", "traced", "--grace-period=1", "--wait=false"])?;
    collector.wait_for("kubelet", &["syncTerminatingPod", "runtime.v1.RuntimeService/StopContainer"])?;
    collector.wait_for("kubelet", &["syncTerminatedPod"]).map(drop)
}
