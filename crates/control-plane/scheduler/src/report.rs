//! Writes scheduling results: bindings, events and the PodScheduled condition.

use crate::bind_retries::with_retries;
use crate::report_order::Turn;
use crate::{Scheduler, metrics, plugin_metrics};
use isopod_api::json;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::core::{Binding, ObjectReference, Pod, PodStatus};
use isopod_api::view::meta::ObjectMeta;
use isopod_client::{Api, Clock, EventType, SystemClock, object_reference, write};
use isopod_rules::pod::condition;
use isopod_scheduler_core::PodInfo;
use kube::api::{Patch, PatchParams};
use std::sync::Arc;
use tokio::time::Instant;
use tracing::{debug, warn};

/// Why a pod was not bound.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the pod is gone")]
    Gone,
    #[error("{0}")]
    Other(String),
}

impl Scheduler {
    pub(crate) async fn bind(&self, pod: Arc<PodInfo>, node: String, began: Instant) {
        let (namespace, name) = (pod.namespace(), pod.name());
        let posted = Instant::now();
        let bound = match self.bind_by_extender(&pod, &node).await {
            Some(bound) => bound.map_err(|error| Failure::Other(error.to_string())),
            None => self.post_binding(&pod, &node).await,
        };
        let took = posted.elapsed();
        plugin_metrics::ran("DefaultBinder", "Bind", pod.scheduler_name(), bound.is_err(), took);
        match bound {
            Ok(()) => {
                let history = self.state.lock().bound(&pod.uid);
                let history = history.map(|(attempts, since)| (attempts, self.now().saturating_sub(since)));
                metrics::bound(pod.scheduler_name(), began.elapsed(), history);
                let message = format!("Successfully assigned {namespace}/{name} to {node}");
                let object = object_reference(pod.pod.as_ref());
                self.recorder(&pod).action(object, EventType::Normal, "Scheduled", "Binding", message);
            }
            Err(error) => {
                warn!(namespace, name, node, %error, "failed to bind pod");
                metrics::failed(pod.scheduler_name(), began.elapsed());
                match error {
                    Failure::Gone => self.observe(|state, now| state.unassume(&pod.uid, now)),
                    Failure::Other(message) => Box::pin(self.give_up(&pod, &message)).await,
                }
            }
        }
    }

    async fn post_binding(&self, pod: &PodInfo, node: &str) -> Result<(), Failure> {
        let (namespace, name) = (pod.namespace(), pod.name());
        let target = ObjectReference::default()
            .with(ObjectReference::API_VERSION, "v1")
            .with(ObjectReference::KIND, "Node")
            .with(ObjectReference::NAME, node);
        let mut binding = Binding::named(namespace, name).with(Binding::TARGET, target);
        binding.metadata_mut().set(ObjectMeta::UID, &pod.uid);
        let body = binding.into_json();
        let client = &self.client;
        let post = move || {
            let request = http::Request::post(format!(
                "/api/v1/namespaces/{}/pods/{}/binding",
                url_segment(namespace),
                url_segment(name)
            ))
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Vec::new())
            .expect("names are valid in a path");
            write::send(client, request, Some(body.clone()))
        };
        match with_retries(post).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 => Err(Failure::Gone),
            Err(error) => Err(Failure::Other(format!("running Bind plugin \"DefaultBinder\": {error}"))),
        }
    }

    /// Unassumes the pod, requeues it and clears its nominated node.
    pub(crate) async fn give_up(&self, pod: &PodInfo, message: &str) {
        self.return_devices(pod).await;
        let turn = self.reports.next(&pod.uid);
        self.observe(|state, now| state.unassume(&pod.uid, now));
        self.report_waiting(pod, "SchedulerError", message, Some(""), turn).await;
    }

    /// Reports why a pod is unscheduled. `nominated` is its new nominated node; empty clears it.
    pub(crate) async fn report_waiting(
        &self,
        pod: &PodInfo,
        reason: &str,
        message: &str,
        nominated: Option<&str>,
        turn: Turn,
    ) {
        let is_stale = turn.wait().await;
        if is_stale || nominated.is_some() || !has_condition(&pod.pod, reason, message) {
            let mut status = json!({"conditions": [{
                "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
                "observedGeneration": pod.pod.metadata().field(ObjectMeta::GENERATION),
                "lastProbeTime": null, "lastTransitionTime": transition(&pod.pod),
            }]});
            if let Some(node) = nominated {
                // Null clears the field.
                status[PodStatus::NOMINATED_NODE_NAME.name()] =
                    Some(node).filter(|node| !node.is_empty()).into();
            }
            if let Err(error) = self.write_status(pod, status).await {
                debug!(namespace = pod.namespace(), name = pod.name(), %error, "failed to report a waiting pod");
                if may_pass(&error) {
                    self.observe(|state, now| state.unreported(&pod.uid, now));
                }
            }
        }
        // Emit the event last: clients that wait for it read the condition next.
        let object = object_reference(pod.pod.as_ref());
        self.recorder(pod).action(object, EventType::Warning, "FailedScheduling", "Scheduling", message);
    }

    /// Reports that a pod which has just been deleted is not scheduled, if it was waiting for this scheduler.
    pub(crate) fn report_skipped(&self, pod: &Pod) {
        let spec = pod.spec();
        let is_kept = !pod.metadata().finalizers().is_empty();
        let is_waiting = spec.node_name().is_empty() && spec.scheduling_gates().is_empty();
        if is_kept
            && is_waiting
            && let Some(recorder) = self.recorders.get(spec.scheduler_name())
        {
            let message = format!("skip schedule deleting pod: {}/{}", pod.namespace(), pod.name());
            recorder.action(
                object_reference(pod),
                EventType::Warning,
                "FailedScheduling",
                "Scheduling",
                message,
            );
        }
    }

    /// Patches the pod's status, guarded by its UID against a new pod with the same name.
    pub(crate) async fn write_status(&self, pod: &PodInfo, status: isopod_api::Value) -> kube::Result<()> {
        let patch = json!({"metadata": {"uid": pod.uid}, "status": status});
        let api: Api<Pod> = Api::namespaced(self.client.clone(), pod.namespace());
        api.patch_status(pod.name(), &PatchParams::default(), &Patch::Strategic(patch)).await.map(|_| ())
    }

    /// Like `write_status`, for updates whose failure is harmless.
    pub(crate) async fn patch_status(&self, pod: &PodInfo, status: isopod_api::Value) {
        if let Err(error) = self.write_status(pod, status).await {
            debug!(namespace = pod.namespace(), name = pod.name(), %error, "failed to update pod status");
        }
    }
}

/// Whether the same request may succeed later.
fn may_pass(error: &kube::Error) -> bool {
    !matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 422))
}

fn has_condition(pod: &Pod, reason: &str, message: &str) -> bool {
    condition(pod, "PodScheduled").is_some_and(|c| {
        c.status() == "False"
            && c.reason() == reason
            && c.message() == message
            && c.observed_generation() == pod.metadata().generation()
    })
}

/// The condition's `lastTransitionTime`, which is kept while it stays false.
fn transition(pod: &Pod) -> String {
    let kept = condition(pod, "PodScheduled")
        .filter(|c| c.status() == "False")
        .and_then(|c| c.last_transition_time().get());
    let at = kept.unwrap_or_else(|| SystemClock.now());
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_of_an_older_generation_is_written_again() {
        let is_current = |generation: i64| {
            let condition = json!({"type": "PodScheduled", "status": "False", "reason": "r", "message": "m",
                "observedGeneration": 1});
            let pod = json!({"metadata": {"generation": generation}, "status": {"conditions": [condition]}});
            has_condition(&Pod::from_json(pod), "r", "m")
        };
        assert!(is_current(1) && !is_current(2));
    }
}
