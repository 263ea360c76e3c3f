//! The pods of a simulated kubelet. It watches each Secret and ConfigMap that they mount, requests their service account
//! tokens, reports their status and finishes their deletion.
//!
//! Containers start and stop at once, with one status update each, where a real kubelet sends two or three.
//! A pod whose restart policy is Never succeeds as soon as it runs.

use crate::api::Api;
use crate::objects;
use crate::protobuf::{ObjectMeta, Pod};
use crate::reflector::{Change, follow};
use crate::stats::GaugeGuard;
use anyhow::Result;
use bytes::Bytes;
use prost::Message;
use serde_json::json;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

#[derive(Clone, Copy, PartialEq)]
enum Step {
    Start,
    Stop,
    Remove,
    Idle,
}

impl Step {
    fn next_for(pod: &Pod) -> Self {
        match (pod.status.phase.as_str(), pod.metadata.deletion_timestamp.is_some()) {
            ("Succeeded" | "Failed", true) => Self::Remove,
            (_, true) => Self::Stop,
            ("Pending", false) => Self::Start,
            ("Running", false) if pod.spec.restart_policy == "Never" => Self::Stop,
            _ => Self::Idle,
        }
    }
}

/// The watch of one Secret or ConfigMap, which ends with the last pod that mounts it.
struct Mount {
    listed: watch::Receiver<bool>,
    _task: AbortOnDropHandle<()>,
}

struct PodState {
    /// A worker holds a weak reference, and gives up when the step is replaced.
    step: Arc<Step>,
    mounts: Vec<Arc<Mount>>,
    /// Cleared when a list begins, to find the pods that were deleted while there was no watch.
    is_listed: bool,
    running: Option<GaugeGuard>,
    _counted: GaugeGuard,
}

pub(crate) struct PodManager {
    api: Arc<Api>,
    node: usize,
    /// By UID.
    pods: HashMap<String, PodState>,
    /// By the path of the watch.
    mounts: HashMap<String, Weak<Mount>>,
    pods_started: usize,
}

impl PodManager {
    pub(crate) fn new(api: Arc<Api>, node: usize) -> Self {
        Self { api, node, pods: HashMap::new(), mounts: HashMap::new(), pods_started: 0 }
    }

    pub(crate) fn handle(&mut self, change: Change) -> Result<()> {
        match change {
            Change::Listing => self.pods.values_mut().for_each(|pod| pod.is_listed = false),
            Change::Listed => self.pods.retain(|_, pod| pod.is_listed),
            Change::Applied(pod) => self.sync(Pod::decode(pod)?),
            Change::Deleted(pod) => {
                self.pods.remove(&Pod::decode(pod)?.metadata.uid);
                self.mounts.retain(|_, mount| mount.strong_count() > 0);
            }
        }
        Ok(())
    }

    fn sync(&mut self, pod: Pod) {
        let (uid, mut state) = self.pods.remove_entry(&pod.metadata.uid).unwrap_or_else(|| {
            let state = PodState {
                step: Arc::new(Step::Idle),
                mounts: self.mount_volumes(&pod),
                is_listed: true,
                running: None,
                _counted: self.api.stats.pods.enter(),
            };
            (pod.metadata.uid.clone(), state)
        });
        state.is_listed = true;
        if pod.status.phase != "Running" || pod.metadata.deletion_timestamp.is_some() {
            state.running = None;
        } else if state.running.is_none() {
            state.running = Some(self.api.stats.running.enter());
            self.api.stats.record_start(&pod.metadata.name);
        }
        let step = Step::next_for(&pod);
        if step != *state.step {
            state.step = Arc::new(step);
            let projected = pod.spec.volumes.iter().filter_map(|volume| volume.source.projected.as_ref());
            let has_token = projected
                .flat_map(|projected| &projected.sources)
                .any(|source| source.service_account_token.is_some());
            let worker =
                Worker { api: self.api.clone(), pod: pod.metadata, step: Arc::downgrade(&state.step) };
            match step {
                Step::Start => {
                    self.pods_started += 1;
                    let mounts = state.mounts.iter().map(|mount| mount.listed.clone()).collect();
                    tokio::spawn(worker.start(mounts, has_token, self.node, self.pods_started));
                }
                Step::Stop => drop(tokio::spawn(worker.stop())),
                Step::Remove => drop(tokio::spawn(worker.remove())),
                Step::Idle => {}
            }
        }
        self.pods.insert(uid, state);
    }

    fn mount_volumes(&mut self, pod: &Pod) -> Vec<Arc<Mount>> {
        let (namespace, mut mounts) = (&pod.metadata.namespace, Vec::new());
        for source in pod.spec.volumes.iter().map(|volume| &volume.source) {
            let projections = source.projected.iter().flat_map(|projected| &projected.sources);
            for config_map in
                source.config_map.iter().chain(projections.flat_map(|source| &source.config_map))
            {
                mounts.push(self.mount(namespace, "configmaps", &config_map.object.name));
            }
            mounts
                .extend(source.secret.as_ref().map(|secret| self.mount(namespace, "secrets", &secret.name)));
        }
        mounts
    }

    fn mount(&mut self, namespace: &str, resource: &str, name: &str) -> Arc<Mount> {
        let path = format!("/api/v1/namespaces/{namespace}/{resource}?fieldSelector=metadata.name%3D{name}");
        if let Some(mount) = self.mounts.get(&path).and_then(Weak::upgrade) {
            return mount;
        }
        let (sender, listed) = watch::channel(false);
        let task = tokio::spawn(follow(self.api.clone(), path.clone(), move |change| {
            if matches!(change, Change::Listed) {
                sender.send_replace(true);
            }
            Ok(())
        }));
        let mount = Arc::new(Mount { listed, _task: AbortOnDropHandle::new(task) });
        self.mounts.insert(path, Arc::downgrade(&mount));
        mount
    }
}

/// Takes one step for a pod. It is never aborted, so that slow responses are not lost from the latencies.
struct Worker {
    api: Arc<Api>,
    pod: ObjectMeta,
    step: Weak<Step>,
}

impl Worker {
    fn path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", self.pod.namespace, self.pod.name)
    }

    async fn send(&self, method: &str, path: &str, body: impl Into<Bytes>) {
        self.api.retry(method, path, body.into(), || self.step.strong_count() > 0).await;
    }

    /// The kubelet reads a pod before it patches the status.
    async fn report(&self, patch: String) {
        let path = self.path();
        self.send("GET", &path, Bytes::new()).await;
        self.send("PATCH", &format!("{path}/status"), patch).await;
    }

    async fn start(self, mounts: Vec<watch::Receiver<bool>>, has_token: bool, node: usize, number: usize) {
        if has_token {
            let path = format!("/api/v1/namespaces/{}/serviceaccounts/default/token", self.pod.namespace);
            self.send("POST", &path, objects::token_request(&self.pod.name, &self.pod.uid)).await;
        }
        for mut mount in mounts {
            if mount.wait_for(|listed| *listed).await.is_err() {
                return;
            }
        }
        self.report(objects::running_status(&self.pod.uid, node, number)).await;
    }

    async fn stop(self) {
        self.report(objects::succeeded_status(&self.pod.uid)).await;
    }

    async fn remove(self) {
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0,
            "preconditions": {"uid": self.pod.uid}});
        self.send("DELETE", &self.path(), options.to_string()).await;
    }
}
