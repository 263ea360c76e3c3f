//! The pods of this node: one worker each, indexed by UID.
//!
//! Every source of change (the API, the runtime, a Secret update, eviction) writes the desired state into [`PodShared`]
//! and wakes the worker, which reconciles the whole pod. Wake-ups carry no data, so none can be lost or reordered.
//! In-memory state such as back-off is simply reset by a restart.

pub(crate) mod launch;
pub(crate) mod mirror;
pub(crate) mod orphans;
pub(crate) mod publish;
pub(crate) mod source;
pub(crate) mod static_pods;
pub(crate) mod steps;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_kubelet_core::{Ending, Observed, spec};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use crate::volumes::MountedVolumes;

/// Where a pod came from: `file` or `api`.
pub(crate) const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// What a static pod was made from.
pub(crate) const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// Marks a mirror; its value is the static pod's hash.
pub(crate) const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

/// What the worker is to bring about.
#[derive(Clone, Debug)]
pub(crate) struct DesiredState {
    /// The pod as the API or the manifest has it.
    pub(crate) pod: Arc<Pod>,
    /// The API's picture of a static pod.
    pub(crate) mirror: Option<Arc<Pod>>,
    /// Gone from its source: end it.
    pub(crate) removed: bool,
    /// Why the kubelet itself ends it.
    pub(crate) ending: Option<Ending>,
    /// The runtime reported a change.
    pub(crate) stale: bool,
    /// A Secret or ConfigMap of the pod changed, or what the pod shows of itself.
    pub(crate) refresh: bool,
}

/// What others may know of a pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// What the runtime has of it.
    pub(crate) observed: Observed,
    /// Its status as computed last.
    pub(crate) status: PodStatus,
    /// The pod with the resources that it was given, once that was decided.
    pub(crate) given: Option<Arc<Pod>>,
    /// Nothing of it is started again.
    pub(crate) over: bool,
    /// None of its containers runs, and its resources are free.
    pub(crate) stopped: bool,
    /// Its volumes and cgroup have been released too.
    pub(crate) released: bool,
    /// The phase that the API was last told.
    pub(crate) told: Option<String>,
    /// Its volumes, once they are set up.
    pub(crate) volumes: Arc<MountedVolumes>,
    /// It passed admission and counts against the node's resources.
    pub(crate) admitted: bool,
}

/// One pod, as its worker and others share it.
pub(crate) struct PodShared {
    pub(crate) uid: String,
    pub(crate) is_static: bool,
    desired: Mutex<DesiredState>,
    wake: Notify,
    view: RwLock<View>,
}

impl PodShared {
    pub(crate) fn new(pod: Arc<Pod>, is_static: bool) -> Self {
        Self {
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            is_static,
            desired: Mutex::new(DesiredState {
                pod,
                mirror: None,
                removed: false,
                ending: None,
                stale: true,
                refresh: false,
            }),
            wake: Notify::new(),
            view: RwLock::default(),
        }
    }

    pub(crate) fn pod(&self) -> Arc<Pod> {
        self.desired.lock().pod.clone()
    }

    pub(crate) fn mirror(&self) -> Option<Arc<Pod>> {
        self.desired.lock().mirror.clone()
    }

    /// The object that the API has for this pod.
    pub(crate) fn api_pod(&self) -> Option<Arc<Pod>> {
        let desired = self.desired.lock();
        if self.is_static { desired.mirror.clone() } else { Some(desired.pod.clone()) }
    }

    pub(crate) fn view(&self) -> View {
        self.view.read().clone()
    }

    /// Changes what is wanted, and wakes the worker.
    pub(crate) fn change(&self, f: impl FnOnce(&mut DesiredState)) {
        f(&mut self.desired.lock());
        self.wake.notify_one();
    }

    /// Ends a pod after all that was admitted, before anything of it runs. It holds no room from now on, since others are
    /// sent here as soon as the API hears of its end.
    pub(crate) fn refuse(&self, reason: &str, message: String) {
        self.view.write().admitted = false;
        let ending = Ending { reason: reason.to_owned(), message, grace_seconds: Some(0), rejected: true };
        self.change(|desired| desired.ending = Some(ending));
    }
}

/// All pods of this node.
pub(crate) struct Pods {
    by_uid: RwLock<HashMap<String, Arc<PodShared>>>,
    /// Held while a pod is admitted, so that two cannot be given the same room.
    admission: Mutex<()>,
    /// Counts changes of any pod's view.
    changed: watch::Sender<u64>,
}

impl Pods {
    pub(crate) fn new() -> Self {
        Self { by_uid: RwLock::default(), admission: Mutex::new(()), changed: watch::channel(0).0 }
    }

    pub(crate) fn get(&self, uid: &str) -> Option<Arc<PodShared>> {
        self.by_uid.read().get(uid).cloned()
    }

    pub(crate) fn list(&self) -> Vec<Arc<PodShared>> {
        self.by_uid.read().values().cloned().collect()
    }

    /// The pod of that name; the newest where an older one is still ending. A static pod is also found by
    /// the uid of its mirror.
    pub(crate) fn find(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<Arc<PodShared>> {
        let mut found: Vec<_> = self
            .list()
            .into_iter()
            .filter(|p| {
                let pod = p.pod();
                pod.metadata.name.as_deref() == Some(name)
                    && pod.metadata.namespace.as_deref() == Some(namespace)
            })
            .filter(|p| {
                uid.is_none_or(|uid| {
                    p.uid == uid || p.mirror().is_some_and(|m| m.metadata.uid.as_deref() == Some(uid))
                })
            })
            .collect();
        found.sort_by_key(|p| p.view().over);
        found.into_iter().next()
    }

    /// Told of every change of a pod's view.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Waits until nothing is left of pods that end, but at most that long. Answers whether that is so.
    pub(crate) async fn wait_released(&self, pods: &[Arc<PodShared>], limit: Duration) -> bool {
        self.wait(pods, limit, |view| view.released).await
    }

    /// Waits until the API knows that pods are over, but at most that long.
    pub(crate) async fn wait_told(&self, pods: &[Arc<PodShared>], limit: Duration) -> bool {
        self.wait(pods, limit, |view| matches!(view.told.as_deref(), Some("Failed" | "Succeeded"))).await
    }

    async fn wait(&self, pods: &[Arc<PodShared>], limit: Duration, done: impl Fn(&View) -> bool) -> bool {
        let mut changed = self.subscribe();
        let all = async {
            let is_left = |p: &Arc<PodShared>| !done(&p.view.read()) && self.get(&p.uid).is_some();
            while pods.iter().any(is_left) && changed.changed().await.is_ok() {}
        };
        tokio::time::timeout(limit, all).await.is_ok()
    }

    fn touch(&self) {
        self.changed.send_modify(|n| *n += 1);
    }

    fn forget(&self, uid: &str) {
        self.by_uid.write().remove(uid);
        self.touch();
    }

    /// Updates a known pod, or adds a new one. Returns the pod if it is new, and so needs a worker.
    fn upsert(&self, pod: Arc<Pod>, is_static: bool) -> Option<Arc<PodShared>> {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        if let Some(known) = self.get(&uid) {
            known.change(|d| {
                // Volumes of the downward API show them.
                let (new, old) = (&pod.metadata, &d.pod.metadata);
                d.refresh |= new.labels != old.labels || new.annotations != old.annotations;
                d.pod = pod;
                d.removed = false;
            });
            return None;
        }
        let shared = Arc::new(PodShared::new(pod, is_static));
        self.by_uid.write().insert(uid, shared.clone());
        Some(shared)
    }

    /// A pod is gone from its source.
    pub(crate) fn remove(&self, uid: &str, last: Option<Arc<Pod>>) {
        if let Some(known) = self.get(uid) {
            known.change(|d| {
                d.removed = true;
                if let Some(last) = last {
                    d.pod = last;
                }
            });
        }
    }

    /// Pods that hold resources of the node, but for one.
    pub(crate) fn active(&self, but: &str) -> Vec<Arc<Pod>> {
        self.list()
            .iter()
            .filter(|p| p.uid != but)
            .filter(|p| {
                let view = p.view.read();
                view.admitted && !(view.over && view.stopped)
            })
            .map(|p| p.view.read().given.clone().unwrap_or_else(|| p.pod()))
            .collect()
    }
}

/// Whether the API's pod is the picture of a static pod.
pub(crate) fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.annotations.as_ref().is_some_and(|a| a.contains_key(CONFIG_MIRROR))
}

/// Namespace and name, for logs.
pub(crate) fn name_of(pod: &Pod) -> String {
    let m = &pod.metadata;
    format!("{}/{}", m.namespace.as_deref().unwrap_or_default(), m.name.as_deref().unwrap_or_default())
}

/// The pod that counts as running: it has a usable sandbox.
pub(crate) fn runs(p: &PodShared) -> bool {
    p.view.read().observed.active_sandbox().is_some() && !spec::of(&p.pod()).containers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_pod_holds_no_room() {
        let pods = Pods::new();
        let mut pod = Pod::default();
        pod.metadata.uid = Some("u".into());
        let shared = Arc::new(PodShared::new(Arc::new(pod), false));
        pods.by_uid.write().insert("u".into(), shared.clone());
        shared.view.write().admitted = true;
        assert_eq!(pods.active("").len(), 1);
        shared.refuse("TopologyAffinityError", String::new());
        assert!(!shared.view().over, "its worker has not heard of it");
        assert!(pods.active("").is_empty());
    }
}
