//! Runs a scenario on both control planes in lockstep.
//!
//! A step is over when both are equal and have not changed for a moment. Waiting for equality, and not for a fixed
//! time, makes the result independent of the machine's speed.

use crate::control_plane::ControlPlane;
use crate::kubelet::Nodes;
use crate::scenario::{PodAction, Scenario, Situation, Step};
use crate::snapshot::{Masks, NormalForm, Snapshot, TOUCHED};
use crate::workload::{Kind, NAME, NODES, collection};
use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join;
use isopod_api::{Value, json};
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(500);
const POLL_IN_TEAR_DOWN: Duration = Duration::from_secs(3);
/// Longer than the second for which upstream's Job controller batches pod events.
const QUIET: Duration = Duration::from_millis(2500);
/// Unequal control planes that have not changed for this long differ.
const QUIET_IF_UNEQUAL: Duration = Duration::from_secs(30);
const STEP_MAX: Duration = Duration::from_secs(150);

/// isopod's control plane and upstream's.
pub(crate) struct Pair {
    planes: [ControlPlane; 2],
    /// Each step holds it for reading. A restart waits until all scenarios have settled, since it loses queued events.
    steps: RwLock<()>,
}

/// A scenario in one control plane.
struct Side<'a> {
    nodes: Nodes<'a>,
    masks: Masks,
}

impl Side<'_> {
    async fn set_up(&self, now: &Situation) -> Result<()> {
        let Nodes { plane, namespace } = self.nodes;
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": "scripted"}, "provisioner": "test/scripted"});
        plane.apply("/apis/storage.k8s.io/v1/storageclasses/scripted", &class).await?;
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        plane.apply(&format!("/api/v1/namespaces/{namespace}"), &object).await?;
        self.nodes.register(now.workload.replicas, false).await?;
        for node in 0..NODES {
            self.nodes.report_ready(node).await?;
        }
        for (path, object) in now.workload.companions(namespace) {
            plane.apply(&path, &object).await?;
        }
        Ok(())
    }

    /// Annotates the objects that differ and whose status upstream leaves stale, so that their controllers sync them.
    /// A PodDisruptionBudget misses changes of its workload, and a DaemonSet a `NoSchedule` taint, until a pod changes.
    async fn touch(&self, snapshot: &Snapshot, differences: &[String]) -> Result<()> {
        for resource in [("policy/v1", "poddisruptionbudgets"), Kind::DaemonSet.resource()] {
            let status = format!("{}/{NAME}.status.", resource.1);
            let differs = differences.iter().any(|difference| difference.starts_with(&status));
            let Some(mut object) = snapshot.all(resource.1).first().filter(|_| differs).cloned() else {
                continue;
            };
            object["metadata"]["annotations"][TOUCHED] = object["metadata"]["resourceVersion"].clone();
            let path = format!("{}/{NAME}", collection(resource, self.nodes.namespace));
            self.nodes.plane.attempt("PUT", &path, &object).await?;
        }
        Ok(())
    }

    /// Acts as the kubelets once, and returns what they saw.
    async fn poll(&mut self, now: &Situation) -> Result<Snapshot> {
        self.nodes.plane.heartbeats.check().context(self.nodes.plane.name)?;
        let snapshot = Snapshot::read(self.nodes.plane, self.nodes.namespace, now.workload.kind).await?;
        self.masks.learn(&snapshot);
        for pod in snapshot.all("pods") {
            self.nodes.sync_pod(pod, now.node_lost).await?;
        }
        for claim in snapshot.all("persistentvolumeclaims") {
            self.nodes.provision(claim).await?;
        }
        Ok(snapshot)
    }

    /// Takes a step that leads to `now`, and returns the status code of a request that may be refused.
    async fn take(&mut self, step: Step, now: &Situation) -> Result<Option<u16>> {
        let Nodes { plane, namespace } = self.nodes;
        let workload = &now.workload;
        if workload.kind == Kind::DaemonSet && matches!(step, Step::Update(_)) {
            self.masks.mask_nodes((0..NODES).map(|node| self.nodes.name(node)));
        }
        match step {
            Step::Scale(nodes) if workload.kind == Kind::DaemonSet => {
                self.nodes.register(nodes, now.node_lost).await?
            }
            Step::Create | Step::Scale(_) | Step::Update(_) | Step::Suspend(_) => {
                plane.apply(&workload.path(namespace), &workload.manifest(namespace)).await?;
            }
            Step::Delete(propagation) => {
                let options = json!({"propagationPolicy": format!("{propagation:?}")});
                return plane.send("DELETE", &workload.path(namespace), &options).await.map(Some);
            }
            Step::Pod(action, position) => {
                let snapshot = Snapshot::read(plane, namespace, workload.kind).await?;
                let pods = snapshot.running_pods(&self.masks);
                if let Some(pod) = pods.get(position % pods.len().max(1)) {
                    return self.act_on_pod(action, pod).await;
                }
            }
            Step::LoseNode => {
                plane.heartbeats.set(self.nodes.name(0), false);
                self.nodes.register(workload.replicas, true).await?;
            }
            Step::RecoverNode => {
                self.nodes.recover().await?;
                self.nodes.register(workload.replicas, false).await?;
            }
            Step::RestartControllers => plane.restart_controllers().await?,
        }
        Ok(None)
    }

    async fn act_on_pod(&self, action: PodAction, pod: &Value) -> Result<Option<u16>> {
        let (plane, path) = (self.nodes.plane, self.nodes.pod_path(pod));
        match action {
            PodAction::Fail => self.nodes.end(pod, 1).await.map(|()| None),
            PodAction::Succeed => self.nodes.end(pod, 0).await.map(|()| None),
            PodAction::Delete => plane.send("DELETE", &path, &Value::Null).await.map(Some),
            PodAction::Evict => {
                let metadata = json!({"name": pod["metadata"]["name"]});
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
                plane.send("POST", &format!("{path}/eviction"), &eviction).await.map(Some)
            }
        }
    }

    /// Deletes the namespace, and acts as the kubelets until it is gone.
    async fn tear_down(&mut self, now: &Situation) -> Result<()> {
        let Nodes { plane, namespace } = self.nodes;
        let path = format!("/api/v1/namespaces/{namespace}");
        let now = Situation { node_lost: false, ..now.clone() };
        plane.heartbeats.set(self.nodes.name(0), true);
        let deadline = Instant::now() + STEP_MAX;
        plane.send("DELETE", &path, &Value::Null).await?;
        while plane.send("GET", &path, &Value::Null).await? != 404 {
            ensure!(Instant::now() < deadline, "{}: the namespace is not deleted", plane.name);
            self.poll(&now).await?;
            sleep(POLL_IN_TEAR_DOWN).await;
        }
        self.nodes.remove().await
    }
}

/// Waits until both sides have settled in the same state.
async fn settle([ours, theirs]: &mut [Side<'_>; 2], now: &Situation) -> Result<()> {
    let start = Instant::now();
    let (mut last, mut changed): (Option<[NormalForm; 2]>, _) = (None, start);
    loop {
        let (one, other) = try_join(ours.poll(now), theirs.poll(now)).await?;
        let awaited = [one.pending_timer(now), other.pending_timer(now)];
        let forms = [one.normal_form(&ours.masks), other.normal_form(&theirs.masks)];
        let differences = forms[0].differences(&forms[1]);
        if last.as_ref() != Some(&forms) || awaited != [None, None] {
            (last, changed) = (Some(forms), Instant::now());
        }
        if differences.is_empty() && changed.elapsed() >= QUIET {
            return Ok(());
        }
        // isopod's status must be current without help.
        if changed.elapsed() >= QUIET {
            theirs.touch(&other, &differences).await?;
        }
        if changed.elapsed() >= QUIET_IF_UNEQUAL || start.elapsed() >= STEP_MAX {
            let [ours, theirs] = awaited.map(|awaited| awaited.unwrap_or("nothing"));
            bail!("isopod / upstream, awaiting {ours} / {theirs}\n    {}", differences.join("\n    "));
        }
        sleep(POLL).await;
    }
}

impl Pair {
    pub(crate) fn new(isopod: ControlPlane, upstream: ControlPlane) -> Self {
        Self { planes: [isopod, upstream], steps: RwLock::default() }
    }

    /// Tells whether lost nodes are due to a slow API server.
    pub(crate) fn heartbeat_gaps(&self) -> String {
        let [ours, theirs] = self.planes.each_ref().map(|plane| plane.heartbeats.longest_gap());
        format!("longest time between heartbeats, isopod / upstream: {ours:.1?} / {theirs:.1?}")
    }

    pub(crate) async fn run(&self, scenario: &Scenario) -> Result<()> {
        let namespace = scenario.namespace();
        let nodes = self.planes.each_ref().map(|plane| Nodes { plane, namespace: &namespace });
        let mut sides = nodes.map(|nodes| Side { nodes, masks: Masks::default() });
        let mut now = scenario.start.clone();
        let result = async {
            try_join(sides[0].set_up(&now), sides[1].set_up(&now)).await?;
            settle(&mut sides, &now).await.context("before the first step")?;
            for (number, step) in (1..).zip(&scenario.steps) {
                let context = || format!("step {number}, {step:?}, with {}", scenario.start.workload.fixed);
                self.step(&mut sides, *step, &mut now).await.with_context(context)?;
            }
            Ok(())
        }
        .await;
        let [ours, theirs] = &mut sides;
        result.and(try_join(ours.tear_down(&now), theirs.tear_down(&now)).await.map(drop))
    }

    async fn step(&self, sides: &mut [Side<'_>; 2], step: Step, now: &mut Situation) -> Result<()> {
        let _guards = match step {
            Step::RestartControllers => (None, Some(self.steps.write().await)),
            _ => (Some(self.steps.read().await), None),
        };
        now.advance(step);
        let [ours, theirs] = sides;
        let (ours, theirs) = try_join(ours.take(step, now), theirs.take(step, now)).await?;
        ensure!(ours == theirs, "status codes of isopod / upstream: {ours:?} / {theirs:?}");
        settle(sides, now).await
    }
}
