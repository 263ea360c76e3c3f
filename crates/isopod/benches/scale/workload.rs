//! The workload of ClusterLoader2's load test: 30 pods per node, of which a quarter are in Deployments of 250, a quarter
//! in Deployments of 30, and half in Deployments of 5, in one namespace per 100 nodes. One of the 30 belongs to a
//! DaemonSet. A tenth of the Deployments mount a ConfigMap of their own, and a tenth a Secret.
//!
//! To fit two cores, few Deployments have a Service, and only one in 20 is scaled, updated and deleted. There are no
//! StatefulSets, volumes or NetworkPolicies.

use crate::cluster::{Cluster, Request};
use crate::objects;
use anyhow::Result;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const PODS_PER_NODE: usize = 30;
const NODES_PER_NAMESPACE: usize = 100;
/// Keeps the events of a small cluster within the burst that EventRateLimit allows a namespace.
const NAMESPACES_MIN: usize = 4;
const BIG: usize = 250;
const MEDIUM: usize = 30;
const SMALL: usize = 5;
/// One Deployment in this many is scaled, updated and deleted.
const CHANGED_ONE_IN: usize = 20;
/// One Deployment in this many mounts a ConfigMap, and another a Secret.
const MOUNTS_ONE_IN: usize = 10;
/// Deployments are created while fewer pods than this have yet to start, in place of ClusterLoader2's fixed rate.
const PENDING_PODS_MAX: usize = 3_000;
/// Deployments that are created between two checks of that limit.
const BATCH: usize = 16;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// The namespace of the DaemonSet, and its name.
const DAEMONS: &str = "daemons";
const DAEMON_SETS: &str = "/apis/apps/v1/namespaces/daemons/daemonsets";

struct Deployment {
    number: usize,
    name: String,
    namespace: String,
    replicas: usize,
    has_service: bool,
}

impl Deployment {
    fn collection(&self, resource: &str) -> String {
        let group = if resource == "deployments" { "apis/apps" } else { "api" };
        format!("/{group}/v1/namespaces/{}/{resource}", self.namespace)
    }

    fn path(&self, resource: &str) -> String {
        format!("{}/{}", self.collection(resource), self.name)
    }

    /// The request that creates what its pods mount, and the volume.
    fn volume(&self) -> Option<(Request, Value)> {
        let (metadata, data) = (json!({"name": self.name}), json!({"data.yaml": "a: 1\nb: 2\nc: 3\n"}));
        let (resource, object, volume) = match self.number % MOUNTS_ONE_IN {
            0 => (
                "configmaps",
                json!({"metadata": metadata, "data": data}),
                json!({"name": "data", "configMap": {"name": self.name}}),
            ),
            1 => (
                "secrets",
                json!({"metadata": metadata, "stringData": data}),
                json!({"name": "data", "secret": {"secretName": self.name}}),
            ),
            _ => return None,
        };
        Some((("POST", self.collection(resource), object), volume))
    }

    fn create(&self) -> Request {
        let mut template = objects::template(&self.name);
        if let Some((_, volume)) = self.volume() {
            template["spec"]["volumes"] = json!([volume]);
            template["spec"]["containers"][0]["volumeMounts"] =
                json!([{"name": "data", "mountPath": "/data"}]);
        }
        ("POST", self.collection("deployments"), objects::deployment(&self.name, self.replicas, template))
    }

    fn is_changed(&self) -> bool {
        self.number.is_multiple_of(CHANGED_ONE_IN)
    }
}

pub(crate) struct Workload {
    pub(crate) namespaces: Vec<String>,
    deployments: Vec<Deployment>,
    daemon_pods: usize,
}

impl Workload {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let count = (cluster.nodes / NODES_PER_NAMESPACE).max(NAMESPACES_MIN);
        let namespaces: Vec<String> = (0..count).map(|number| format!("load-{number}")).collect();
        let pods = cluster.nodes * (PODS_PER_NODE - 1);
        let mut sizes = [vec![BIG; pods / 4 / BIG], vec![MEDIUM; pods / 4 / MEDIUM]].concat();
        let rest = pods - sizes.iter().sum::<usize>();
        sizes.extend((0..rest).step_by(SMALL).map(|taken| SMALL.min(rest - taken)));
        let deployment = |(number, replicas): (usize, usize)| Deployment {
            number,
            name: format!("deployment-{number}"),
            namespace: namespaces[number % count].clone(),
            replicas,
            has_service: number.is_multiple_of(cluster.options.deployments_per_service),
        };
        let deployments = sizes.into_iter().enumerate().map(deployment).collect();
        Self { namespaces, deployments, daemon_pods: cluster.nodes }
    }

    /// The pods that should be running.
    pub(crate) fn pods(&self) -> usize {
        self.daemon_pods + self.deployments.iter().map(|deployment| deployment.replicas).sum::<usize>()
    }

    pub(crate) fn describe(&self) -> String {
        let services = self.deployments.iter().filter(|deployment| deployment.has_service).count();
        let (pods, deployments, namespaces) = (self.pods(), self.deployments.len(), self.namespaces.len());
        format!(
            "{pods} pods of {deployments} Deployments and a DaemonSet, {services} Services, {namespaces} namespaces"
        )
    }

    fn changed(&self) -> impl Iterator<Item = &Deployment> {
        self.deployments.iter().filter(|deployment| deployment.is_changed())
    }

    /// Creates the namespaces, ConfigMaps, Secrets and Services.
    pub(crate) async fn prepare(&self, cluster: &Cluster) -> Result<()> {
        cluster.create_namespaces(&[self.namespaces.clone(), vec![DAEMONS.to_owned()]].concat()).await?;
        cluster
            .send_all(self.deployments.iter().filter_map(|deployment| Some(deployment.volume()?.0)))
            .await?;
        let served = self.deployments.iter().filter(|deployment| deployment.has_service);
        cluster
            .send_all(served.map(|one| ("POST", one.collection("services"), objects::service(&one.name))))
            .await
    }

    /// Creates the DaemonSet and the Deployments, and waits until their pods run.
    pub(crate) async fn create(&self, cluster: &Cluster) -> Result<()> {
        cluster.admin.must("POST", DAEMON_SETS, &objects::daemon_set(DAEMONS)).await?;
        let (mut created, mut printed) = (self.daemon_pods, Instant::now());
        for batch in self.deployments.chunks(BATCH) {
            let running = || cluster.stats.running.get();
            cluster.wait("pods to start", || created.saturating_sub(running() + PENDING_PODS_MAX)).await?;
            cluster.send_all(batch.iter().map(Deployment::create)).await?;
            created += batch.iter().map(|deployment| deployment.replicas).sum::<usize>();
            if printed.elapsed() > PROGRESS_INTERVAL {
                eprintln!("    {} pods run in {:.0} MiB", running(), cluster.plane.usage()?.resident_mib);
                printed = Instant::now();
            }
        }
        cluster.await_pods(self.pods()).await
    }

    /// Scales Deployments alternately to half and to one and a half times their size. Returns the pods added and removed.
    pub(crate) async fn scale(&mut self, cluster: &Cluster) -> Result<usize> {
        let (mut requests, mut added, mut removed) = (Vec::new(), 0, 0);
        for (turn, deployment) in self.deployments.iter_mut().filter(|one| one.is_changed()).enumerate() {
            let step = deployment.replicas / 2;
            if turn.is_multiple_of(2) {
                deployment.replicas += step;
                added += step;
            } else {
                deployment.replicas -= step;
                removed += step;
            }
            let patch = json!({"spec": {"replicas": deployment.replicas}});
            requests.push(("PATCH", deployment.path("deployments"), patch));
        }
        self.roll_out(cluster, requests, added).await?;
        Ok(added + removed)
    }

    /// Updates Deployments, their Services and the DaemonSet. Returns the number of pods replaced.
    pub(crate) async fn update(&self, cluster: &Cluster) -> Result<usize> {
        let labels = json!({"metadata": {"labels": {"revision": "2"}}});
        let rollout = json!({"spec": {"template": labels}});
        let mut requests = vec![("PATCH", format!("{DAEMON_SETS}/{DAEMONS}"), rollout.clone())];
        for deployment in self.changed() {
            requests.push(("PATCH", deployment.path("deployments"), rollout.clone()));
            requests.extend(
                deployment.has_service.then(|| ("PATCH", deployment.path("services"), labels.clone())),
            );
        }
        let replaced = self.daemon_pods + self.changed().map(|deployment| deployment.replicas).sum::<usize>();
        self.roll_out(cluster, requests, replaced).await?;
        Ok(replaced)
    }

    /// Sends requests after which `starts` new pods must run.
    async fn roll_out(&self, cluster: &Cluster, requests: Vec<Request>, starts: usize) -> Result<()> {
        let target = cluster.stats.started.get() + starts;
        cluster.send_all(requests).await?;
        cluster.wait("new pods to start", || target.saturating_sub(cluster.stats.started.get())).await?;
        cluster.await_pods(self.pods()).await
    }

    /// Runs a small and a medium Job in each namespace to completion, and deletes them. Returns the number of pods.
    pub(crate) async fn run_jobs(&self, cluster: &Cluster) -> Result<usize> {
        let mut jobs = Vec::new();
        for namespace in &self.namespaces {
            let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
            jobs.extend([SMALL, MEDIUM].map(|pods| (path.clone(), format!("job-{pods}"), pods)));
        }
        cluster
            .send_all(jobs.iter().map(|(path, name, pods)| ("POST", path.clone(), objects::job(name, *pods))))
            .await?;
        let incomplete = async || {
            let complete = cluster.admin.occurrences("/apis/batch/v1/jobs", r#""type":"Complete""#).await?;
            Ok(jobs.len().saturating_sub(complete))
        };
        cluster.poll("Jobs to complete", incomplete).await?;
        cluster.send_all(jobs.iter().map(|(path, name, _)| delete(format!("{path}/{name}")))).await?;
        cluster.await_pods(self.pods()).await?;
        Ok(jobs.iter().map(|(_, _, pods)| pods).sum())
    }

    /// Deletes Deployments, their Services and the DaemonSet. Returns the number of pods removed.
    pub(crate) async fn delete(&mut self, cluster: &Cluster) -> Result<usize> {
        let mut requests = vec![delete(format!("{DAEMON_SETS}/{DAEMONS}"))];
        for deployment in self.changed() {
            requests.push(delete(deployment.path("deployments")));
            requests.extend(deployment.has_service.then(|| delete(deployment.path("services"))));
        }
        let before = self.pods();
        self.deployments.retain(|deployment| !deployment.is_changed());
        self.daemon_pods = 0;
        self.roll_out(cluster, requests, 0).await?;
        Ok(before - self.pods())
    }
}

/// By default a Job would orphan its pods.
fn delete(path: String) -> Request {
    ("DELETE", format!("{path}?propagationPolicy=Background"), Value::Null)
}
