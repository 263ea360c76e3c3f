//! Tests the kubelet on a fake runtime that fails on demand and has no events: back-off, retries, credentials and
//! relisting. The runtime never finishes collecting container stats.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used, reason = "a test")]

mod admission;
mod cleanup;
mod confinement;
mod connections;
mod credentials;
mod devices;
mod events;
mod health;
mod logind;
mod pod_cidr;
mod probes;
mod releases;
mod runtime;
mod static_pod_url;
mod static_pods;
mod status;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use isopod_apiserver::authn::ServiceAccountTokens;
use isopod_client::Client;
use isopod_client::{Clock, SystemClock};
use isopod_kubelet::cpuset::CpuSet;
use isopod_kubelet::numa::cpu_manager::Options;
use isopod_kubelet::numa::hints::Policy;
use isopod_kubelet::shutdown_periods::Period;
use isopod_kubelet::thresholds::{Signal, Threshold, Value as Least};
use isopod_kubelet::{Config, Dependencies, Tls};
use isopod_kubelet_core::resources;
use isopod_pki::tls::ServingCertificate;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Node as NodeObject, Pod, Secret, ServiceAccount};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Api;
use kube::api::{DeleteParams, ListParams, PostParams};
use logind::Logind;
use nix::mount::{MsFlags, mount};
use runtime::Fake;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

/// A clock that is days off the machine's.
struct SkewedClock;

impl Clock for SkewedClock {
    fn now(&self) -> Timestamp {
        SystemClock.now() + SignedDuration::from_hours(24 * 365)
    }
}

struct Node {
    client: Client,
    fake: Arc<Fake>,
    api: Arc<ApiServer>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), isopod_kubelet::Error>>,
    cgroup: String,
    pki: isopod_pki::Pki,
    dir: tempfile::TempDir,
}

impl Node {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        Self::start_on(Arc::default(), change).await
    }

    async fn start_on(fake: Arc<Fake>, change: impl FnOnce(&mut Config)) -> Self {
        Self::start_after(fake, async move |config: &mut Config, _: &Client| change(config)).await
    }

    /// `prepare` runs once the API server is up, before the kubelet starts.
    async fn start_after(fake: Arc<Fake>, prepare: impl AsyncFnOnce(&mut Config, &Client)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let local = [127, 0, 0, 1].into();
        let pki_config = isopod_pki::Config {
            directory: dir.path().join("pki"),
            node_name: "n1".into(),
            server_names: Vec::new(),
            node_addresses: vec![local],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        let now = SystemClock.now();
        let pki = isopod_pki::ensure(&pki_config, now).unwrap();
        let store = isopod_etcd::open(isopod_etcd::Config::new(dir.path().join("etcd"))).unwrap();
        let tokens = ServiceAccountTokens::new(
            "https://kubernetes.default.svc",
            &[],
            &pki.service_account_key_pem,
            std::slice::from_ref(&pki.service_account_public_key_pem),
        );
        let mut config = isopod_apiserver::Config::new(local, 6443, "10.43.0.0/16".parse().unwrap());
        config.authentication.service_accounts = Some(Arc::new(tokens.unwrap()));
        let api = ApiServer::new(config, store).await.unwrap();
        api.start().await.unwrap();
        let client = api.in_process(UserInfo::authenticated("admin", &["system:masters"]));
        let account: ServiceAccount =
            serde_json::from_value(json!({"metadata": {"name": "default"}})).unwrap();
        Api::namespaced(client.clone().into(), "default")
            .create(&PostParams::default(), &account)
            .await
            .unwrap();
        let tls = Tls {
            serving: ServingCertificate::new(&pki.kubelet_serving).unwrap(),
            clients: Arc::new(isopod_pki::tls::ClientTrust::new(pki.client_ca.certificate_pem()).unwrap()),
        };
        let mut config = Config::new("n1", local, dir.path().to_owned(), tls);
        config.port = 0;
        config.run_dir = dir.path().join("run");
        let name = dir.path().file_name().unwrap().to_string_lossy().trim_start_matches('.').to_owned();
        config.cgroup_root = format!("/isopod-test-{name}");
        // The machine's disk may be full.
        config.eviction.thresholds.clear();
        prepare(&mut config, &client).await;
        let cgroup = config.cgroup_root.trim_start_matches('/').to_owned();
        let stop = CancellationToken::new();
        let identity = UserInfo::authenticated("system:node:n1", &["system:nodes"]);
        let dependencies = Dependencies {
            client: api.in_process(identity),
            runtime: fake.clone(),
            images: fake.clone(),
            streaming: None,
            clock: Arc::new(SkewedClock),
            on_pod_cidr: Arc::new(|_| {}),
            validate_pod: isopod_apiserver::validate_pod,
        };
        let task = tokio::spawn(isopod_kubelet::run(config, dependencies, stop.clone()));
        Self { client, fake, api, stop, task, cgroup, pki, dir }
    }

    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone().into(), "default")
    }

    async fn pod(&self, name: &str, mut spec: Value) {
        spec["nodeName"] = json!("n1");
        let mut pod: Pod = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        pod.spec.as_mut().unwrap().automount_service_account_token = Some(false);
        self.pods().create(&PostParams::default(), &pod).await.unwrap();
    }

    async fn until(&self, name: &str, pointer: &str, want: &str) {
        self.eventually(&format!("{name} {pointer} {want}"), || async {
            let pod = self.pods().get_opt(name).await.map_err(|e| e.to_string())?;
            let value = serde_json::to_value(&pod).unwrap();
            match value.pointer(pointer).and_then(Value::as_str).unwrap_or_default() {
                found if found == want => Ok(()),
                _ => Err(format!("{:#}", value["status"])),
            }
        })
        .await;
    }

    async fn events(&self, reason: &str) -> Vec<String> {
        let api: Api<Event> = Api::namespaced(self.client.clone().into(), "default");
        let list = api.list(&ListParams::default()).await.unwrap();
        let list = list.items.into_iter().filter(|e| e.reason.as_deref() == Some(reason));
        list.filter_map(|e| e.message).collect()
    }

    async fn eventually<F: Future<Output = Result<(), String>>>(
        &self,
        what: &str,
        mut check: impl FnMut() -> F,
    ) {
        let mut last = String::new();
        let wait = async {
            while let Err(seen) = check().await {
                last = seen;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        if tokio::time::timeout(Duration::from_secs(60), wait).await.is_err() {
            panic!("{what}: {last}");
        }
    }

    async fn until_runtime_is_empty(&self) {
        self.eventually("runtime is empty", || async {
            let state = self.fake.0.lock().unwrap();
            let left = state.sandboxes.len() + state.containers.len();
            if left == 0 { Ok(()) } else { Err(format!("{:?}", state.calls)) }
        })
        .await;
    }

    async fn end(mut self) {
        self.stop.cancel();
        (&mut self.task).await.unwrap().unwrap();
        self.api.stop();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = isopod_kubelet::unmount_within(self.dir.path());
        for c in std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().filter_map(Result::ok) {
            remove_cgroup(&c.path().join(&self.cgroup));
        }
    }
}

fn remove_cgroup(dir: &std::path::Path) {
    for e in std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok) {
        if e.file_type().is_ok_and(|t| t.is_dir()) {
            remove_cgroup(&e.path());
        }
    }
    let _ = std::fs::remove_dir(dir);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_sandbox_and_stop_failures_are_reported_and_retried() {
    let node = Node::start().await;
    let waiting = "/status/containerStatuses/0/state/waiting/reason";
    let image = "reg.example.com/private/app:1";

    // Without credentials the pull fails and backs off.
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "a", "image": image}]});
    node.pod("none", spec.clone()).await;
    node.until("none", waiting, "ErrImagePull").await;
    node.until("none", waiting, "ImagePullBackOff").await;
    let messages = node.events("Failed").await;
    assert!(messages.contains(&"Error: ErrImagePull".to_owned()), "{messages:?}");
    assert!(
        messages.iter().any(|m| m == &format!("Failed to pull image {image:?}: unauthorized")),
        "{messages:?}"
    );

    // With credentials it succeeds; a sandbox that fails once is tried again.
    let config = json!({"auths": {"reg.example.com": {"username": "u", "password": "p"}}}).to_string();
    let secret: Secret = serde_json::from_value(json!({
        "metadata": {"name": "reg"}, "type": "kubernetes.io/dockerconfigjson",
        "stringData": {".dockerconfigjson": config},
    }))
    .unwrap();
    Api::namespaced(node.client.clone().into(), "default")
        .create(&PostParams::default(), &secret)
        .await
        .unwrap();
    node.fake.fail("run_pod_sandbox", 1);
    let mut with = spec;
    with["imagePullSecrets"] = json!([{"name": "reg"}]);
    with["restartPolicy"] = json!("Never");
    node.pod("with", with).await;
    node.until("with", "/status/phase", "Running").await;
    // The kubelet goes by the clock that it was given.
    let started = node.pods().get("with").await.unwrap().status.unwrap().start_time.unwrap().0;
    assert!(started > SystemClock.now() + SignedDuration::from_hours(24), "{started}");
    let messages = node.events("FailedCreatePodSandBox").await;
    assert_eq!(messages, ["Failed to create pod sandbox: run_pod_sandbox failed on request"]);

    // A present image is available to pods with the same credentials, without contacting the registry again.
    let pulls = node.fake.count("pull_image");
    let mut again =
        json!({"containers": [{"name": "c", "image": image}], "imagePullSecrets": [{"name": "reg"}]});
    node.pod("again", again.clone()).await;
    node.until("again", "/status/phase", "Running").await;
    assert_eq!(node.fake.count("pull_image"), pulls);
    again["imagePullSecrets"] = json!([]);
    node.pod("thief", again.clone()).await;
    node.until("thief", waiting, "ErrImagePull").await;
    again["containers"][0]["imagePullPolicy"] = json!("Never");
    node.pod("sneak", again).await;
    node.until("sneak", waiting, "ErrImageNeverPull").await;

    // A present image is looked up only once per container start.
    node.fake.0.lock().unwrap().import("there:1");
    node.pod("there", json!({"containers": [{"name": "d", "image": "there:1"}]})).await;
    node.until("there", "/status/phase", "Running").await;
    assert_eq!(node.fake.count("image_status there:1"), 1);

    // The exit is detected by relisting, without an event.
    node.fake.exit("a", 0);
    node.until("with", "/status/phase", "Succeeded").await;

    // If the runtime lacks user namespaces, the pod is not run in the host's.
    let spec = json!({"hostUsers": false, "containers": [{"name": "c", "image": "public:1"}]});
    node.pod("users", spec).await;
    let wanted = "Failed to create pod sandbox: can't set `spec.hostUsers: false`, runtime does not support user \
        namespaces: told so";
    node.eventually("the reason is reported", || async {
        let messages = node.events("FailedCreatePodSandBox").await;
        if messages.iter().any(|m| m == wanted) { Ok(()) } else { Err(format!("{messages:?}")) }
    })
    .await;
    assert_eq!(node.fake.count("run_pod_sandbox users"), 0);

    // A stop that fails is tried again, and the pod stays in the API until it succeeded.
    let spec =
        json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "b", "image": "public:1"}]});
    node.pod("sticky", spec).await;
    node.until("sticky", "/status/phase", "Running").await;
    node.fake.fail("stop_container", 1);
    node.pods().delete("sticky", &DeleteParams::default()).await.unwrap();
    node.eventually("sticky is gone", || async {
        match node.pods().get_opt("sticky").await {
            Ok(None) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(node.fake.count("stop_container") >= 2);

    for name in ["none", "with", "users", "again", "thief", "sneak", "there"] {
        node.pods().delete(name, &DeleteParams::default().grace_period(0)).await.unwrap();
    }
    node.until_runtime_is_empty().await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_post_start_hook_is_followed_by_the_pre_stop_hook() {
    let node = Node::start().await;
    node.fake.fail("exec_sync", 2);
    let hook = json!({"exec": {"command": ["true"]}});
    let container =
        json!({"name": "a", "image": "public:1", "lifecycle": {"postStart": hook, "preStop": hook}});
    node.pod("hooked", json!({"restartPolicy": "Never", "containers": [container]})).await;
    node.eventually("the preStop hook has run", || async {
        if node.events("FailedPreStopHook").await.is_empty() { Err("no event".to_owned()) } else { Ok(()) }
    })
    .await;
    node.end().await;
}

/// A slow disk usage measurement does not delay other evictions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disk_usage_measurement_does_not_delay_disk_pressure() {
    const FILES: usize = 2000;
    let node = Node::start_with(|config| {
        std::fs::create_dir(&config.data_dir).unwrap();
        let options = format!("size=64m,nr_inodes={FILES}");
        let kind = Some("tmpfs");
        mount(kind, &config.data_dir, kind, MsFlags::empty(), Some(options.as_str())).unwrap();
        config.eviction.thresholds = vec![Threshold::hard(Signal::NodefsInodesFree, Least::Percent(5.0))];
    })
    .await;
    let own = json!([{"name": "own", "emptyDir": {"sizeLimit": "1Gi"}}]);
    node.pod("limited", json!({"containers": [{"name": "a", "image": "public:1"}], "volumes": own})).await;
    node.until("limited", "/status/phase", "Running").await;
    let spare = node.dir.path().join("kubelet/spare");
    std::fs::create_dir(&spare).unwrap();
    for n in 0..FILES * 96 / 100 {
        std::fs::File::create(spare.join(n.to_string())).unwrap();
    }
    let nodes: Api<NodeObject> = Api::all(node.client.clone().into());
    node.eventually("the node tells that it is short of files", || async {
        let found = nodes.get("n1").await.map_err(|e| e.to_string())?;
        let conditions = found.status.unwrap_or_default().conditions.unwrap_or_default();
        let is_short = conditions.iter().any(|c| c.type_ == "DiskPressure" && c.status == "True");
        let counts = node.fake.count("list_container_stats");
        if is_short && counts > 0 { Ok(()) } else { Err(format!("{counts} counts, {conditions:?}")) }
    })
    .await;
    node.end().await;
}

/// Reservations are subtracted from allocatable, and a soft threshold that stays met evicts a pod.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservations_reduce_allocatable_and_a_soft_threshold_evicts() {
    let node = Node::start_with(|config| {
        config.reserve.kube = [("cpu".to_owned(), 100), ("memory".to_owned(), 64 << 20)].into();
        // More than any machine has, so it is always met.
        let low = Threshold::hard(Signal::MemoryAvailable, Least::QuantityString(1 << 60));
        config.eviction.thresholds = vec![Threshold { grace_ms: 1, ..low }];
    })
    .await;
    node.fake.fail("list_container_stats", u32::MAX);
    let nodes: Api<NodeObject> = Api::all(node.client.clone().into());
    let groups = std::path::Path::new("/sys/fs/cgroup");
    let limits = [
        groups.join("memory").join(&node.cgroup).join("kubepods/memory.limit_in_bytes"),
        groups.join(&node.cgroup).join("kubepods/memory.max"),
    ];
    node.eventually("the node and its group of pods have what is left", || async {
        let status = nodes.get("n1").await.map_err(|e| e.to_string())?.status.unwrap_or_default();
        let amount = |list: &Option<std::collections::BTreeMap<String, Quantity>>, name: &str| {
            list.as_ref()
                .and_then(|list| list.get(name))
                .map_or(0, |found| resources::parse_amount(name, &found.0))
        };
        let taken = |name| amount(&status.capacity, name) - amount(&status.allocatable, name);
        let limit = limits.iter().find_map(|file| std::fs::read_to_string(file).ok()).unwrap_or_default();
        let seen = (taken("cpu"), taken("memory"), limit.trim().parse().unwrap_or(0));
        let want = (100, 64 << 20, amount(&status.allocatable, "memory"));
        if seen == want && want.2 > 0 { Ok(()) } else { Err(format!("{seen:?} is not {want:?}")) }
    })
    .await;
    let resources = json!({"requests": {"memory": "1Mi"}});
    node.pod("modest", json!({"containers": [{"name": "a", "image": "public:1", "resources": resources}]}))
        .await;
    node.until("modest", "/status/reason", "Evicted").await;
    let message = node.pods().get("modest").await.unwrap().status.unwrap().message.unwrap();
    let want = "The node was low on resource: memory. Threshold quantity: 1Ei, available: ";
    assert!(message.starts_with(want), "{message}");
    node.until("modest", "/status/phase", "Failed").await;
    node.until_runtime_is_empty().await;
    node.end().await;
}

/// A pod with an integer CPU request gets exclusive CPUs, also across a kubelet restart. Needs two CPUs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guaranteed_pod_gets_exclusive_cpus_until_it_is_deleted() {
    let node = Node::start_with(|config| {
        config.reserve.kube = [("cpu".to_owned(), 1000)].into();
        config.placing.cpus = Some(Options::default());
        config.placing.topology = Policy::SingleNumaNode;
    })
    .await;
    let shared = json!({"containers": [{"name": "shared", "image": "public:1"}]});
    node.pod("shared", shared).await;
    node.until("shared", "/status/phase", "Running").await;
    let set = |name: &str| node.fake.cpus(name).parse::<CpuSet>().unwrap();
    let all = set("shared");
    assert!(all.len() >= 2, "{all}");
    let amounts = json!({"cpu": "1", "memory": "1Mi"});
    let own =
        json!({"name": "own", "image": "public:1", "resources": {"requests": amounts, "limits": amounts}});
    node.pod("own", json!({"terminationGracePeriodSeconds": 0, "containers": [own]})).await;
    node.until("own", "/status/phase", "Running").await;
    let own = set("own");
    assert_eq!(own.len(), 1);
    let state = std::fs::read_to_string(node.dir.path().join("kubelet/cpu_manager_state")).unwrap();
    assert!(state.contains(&format!("{{\"own\":\"{own}\"}}")), "{state}");
    let has = |want: CpuSet| {
        let found = set("shared");
        async move { if found == want { Ok(()) } else { Err(format!("{found} is not {want}")) } }
    };
    node.eventually("the others have the rest", || has(all.without(&own))).await;
    node.pods().delete("own", &DeleteParams::default().grace_period(0)).await.unwrap();
    node.eventually("they have all again", || has(all.clone())).await;
    node.end().await;
}

/// On node shutdown, pods terminate in priority order while logind waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_shutdown_terminates_pods_in_priority_order() {
    let mut logind = None;
    let node = Node::start_with(|config| {
        let dir = config.data_dir.parent().unwrap();
        let shutdown = &mut config.shutdown;
        shutdown.periods =
            vec![Period { priority: 0, grace_seconds: 20 }, Period { priority: 1000, grace_seconds: 20 }];
        (shutdown.system_bus, shutdown.logind_config_dir) = (dir.join("bus"), dir.join("logind.conf.d"));
        logind = Some(Logind::listen(&shutdown.system_bus, shutdown.logind_config_dir.clone()));
    })
    .await;
    let logind = logind.unwrap();
    let class = json!({"metadata": {"name": "important"}, "value": 1000});
    let class: PriorityClass = serde_json::from_value(class).unwrap();
    Api::all(node.client.clone().into()).create(&PostParams::default(), &class).await.unwrap();
    let important = json!([{"name": "a", "image": "public:1"}]);
    node.pod("important", json!({"priorityClassName": "important", "containers": important})).await;
    node.until("important", "/status/phase", "Running").await;
    let plain = json!({"containers": [{"name": "b", "image": "public:1"}]});
    node.pod("plain", plain.clone()).await;
    node.until("plain", "/status/phase", "Running").await;
    let held = |count: usize| async move { if count == 1 { Ok(()) } else { Err(format!("{count} locks")) } };
    node.eventually("logind would wait", || held(logind.inhibitor_locks())).await;

    logind.prepare_for_shutdown(true);
    for name in ["plain", "important"] {
        node.until(name, "/status/reason", "Terminated").await;
    }
    node.eventually("logind does not wait any more", || held(logind.inhibitor_locks() + 1)).await;
    {
        let state = node.fake.0.lock().unwrap();
        let stops = state.calls.iter().filter_map(|call| call.strip_prefix("stop_container "));
        let ids: Vec<&str> = stops.filter_map(|call| call.split(' ').next()).collect();
        let mut names: Vec<&str> = ids.iter().map(|id| state.names[*id].as_str()).collect();
        // A stop may be tried again.
        names.dedup();
        assert_eq!(names, ["b", "a"]);
    }
    node.pod("late", plain.clone()).await;
    node.until("late", "/status/reason", "NodeShutdown").await;

    // The shutdown is cancelled.
    logind.prepare_for_shutdown(false);
    node.eventually("logind would wait again", || held(logind.inhibitor_locks())).await;
    node.pod("again", plain).await;
    node.until("again", "/status/phase", "Running").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_are_deleted_when_the_root_directory_is_a_symlink() {
    let node = Node::start_with(|config| {
        let real = config.data_dir.with_file_name("real");
        std::fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(real, &config.data_dir).unwrap();
    })
    .await;
    let mounts =
        json!([{"name": "m", "mountPath": "/m"}, {"name": "m", "mountPath": "/part", "subPath": "part"}]);
    let spec = json!({"containers": [{"name": "a", "image": "public:1", "volumeMounts": mounts}],
        "volumes": [{"name": "m", "emptyDir": {"medium": "Memory"}}]});
    node.pod("linked", spec).await;
    node.until("linked", "/status/phase", "Running").await;
    node.pods().delete("linked", &DeleteParams::default()).await.unwrap();
    node.until("linked", "/metadata/name", "").await;
    node.end().await;
}
