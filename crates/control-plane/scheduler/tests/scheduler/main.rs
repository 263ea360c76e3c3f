//! The scheduler against a real API server with authorization, and against an HTTP extender.
#![allow(clippy::disallowed_types, reason = "tests act as outside clients")]
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod extenders;
mod gangs;
mod metrics;
mod releases;
mod volumes;

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use isopod_client::{Client, Informers};
use isopod_scheduler::{Config, run};
use k8s_openapi::api::core::v1::{Event, Namespace, Node, Pod, Service, ServiceAccount};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use kube::api::{Api, ListParams, PostParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const CONFIG_HEADER: &str = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";

struct Cluster {
    client: Client,
    server: Arc<ApiServer>,
    _data: tempfile::TempDir,
}

fn object<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).unwrap()
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }
    async fn start_with(change: impl FnOnce(&mut isopod_apiserver::Config)) -> Self {
        let data = tempfile::tempdir().unwrap();
        let store = isopod_etcd::open(isopod_etcd::Config::new(data.path().join("etcd"))).unwrap();
        let address = "127.0.0.1".parse().unwrap();
        let mut config = isopod_apiserver::Config::new(address, 6443, "10.43.0.0/16".parse().unwrap());
        change(&mut config);
        let server = ApiServer::new(config, store).await.unwrap();
        server.start().await.unwrap();
        let client = server.in_process(UserInfo::authenticated("admin", &["system:masters"]));
        let cluster = Cluster { client, server, _data: data };
        let params = PostParams::default();
        let _ = Api::<Namespace>::all(cluster.client.clone().into())
            .create(&params, &object(json!({"metadata": {"name": "default"}})))
            .await;
        let accounts: Api<ServiceAccount> = Api::namespaced(cluster.client.clone().into(), "default");
        accounts.create(&params, &object(json!({"metadata": {"name": "default"}}))).await.unwrap();
        cluster
    }
    /// Runs the scheduler as it runs in a cluster.
    fn schedule(&self, config: &str) -> CancellationToken {
        self.schedule_with(Config::from_yaml(&format!("{CONFIG_HEADER}{config}")).unwrap())
    }
    fn schedule_with(&self, config: Config) -> CancellationToken {
        let stop = CancellationToken::new();
        let client = self.server.in_process(UserInfo::authenticated("system:kube-scheduler", &[]));
        let informers = Informers::new(client.clone(), stop.clone());
        tokio::spawn(run(config, client, informers, stop.clone()));
        stop
    }
    async fn node(&self, name: &str, zone: &str) {
        let room = json!({"cpu": "4", "memory": "8Gi", "pods": "20"});
        let node = json!({"metadata": {"name": name, "labels":
            {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}},
            "status": {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]}});
        let api: Api<Node> = Api::all(self.client.clone().into());
        let mut stored = api.create(&PostParams::default(), &object(node)).await.unwrap();
        // Nobody looks whether it is ready here.
        stored.spec.get_or_insert_default().taints = None;
        api.replace(name, &PostParams::default(), &stored).await.unwrap();
    }
    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone().into(), "default")
    }
    async fn pod(&self, name: &str, labels: Value, cpu: &str) {
        let pod = json!({"metadata": {"name": name, "labels": labels}, "spec": {"containers":
            [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]}});
        self.pods().create(&PostParams::default(), &object(pod)).await.unwrap();
    }
    /// A class of pods that come before others.
    async fn class(&self, name: &str, priority: i32) {
        let class = json!({"metadata": {"name": name}, "value": priority});
        let api: Api<PriorityClass> = Api::all(self.client.clone().into());
        api.create(&PostParams::default(), &object(class)).await.unwrap();
    }
    /// A pod that takes most of a node, and is gone at once when it has to leave.
    async fn preemptible_pod(&self, name: &str, class: &str) {
        let pod = json!({"metadata": {"name": name}, "spec": {"priorityClassName": class,
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "3"}}}]}});
        self.pods().create(&PostParams::default(), &object(pod)).await.unwrap();
    }
    async fn node_of(&self, name: &str) -> String {
        let found = async {
            loop {
                let pod = self.pods().get(name).await.unwrap();
                if let Some(node) = pod.spec.and_then(|spec| spec.node_name) {
                    return node;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), found).await.unwrap_or_else(|_| panic!("{name} waits"))
    }
    /// Waits for an event about a pod that says this.
    async fn wait_for_event(&self, name: &str, text: &str) {
        let events: Api<Event> = Api::namespaced(self.client.clone().into(), "default");
        let mut seen = Vec::new();
        for _ in 0..1000 {
            let all = events.list(&ListParams::default()).await.unwrap().items;
            let of = |event: &&Event| event.involved_object.name.as_deref() == Some(name);
            seen = all.iter().filter(of).filter_map(|event| event.message.clone()).collect();
            if seen.iter().any(|message: &String| message.contains(text)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{text:?} is not among {seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn default_constraints_spread_the_pods_of_a_service() {
    let cluster = Cluster::start().await;
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b")] {
        cluster.node(name, zone).await;
    }
    let service =
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    let services: Api<Service> = Api::namespaced(cluster.client.clone().into(), "default");
    services.create(&PostParams::default(), &object(service)).await.unwrap();
    let constraints =
        "[{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]";
    let stop = cluster.schedule(&format!(
        "profiles: [{{pluginConfig: [{{name: PodTopologySpread, args: {{defaultingType: List, defaultConstraints: {constraints}}}}}]}}]"
    ));
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    for n in 0..6 {
        let name = format!("web-{n}");
        cluster.pod(&name, json!({"app": "web"}), "100m").await;
        *zones.entry(cluster.node_of(&name).await[..1].to_owned()).or_default() += 1;
    }
    assert_eq!(zones, BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 3)]));
    stop.cancel();
    cluster.server.stop();
}
