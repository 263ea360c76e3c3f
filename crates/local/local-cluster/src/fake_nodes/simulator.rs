//! The control loop: one work queue for the Nodes and pods of all simulated nodes, and one for their Leases, which must
//! not wait behind the pods.

use crate::fake_nodes::addresses::Pool;
use crate::fake_nodes::pod::Step;
use crate::fake_nodes::requests::Requests;
use crate::fake_nodes::{Config, node, pod};
use futures::future::join_all;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_client::{Client, Clock, Informers, ObjectKey, Store, Subscription, SystemClock, WorkQueue};
use isopod_rules::node::is_ready;
use std::time::Duration;

/// Requests in flight for each queue. The store commits concurrent writes together.
const WORKERS: usize = 16;
/// The kubelet's interval.
const LEASE_RENEWAL: Duration = Duration::from_secs(10);
/// Names of indexes in the shared informers.
const BY_IP: &str = "fake-nodes/ip";
const BY_NODE: &str = "fake-nodes/node";

/// An item of the work queue, with the key of its Node or pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Task {
    Register(ObjectKey),
    Unregister(ObjectKey),
    SyncNode(ObjectKey),
    RenewLease(ObjectKey),
    SyncPod(ObjectKey),
}

struct Simulator<'a> {
    config: &'a Config,
    requests: Requests,
    queue: WorkQueue<Task>,
    leases: WorkQueue<Task>,
    nodes: Store<Node>,
    pods: Store<Pod>,
    node_ips: Pool,
    pod_ips: Pool,
}

/// Simulates nodes until the future is dropped.
pub(crate) async fn run(config: &Config, client: Client, informers: &Informers) {
    let (nodes, pods) = (informers.get::<Node>(), informers.get::<Pod>());
    nodes.add_index(BY_IP, node::internal_ips);
    pods.add_index(BY_IP, pod::ips);
    pods.add_index(BY_NODE, |pod| vec![pod.spec().node_name().to_owned()]);
    tokio::join!(nodes.wait_synced(), pods.wait_synced());
    let simulator = Simulator {
        config,
        requests: Requests(client),
        queue: WorkQueue::new("fake_nodes"),
        leases: WorkQueue::new("fake_node_leases"),
        nodes: nodes.store(),
        pods: pods.store(),
        node_ips: Pool::for_nodes(&config.ip_families),
        pod_ips: Pool::for_pods(&config.ip_families),
    };
    simulator.scale();
    let workers = join_all(
        [&simulator.queue, &simulator.leases].repeat(WORKERS).into_iter().map(|queue| simulator.work(queue)),
    );
    tokio::join!(simulator.follow(nodes.subscribe(), pods.subscribe()), workers);
}

impl Simulator<'_> {
    /// Runs once, so that a Node that a test deletes stays deleted.
    fn scale(&self) {
        let wanted = (0..self.config.count).map(|index| ObjectKey::new("", &node::name(index)));
        for key in wanted.filter(|key| self.nodes.get(key).is_none()) {
            self.queue.add(Task::Register(key));
        }
        for node in self.nodes.list().iter().filter(|node| node::is_surplus(node, self.config.count)) {
            self.queue.add(Task::Unregister(ObjectKey::of(&**node)));
        }
    }

    /// Queues the changed objects, and the Leases when they are due.
    async fn follow(&self, mut nodes: Subscription, mut pods: Subscription) {
        let mut renewal = tokio::time::interval(LEASE_RENEWAL);
        renewal.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                key = nodes.next() => self.queue.add(Task::SyncNode(key)),
                key = pods.next() => self.queue.add(Task::SyncPod(key)),
                _ = renewal.tick() => {
                    self.nodes.keys().into_iter().for_each(|key| self.leases.add(Task::RenewLease(key)));
                }
            }
        }
    }

    async fn work(&self, queue: &WorkQueue<Task>) {
        while let Some(task) = queue.get().await {
            match self.perform(&task).await {
                Ok(()) => queue.forget(&task),
                Err(error) => {
                    tracing::warn!(?task, %error, "failed to update a fake node or pod, retrying");
                    queue.add_rate_limited(task.clone());
                }
            }
            queue.done(&task);
            // Most tasks end without a request, and thousands of them must not hold the thread.
            tokio::task::consume_budget().await;
        }
    }

    async fn perform(&self, task: &Task) -> kube::Result<()> {
        match task {
            Task::Register(key) => {
                let node = node::manifest(key.name(), self.config.taint, &self.pod_ips.cidrs());
                self.requests.create_node(&node).await
            }
            Task::Unregister(key) => match self.nodes.get(key) {
                Some(node) => self.requests.delete(node.metadata()).await,
                None => Ok(()),
            },
            Task::SyncNode(key) => self.sync_node(key).await,
            Task::RenewLease(key) => match self.nodes.get(key).filter(|node| node::is_simulated(node)) {
                Some(node) => {
                    self.requests.apply_lease(key.name(), &node::lease(&node, SystemClock.now())).await
                }
                None => Ok(()),
            },
            Task::SyncPod(key) => self.sync_pod(key).await,
        }
    }

    async fn sync_node(&self, key: &ObjectKey) -> kube::Result<()> {
        let Some(node) = self.nodes.get(key).filter(|node| node::is_simulated(node)) else { return Ok(()) };
        let allocate = || self.node_ips.allocate(&|ip| !self.nodes.by_index(BY_IP, ip).is_empty());
        let status = node::status(&node, self.config.kubelet_version, &allocate, SystemClock.now());
        if *node.status() != status {
            self.leases.add(Task::RenewLease(key.clone()));
            return self.requests.report(node.metadata(), status.json()).await;
        }
        for pod in self.pods.by_index(BY_NODE, key.name()) {
            self.queue.add(Task::SyncPod(ObjectKey::of(&*pod)));
        }
        Ok(())
    }

    async fn sync_pod(&self, key: &ObjectKey) -> kube::Result<()> {
        let Some(pod) = self.pods.get(key) else { return Ok(()) };
        let node = self.nodes.find("", pod.spec().node_name());
        // The pods of a failed node are left to the node lifecycle controller.
        let Some(node) = node.filter(|node| node::is_simulated(node) && is_ready(node)) else {
            return Ok(());
        };
        let allocate = || self.pod_ips.allocate(&|ip| !self.pods.by_index(BY_IP, ip).is_empty());
        let step = pod::next_step(&pod, &node::internal_ips(&node), &allocate, SystemClock.now());
        match step {
            Step::Nothing => Ok(()),
            Step::Report(status) => self.requests.report(pod.metadata(), status.json()).await,
            Step::Remove => self.requests.delete(pod.metadata()).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_testkit::fake_api::FakeApi;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio_util::sync::CancellationToken;

    #[tokio::test(start_paused = true)]
    async fn leases_are_renewed_while_the_updates_of_pods_hang() {
        let (api, config) = (FakeApi::default(), Config::new(1, "v1.36.0"));
        let mut node = node::manifest(&node::name(0), false, &[]);
        let status = node::status(&node, config.kubelet_version, &Vec::new, SystemClock.now());
        node.set(Node::STATUS, status);
        api.put("api/v1/nodes", serde_json::to_value(&node).unwrap());
        for number in 0..2 * WORKERS {
            let pod = json!({"metadata": {"name": format!("p{number}"), "namespace": "d"},
                "spec": {"nodeName": node::name(0), "containers": [{"name": "c"}]}});
            api.put("api/v1/pods", serde_json::to_value(&pod).unwrap());
        }
        let counts = Arc::<[AtomicUsize; 2]>::default();
        let counted = Arc::clone(&counts);
        let writes = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_pod = request.uri().path().contains("/pods/");
            counted[usize::from(is_pod)].fetch_add(
                usize::from(is_pod || request.uri().path().contains("/leases/")),
                Ordering::Relaxed,
            );
            async move {
                if is_pod {
                    std::future::pending::<()>().await;
                }
                Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::empty()))
            }
        });
        let informers = Informers::new(api.client().into(), CancellationToken::new());
        let running = run(&config, Client::new(writes, "d"), &informers);
        tokio::time::timeout(LEASE_RENEWAL * 9 / 2, running).await.unwrap_err();
        let [leases, pods] = [0, 1].map(|at| counts[at].load(Ordering::Relaxed));
        assert!(leases >= 5 && pods == WORKERS, "{leases} renewals, {pods} updates of pods");
    }
}
