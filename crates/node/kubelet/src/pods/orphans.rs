//! Removes the containers, sandboxes, directories and cgroups of orphaned pods.
//!
//! Runs after the pods are synced from the API server, until it succeeds, and whenever the runtime reports a pod
//! without a worker. A pod's volumes are removed only after its sandboxes, since its containers may still use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_cri::v1;
use isopod_kubelet_core::terminate::MIN_GRACE_SECONDS;

use crate::kubelet::Kubelet;
use crate::logs::layout::PodLogs;
use crate::{csi, labels, volumes};

/// Stops and removes the sandboxes, cgroups and directories of unknown pods. Failures are retried in the background.
pub(crate) async fn clean(kubelet: &Arc<Kubelet>) {
    let mut left = None;
    if pass(kubelet, &mut left).await {
        return;
    }
    let kubelet = kubelet.clone();
    tokio::spawn(async move {
        let mut backoff = csi::RETRY;
        let retry = async {
            loop {
                tokio::time::sleep(backoff.next_delay()).await;
                if pass(&kubelet, &mut left).await {
                    break;
                }
            }
        };
        tokio::select! {
            () = retry => {}
            () = kubelet.shutdown.cancelled() => {}
        }
    });
}

/// One attempt. `left` has the UIDs of the pods that earlier attempts could not remove, or `None` if there has been no
/// list of sandboxes yet. Returns true if nothing is left.
async fn pass(kubelet: &Arc<Kubelet>, left: &mut Option<BTreeSet<String>>) -> bool {
    let failed = match runtime(kubelet, None).await {
        Ok(failed) => failed,
        Err(error) => {
            tracing::warn!(%error, "failed to list orphaned sandboxes");
            return false;
        }
    };
    directories(kubelet, |uid| {
        let is_due = left.as_ref().is_none_or(|left| left.contains(uid));
        is_due && !failed.contains(uid) && kubelet.pods.get(uid).is_none()
    });
    let done = failed.is_empty();
    *left = Some(failed);
    done
}

/// Stops and removes the sandboxes and containers of one pod, if it is unknown.
pub(crate) async fn clean_pod(kubelet: &Kubelet, uid: &str) {
    // containerd replays recent events to its first subscriber, which may be before the pods are known.
    if !kubelet.pods.is_listed() || kubelet.pods.get(uid).is_some() {
        return;
    }
    if let Err(error) = runtime(kubelet, Some(uid)).await {
        tracing::warn!(uid, %error, "failed to list orphaned sandboxes");
    }
}

/// Removes the sandboxes of unknown pods. Returns the UIDs of the pods for which that failed.
async fn runtime(kubelet: &Kubelet, uid: Option<&str>) -> Result<BTreeSet<String>, isopod_cri::Error> {
    let label_selector = uid.map(labels::selector).unwrap_or_default();
    let filter = v1::PodSandboxFilter { label_selector, ..v1::PodSandboxFilter::default() };
    let list = kubelet.runtime.list_pod_sandbox(v1::ListPodSandboxRequest { filter: Some(filter) }).await?;
    let mut failed = BTreeSet::new();
    for s in list.items {
        let owner = s.labels.get(labels::POD_UID).map_or("", String::as_str);
        // Sandboxes that no kubelet created, such as crictl's, are left alone.
        if owner.is_empty() || kubelet.pods.get(owner).is_some() {
            continue;
        }
        tracing::info!(uid = owner, sandbox = s.id, "removing an orphaned sandbox");
        if let Err(error) = remove_sandbox(kubelet, s.id.clone()).await
            && !error.is_not_found()
        {
            tracing::warn!(uid = owner, sandbox = s.id, %error, "failed to remove orphaned sandbox");
            failed.insert(owner.to_owned());
        }
    }
    Ok(failed)
}

async fn remove_sandbox(kubelet: &Kubelet, id: String) -> Result<(), isopod_cri::Error> {
    let filter = v1::ContainerFilter { pod_sandbox_id: id.clone(), ..v1::ContainerFilter::default() };
    let listed = kubelet.runtime.list_containers(v1::ListContainersRequest { filter: Some(filter) }).await?;
    let stops = listed.containers.into_iter().filter(|c| c.pod_sandbox_id == id).map(|c| {
        kubelet
            .runtime
            .stop_container(v1::StopContainerRequest { container_id: c.id, timeout: MIN_GRACE_SECONDS })
    });
    // Stopping the sandbox kills those for which this fails.
    futures::future::join_all(stops).await;
    kubelet.runtime.stop_pod_sandbox(v1::StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
    kubelet.runtime.remove_pod_sandbox(v1::RemovePodSandboxRequest { pod_sandbox_id: id }).await?;
    Ok(())
}

/// Removes a pod's volumes and directories, retrying until its CSI drivers are available.
async fn remove(kubelet: Arc<Kubelet>, uid: String) {
    let mut backoff = csi::RETRY;
    while kubelet.pods.get(&uid).is_none() {
        let released = volumes::release(&kubelet.volumes, &uid).await;
        let Err(error) = released.and_then(|()| volumes::remove_pod_dir(&kubelet.config.pod_dir(&uid)))
        else {
            kubelet.user_ranges.release(&uid);
            return;
        };
        tracing::warn!(uid, %error, "failed to remove orphaned pod directory");
        tokio::select! {
            () = tokio::time::sleep(backoff.next_delay()) => {}
            () = kubelet.shutdown.cancelled() => return,
        }
    }
}

fn directories(kubelet: &Arc<Kubelet>, is_gone: impl Fn(&str) -> bool) {
    let pods = kubelet.config.data_dir.join("pods");
    for e in std::fs::read_dir(&pods).into_iter().flatten().filter_map(Result::ok) {
        let uid = e.file_name().to_string_lossy().into_owned();
        if is_gone(&uid) {
            tokio::spawn(remove(kubelet.clone(), uid));
        }
    }
    // Log directories end with the uid.
    let logs = PodLogs::of(&kubelet.config);
    for name in logs.directories() {
        let uid = name.rsplit('_').next().unwrap_or_default();
        if is_gone(uid)
            && let Err(error) = logs.remove(&name)
        {
            tracing::warn!(uid, %error, "failed to remove orphaned log directory");
        }
    }
    kubelet.cgroups.remove_orphans(|uid| !is_gone(uid));
}
