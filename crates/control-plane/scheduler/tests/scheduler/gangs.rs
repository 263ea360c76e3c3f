//! Gang scheduling tests, with the PodGroup API and the feature gate enabled.

use crate::{Cluster, object};
use isopod_scheduler::Config;
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use kube::api::{Api, PostParams};
use serde_json::json;
use std::time::Duration;

fn with_groups(config: &mut isopod_apiserver::Config) {
    let served = ["scheduling.k8s.io/v1alpha2=true".to_owned()];
    config.runtime_config = isopod_apiserver::RuntimeConfig::parse(&served).unwrap();
}

fn with_gangs() -> Config {
    Config { gang_scheduling: true, ..Config::default() }
}

impl Cluster {
    async fn group(&self, name: &str, least: usize) {
        let policy = json!({"gang": {"minCount": least}});
        let group = json!({"metadata": {"name": name}, "spec": {"schedulingPolicy": policy}});
        self.groups().create(&PostParams::default(), &object(group)).await.unwrap();
    }
    fn groups(&self) -> Api<PodGroup> {
        Api::namespaced(self.client.clone().into(), "default")
    }
    /// Three pods of a group, each of which takes most of a node.
    async fn create_gang_pods(&self, group: &str, class: &str) {
        for n in 0..3 {
            let pod = json!({"metadata": {"name": format!("{group}-{n}")}, "spec": {"priorityClassName": class,
                "schedulingGroup": {"podGroupName": group},
                "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "3"}}}]}});
            self.pods().create(&PostParams::default(), &object(pod)).await.unwrap();
        }
    }
    /// The nodes of those three, in order.
    async fn nodes_of_three(&self, group: &str) -> Vec<String> {
        let mut nodes = Vec::new();
        for n in 0..3 {
            nodes.push(self.node_of(&format!("{group}-{n}")).await);
        }
        nodes.sort();
        nodes
    }
    /// Waits until a group has its condition, and gives the reason.
    async fn condition(&self, group: &str, status: &str) -> String {
        let found = async {
            loop {
                let conditions = self.groups().get(group).await.unwrap().status.and_then(|s| s.conditions);
                let mut conditions = conditions.into_iter().flatten();
                let scheduled = conditions.find(|c| c.type_ == "PodGroupScheduled" && c.status == status);
                if let Some(condition) = scheduled {
                    return condition.reason;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), found).await.expect(group)
    }
    /// The pods that have a node.
    async fn bound_pods(&self) -> Vec<String> {
        let pods = self.pods().list(&Default::default()).await.unwrap().items.into_iter();
        let placed = pods.filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()));
        placed.filter_map(|pod| pod.metadata.name).collect()
    }
}

/// With two nodes for three pods none is bound, and what is alone goes first.
#[tokio::test(flavor = "multi_thread")]
async fn a_gang_is_scheduled_all_or_nothing() {
    let cluster = Cluster::start_with(with_groups).await;
    cluster.node("a", "z").await;
    cluster.node("b", "z").await;
    let stop = cluster.schedule_with(with_gangs());
    cluster.create_gang_pods("gang", "").await;
    cluster.group("gang", 3).await;
    assert_eq!(cluster.condition("gang", "False").await, "Unschedulable");
    cluster.pod("alone", json!({}), "3").await;
    cluster.node_of("alone").await;
    cluster.wait_for_event("gang-0", "pod group is unschedulable").await;
    assert_eq!(cluster.bound_pods().await, ["alone"]);
    cluster.node("c", "z").await;
    cluster.node("d", "z").await;
    let mut nodes = cluster.nodes_of_three("gang").await;
    nodes.dedup();
    assert_eq!(nodes.len(), 3);
    assert_eq!(cluster.condition("gang", "True").await, "Scheduled");
    stop.cancel();
    cluster.server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gang_preempts_only_if_all_its_pods_then_fit() {
    let cluster = Cluster::start_with(with_groups).await;
    cluster.node("a", "z").await;
    cluster.node("b", "z").await;
    cluster.class("high", 10).await;
    let stop = cluster.schedule_with(with_gangs());
    for name in ["one", "other"] {
        cluster.preemptible_pod(name, "").await;
        cluster.node_of(name).await;
    }
    cluster.group("gang", 3).await;
    cluster.create_gang_pods("gang", "high").await;
    assert_eq!(cluster.condition("gang", "False").await, "Unschedulable");
    assert_eq!(
        cluster.bound_pods().await,
        ["one", "other"],
        "two would have room without them, but not three"
    );
    cluster.node("c", "z").await;
    assert_eq!(cluster.nodes_of_three("gang").await, ["a", "b", "c"]);
    assert_eq!(cluster.bound_pods().await, ["gang-0", "gang-1", "gang-2"]);
    stop.cancel();
    cluster.server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_pods_are_scheduled_without_the_pod_group_api() {
    let cluster = Cluster::start().await;
    cluster.node("a", "z").await;
    let stop = cluster.schedule_with(with_gangs());
    cluster.pod("alone", json!({}), "1").await;
    cluster.node_of("alone").await;
    stop.cancel();
    cluster.server.stop();
}
