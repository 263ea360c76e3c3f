//! Evicts preemption victims.

use crate::Scheduler;
use isopod_api::json;
use isopod_client::{Clock, EventType, SystemClock, object_reference};
use isopod_scheduler_core::PodInfo;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, Preconditions};
use tracing::warn;

impl Scheduler {
    /// Deletes a victim of `preemptor`. Its status gives the reason, for Jobs whose pod failure policy ignores
    /// disruptions.
    pub(crate) async fn evict(&self, victim: &PodInfo, preemptor: &PodInfo, node: &str) {
        let now = SystemClock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let message =
            format!("{}: preempting to accommodate a higher priority pod", preemptor.scheduler_name());
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler", "message": message,
            "observedGeneration": victim.pod.metadata.generation, "lastProbeTime": null, "lastTransitionTime": now,
        });
        self.patch_status(victim, json!({"conditions": [condition]})).await;
        let (namespace, name) = (victim.namespace(), victim.name());
        let same = Preconditions { uid: Some(victim.uid.clone()), resource_version: None };
        let params = DeleteParams { preconditions: Some(same), ..DeleteParams::default() };
        let api: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        match api.delete(name, &params).await {
            Ok(_) => {
                let text = format!("Preempted by pod {} on node {node}", preemptor.uid);
                let object = object_reference(victim.pod.as_ref());
                self.recorder.action(object, EventType::Normal, "Preempted", "Preempting", text);
            }
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            // The victim keeps running; the preemptor will retry.
            Err(error) => warn!(namespace, name, node, %error, "failed to delete preemption victim"),
        }
    }

    /// Clears the nomination of a pod whose node goes to another pod.
    pub(crate) async fn clear_nomination(&self, pod: &PodInfo) {
        self.patch_status(pod, json!({"nominatedNodeName": null})).await;
    }
}
