//! Sends one pod's status to the API server: only the latest, in order, and only what differs from the stored status,
//! so that it also corrects what others wrote. Deletes the pod from the API once nothing of it is running.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::patch::replacing_list;
use isopod_api::view::core::{Pod, PodCondition, PodStatus};
use isopod_api::view::{Any, List, View};
use isopod_api::{Map, Value, json};
use isopod_backoff::Backoff;
use isopod_client::{Api, Client};
use isopod_kubelet_core::conditions::{RESIZE, is_kubelets};
use isopod_rules::pod::is_terminal_phase;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use tokio::sync::watch;

use crate::api_outage::log_api_failure;
use crate::pods::stored::StoredStatus;
use crate::pods::{PodShared, Pods};

const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Failures are logged once the back-off is this long. Earlier ones are usual while a pod is deleted or replaced.
const RETRY_LOGGED: Duration = Duration::from_secs(1);
/// Patches for one report. A writer that keeps changing the status causes a new report through the watch.
const PATCHES_MAX: usize = 3;
/// How long the watch gets to show a write.
const CHECK_AFTER: Duration = Duration::from_secs(30);

/// Status fields that the control plane writes. The kubelet's copy of them may be stale.
const FOREIGN: [&str; 5] = [
    PodStatus::EXTENDED_RESOURCE_CLAIM_STATUS.name(),
    PodStatus::NODE_ALLOCATABLE_RESOURCE_CLAIM_STATUSES.name(),
    PodStatus::NOMINATED_NODE_NAME.name(),
    PodStatus::RESOURCE_CLAIM_STATUSES.name(),
    PodStatus::VOLUME_HEALTH.name(),
];

/// Status fields that say how a pod ended.
const OUTCOME: [&str; 3] = [PodStatus::MESSAGE.name(), PodStatus::PHASE.name(), PodStatus::REASON.name()];

/// A status update for the API server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) status: PodStatus,
    /// The pod was deleted and is fully cleaned up, so its API object can be removed.
    pub(crate) finished: bool,
}

/// Writes reports until the sender is dropped.
pub(crate) async fn run(
    client: Client,
    pods: Arc<Pods>,
    shared: Arc<PodShared>,
    mut reports: watch::Receiver<Option<Report>>,
) {
    let mut writer = Writer::new(client, pods, shared);
    while writer.wait(&mut reports).await {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let Some(report) = reports.borrow_and_update().clone() else { break };
            match writer.write(&report).await {
                Ok(()) => break,
                Err(error) => {
                    let pod = super::name_of(&writer.shared.pod());
                    let delay = backoff.next_delay();
                    if delay >= RETRY_LOGGED {
                        log_api_failure!(&error, pod, "failed to update pod status");
                    }
                    // A newer report ends the back-off early.
                    let _ = tokio::time::timeout(delay, reports.changed()).await;
                }
            }
        }
    }
}

struct Writer {
    client: Client,
    pods: Arc<Pods>,
    shared: Arc<PodShared>,
    stored: StoredStatus,
    /// The newest resource version that was known when the final deletion was accepted.
    deleted_after: Option<u64>,
    /// The watch has not shown the last patch in time, so `stored` must be read from the API server.
    is_in_doubt: bool,
}

impl Writer {
    fn new(client: Client, pods: Arc<Pods>, shared: Arc<PodShared>) -> Self {
        Self {
            client,
            pods,
            shared,
            stored: StoredStatus::default(),
            deleted_after: None,
            is_in_doubt: false,
        }
    }

    /// Waits until there is something to write. Returns false once the sender is dropped.
    async fn wait(&mut self, reports: &mut watch::Receiver<Option<Report>>) -> bool {
        let has_grace = self.shared.pod().metadata().deletion_grace_period_seconds() != Some(0);
        let is_deletion_unseen = self.deleted_after.is_some() && has_grace;
        if !is_deletion_unseen && !self.stored.is_ahead_of_watch() {
            return reports.changed().await.is_ok();
        }
        // If a restore of the store undoes a write before the watch has shown it, the watch shows neither.
        let Ok(changed) = tokio::time::timeout(CHECK_AFTER, reports.changed()).await else {
            self.deleted_after.take_if(|_| is_deletion_unseen);
            self.is_in_doubt = true;
            return true;
        };
        changed.is_ok()
    }

    async fn write(&mut self, report: &Report) -> Result<(), kube::Error> {
        let Some(pod) = self.shared.api_pod() else { return Ok(()) };
        let uid = pod.uid().to_owned();
        let name = pod.name().to_owned();
        let namespace = pod.namespace();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        let previous = self.stored.watched;
        self.stored.watched(&pod);
        // A restore of the store undoes the deletion. The watch then goes backwards, or shows a newer pod with a grace period.
        let (watched, has_grace) =
            (self.stored.watched, pod.metadata().deletion_grace_period_seconds() != Some(0));
        if self.deleted_after.is_some_and(|version| watched < previous || (watched > version && has_grace)) {
            self.deleted_after = None;
        }
        if self.is_in_doubt
            && self.stored.is_ahead_of_watch()
            && let Some(current) = api.get_opt(&name).await?.filter(|current| current.uid() == uid)
        {
            self.stored.written(&current);
        }
        self.is_in_doubt = false;
        // The response may show another writer's change that the watch has not delivered yet.
        for _ in 0..PATCHES_MAX {
            let diff = difference(&self.stored.status, &report.status);
            if diff.is_empty() || diff == self.stored.ineffective {
                break;
            }
            let patch = json!({"metadata": {"uid": uid}, "status": diff.clone()});
            match api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await {
                Ok(written) => self.stored.written(&written),
                Err(error) if gone(&error) => return Ok(()),
                Err(error) => return Err(error),
            }
            tracing::debug!(
                pod = super::name_of(&pod),
                phase = report.status.phase().text(),
                "updated pod status"
            );
            let left = difference(&self.stored.status, &report.status);
            if left.iter().all(|(key, value)| diff.get(key) == Some(value)) {
                self.stored.ineffective = left;
            }
        }
        let is_end_reported = self.stored.status.phase().get().is_some_and(is_terminal_phase);
        if self.shared.view.read().is_end_reported != is_end_reported {
            self.shared.view.write().is_end_reported = is_end_reported;
            self.pods.touch();
        }
        // The watch's echo of a status patch causes another report.
        if report.finished && self.deleted_after.is_none() {
            let params = DeleteParams {
                grace_period_seconds: Some(0),
                preconditions: Some(Preconditions { uid: Some(uid), resource_version: None }),
                ..DeleteParams::default()
            };
            match api.delete(&name, &params).await {
                Err(error) if !gone(&error) => return Err(error),
                _ => self.deleted_after = Some(self.stored.version),
            }
        }
        Ok(())
    }
}

/// Whether the pod no longer exists. A conflict is retried, since no later report may come to delete the pod; if
/// another pod has taken the name, the watch ends this worker.
fn gone(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

/// A strategic merge patch of the status: changed fields, and `null` for removed ones.
pub(crate) fn difference(from: &PodStatus, to: &PodStatus) -> Map {
    let empty = Map::new();
    let (old, new) = (from.json().as_object().unwrap_or(&empty), to.json().as_object().unwrap_or(&empty));
    // A terminal phase is final, whoever set it.
    let is_final = from.phase().get().is_some_and(is_terminal_phase) && from.phase() != to.phase();
    let is_own = |key: &str| !(FOREIGN.contains(&key) || is_final && OUTCOME.contains(&key));
    let mut out = Map::new();
    for (key, value) in new.iter().filter(|(key, value)| !value.is_null() && is_own(key)) {
        let before = &old[key.as_str()];
        // Views compare without nulls, so that only what has changed is copied.
        if Any::of(before) == Any::of(value) {
            continue;
        }
        let patch = match key.as_str() {
            // Merged by type: conditions that others write stay as they are.
            "conditions" => conditions(from.conditions(), to.conditions()),
            // These lists merge by IP, so they are replaced as a whole.
            "podIPs" | "hostIPs" if !before.is_null() => replacing_list(&value.without_nulls()),
            _ => value.without_nulls(),
        };
        if key.as_str() != "conditions" || patch.as_array().is_some_and(|list| !list.is_empty()) {
            out.insert(key.clone(), patch);
        }
    }
    for (key, value) in old {
        if !value.is_null() && new[key.as_str()].is_null() && is_own(key) {
            out.insert(key.clone(), Value::Null);
        }
    }
    out
}

fn conditions(from: &List<PodCondition>, to: &List<PodCondition>) -> Value {
    let changed = to.iter().filter(|c| is_kubelets(c) && !from.as_slice().contains(c)).map(|c| {
        let mut value = c.json().without_nulls();
        // Patches merge, so fields that the condition lost need an explicit `null`.
        if let (Some(old), Value::Object(map)) = (from.iter().find(|o| o.type_() == c.type_()), &mut value) {
            for field in [PodCondition::REASON, PodCondition::MESSAGE] {
                if old.has(field) {
                    map.get_or_insert_with(field.name(), Value::default);
                }
            }
        }
        value
    });
    // Only conditions that the kubelet owns are removed.
    let gone =
        from.iter().filter(|o| RESIZE.contains(&o.type_()) && !to.iter().any(|c| c.type_() == o.type_()));
    let gone = gone.map(|o| json!({"$patch": "delete", "type": o.type_()}));
    Value::Array(changed.chain(gone).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(v: Value) -> PodStatus {
        PodStatus::from_json(v)
    }

    #[test]
    fn status_patch_contains_only_changed_fields() {
        let from = status(json!({
            "phase": "Pending", "message": "m", "hostIP": "1.1.1.1", "podIPs": [{"ip": "1.2.3.4"}],
            "conditions": [
                {"type": "Ready", "status": "False", "reason": "ContainersNotReady"},
                {"type": "PodScheduled", "status": "True"}],
        }));
        let to = status(json!({
            "phase": "Running", "hostIP": "1.1.1.1", "podIPs": [{"ip": "1.2.3.5"}],
            "conditions": [
                {"type": "Ready", "status": "True"},
                {"type": "PodScheduled", "status": "True"}],
        }));
        assert_eq!(
            Value::Object(difference(&from, &to)),
            json!({
                "phase": "Running", "message": null,
                "podIPs": [{"$patch": "replace"}, {"ip": "1.2.3.5"}],
                "conditions": [{"type": "Ready", "status": "True", "reason": null}],
            })
        );
        assert!(difference(&to, &to).is_empty());
    }

    #[test]
    fn conditions_of_other_writers_are_not_written_back() {
        let with = |reason: &str| {
            let gate = json!({"type": "example.com/gate", "status": "True"});
            status(
                json!({"conditions": [gate, {"type": "DisruptionTarget", "status": "True", "reason": reason}]}),
            )
        };
        assert!(difference(&PodStatus::default(), &with("EvictionByEvictionAPI")).is_empty());
        assert_eq!(
            Value::Object(difference(&PodStatus::default(), &with("TerminationByKubelet"))),
            json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]})
        );
    }

    #[test]
    fn a_terminal_phase_is_never_replaced() {
        let failed = status(json!({"phase": "Failed", "reason": "Orphaned"}));
        assert!(difference(&failed, &status(json!({"phase": "Running"}))).is_empty());
    }

    #[test]
    fn subsecond_time_differences_cause_no_status_patch() {
        let at = |time: &str| {
            let time: jiff::Timestamp = time.parse().unwrap();
            let ready = PodCondition::from_json(json!({"type": "Ready", "status": "True"}))
                .with(PodCondition::LAST_TRANSITION_TIME, time);
            status(json!({"conditions": [{"type": "example.com/gate", "status": "True"}, ready]}))
                .with(PodStatus::START_TIME, time)
        };
        let mut stored = at("2026-01-01T00:00:00Z");
        stored.field_mut(PodStatus::CONDITIONS).unwrap().retain(|c| c.type_() == "Ready");
        assert!(difference(&stored, &at("2026-01-01T00:00:00.7Z")).is_empty());
    }

    #[test]
    fn nulls_and_fields_of_other_writers_cause_no_status_patch() {
        let stored = status(json!({
        "startTime": null, "volumeHealth": [{"name": "v"}],
        "conditions": [{"type": "Ready", "status": "True", "lastProbeTime": null}],
        }));
        let built = status(json!({"conditions": [{"type": "Ready", "status": "True"}]}));
        assert!(difference(&stored, &built).is_empty() && difference(&built, &stored).is_empty());
    }

    #[test]
    fn a_null_removes_a_field_and_is_left_out_of_a_changed_one() {
        let from = status(json!({"message": "m", "podIPs": null}));
        let to = status(json!({"message": null, "podIPs": [{"ip": "1.2.3.4"}],
            "containerStatuses": [{"name": "c", "started": null}]}));
        assert_eq!(
            Value::Object(difference(&from, &to)),
            json!({"message": null, "podIPs": [{"ip": "1.2.3.4"}], "containerStatuses": [{"name": "c"}]})
        );
    }

    #[test]
    fn claim_statuses_are_left_alone() {
        let claimed = status(json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]}));
        assert!(difference(&claimed, &PodStatus::default()).is_empty());
        assert!(difference(&PodStatus::default(), &claimed).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_finished_pod_is_deleted_again_only_after_a_restore() {
        use std::sync::atomic::{AtomicU32, Ordering};
        let requests = Arc::new(AtomicU32::new(0));
        let counted = requests.clone();
        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            counted.fetch_add(1, Ordering::Relaxed);
            let body = br#"{"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404}"#;
            std::future::ready(
                http::Response::builder().status(404).body(kube::client::Body::from(body.to_vec())),
            )
        });
        let shared = Arc::new(PodShared::new(Arc::default(), false));
        let mut writer = Writer::new(Client::new(service, "default"), Arc::new(Pods::new()), shared.clone());
        // The deletion, another report, a finalizer keeps the pod, and two restores.
        for (version, grace, wanted) in
            [("5", 30_i64, 1), ("5", 30, 1), ("9", 0, 1), ("7", 30, 2), ("12", 30, 3)]
        {
            let metadata = json!({"namespace": "n", "name": "p", "uid": "1", "resourceVersion": version,
                "deletionGracePeriodSeconds": grace});
            shared.change(|desired| desired.pod = Arc::new(Pod::from_json(json!({"metadata": metadata}))));
            writer.write(&Report { finished: true, ..Report::default() }).await.unwrap();
            assert_eq!(requests.load(Ordering::Relaxed), wanted, "{version}");
        }
        // A restore that the watch does not show.
        let (_sender, mut reports) = watch::channel(None);
        assert!(writer.wait(&mut reports).await);
        writer.write(&Report { finished: true, ..Report::default() }).await.unwrap();
        assert_eq!(requests.load(Ordering::Relaxed), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_status_is_sent_again_after_a_restore_that_the_watch_does_not_show() {
        let pod = |version: &str, phase: &str| {
            json!({"metadata": {"namespace": "n", "name": "p", "uid": "1", "resourceVersion": version},
                "status": {"phase": phase}})
        };
        let (running, succeeded) = (pod("5", "Running"), pod("9", "Succeeded"));
        // The methods of the requests, and the stored pod.
        let server = Arc::new(parking_lot::Mutex::new((Vec::new(), running.clone())));
        let (state, patched) = (server.clone(), succeeded.clone());
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let (methods, stored) = &mut *state.lock();
            methods.push(request.method().to_string());
            if request.method() == http::Method::PATCH {
                *stored = patched.clone();
            }
            let body = kube::client::Body::from(serde_json::to_vec(stored).unwrap());
            std::future::ready(http::Response::builder().body(body))
        });
        let shared = Arc::new(PodShared::new(Arc::new(Pod::from_json(running.clone())), false));
        let report = Report { status: status(json!({"phase": "Succeeded"})), finished: false };
        let (reports, received) = watch::channel(None);
        tokio::spawn(run(Client::new(service, "default"), Arc::new(Pods::new()), shared.clone(), received));
        let requests_within = async |time: Duration| {
            tokio::time::sleep(time).await;
            std::mem::take(&mut server.lock().0)
        };
        reports.send_replace(Some(report.clone()));
        assert_eq!(requests_within(CHECK_AFTER / 2).await, ["PATCH"]);
        assert_eq!(requests_within(CHECK_AFTER).await, ["GET"], "the watch only lags");
        server.lock().1 = running;
        assert_eq!(requests_within(CHECK_AFTER).await, ["GET", "PATCH"]);
        shared.change(|desired| desired.pod = Arc::new(Pod::from_json(succeeded)));
        reports.send_replace(Some(report));
        assert!(requests_within(CHECK_AFTER * 10).await.is_empty());
    }
}
