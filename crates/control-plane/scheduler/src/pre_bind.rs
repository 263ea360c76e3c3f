//! PreBind: obtains an assumed pod's volumes and devices, and then binds it.
//!
//! The step can be cancelled, but only while it waits: a write that was abandoned could land after its reservation was
//! released.

use crate::state::{Cancelled, State};
use crate::{Scheduler, metrics, plugin_metrics};
use isopod_api::json;
use isopod_api::release::Gate;
use isopod_scheduler_core::PodInfo;
use isopod_scheduler_core::storage::VolumeAssignment;
use std::sync::Arc;
use tokio::time::Instant;

impl Scheduler {
    pub(crate) async fn prepare_and_bind(
        &self,
        pod: Arc<PodInfo>,
        node: String,
        volumes: Vec<VolumeAssignment>,
        began: Instant,
    ) {
        self.state.lock().begin_pre_bind(&pod.uid);
        if Gate::NominatedNodeNameForExpectation.is_on() {
            // Tells autoscalers, and this scheduler after a restart, where the pod is going.
            self.patch_status(&pod, json!({"nominatedNodeName": node})).await;
        }
        let asked = Instant::now();
        let failure = |plugin: &str, error: String| format!("running PreBind plugin \"{plugin}\": {error}");
        let obtained = match self.obtain(&pod, &node, &volumes).await {
            Ok(()) => {
                self.obtain_devices(&pod, &node).await.map_err(|e| failure("DynamicResources", e.to_string()))
            }
            Err(error) => Err(failure("VolumeBinding", error.to_string())),
        };
        let plugin = if volumes.is_empty() { "DynamicResources" } else { "VolumeBinding" };
        plugin_metrics::ran(plugin, "PreBind", pod.scheduler_name(), obtained.is_err(), asked.elapsed());
        let cancelled = self.state.lock().pre_binding.remove(&pod.uid).flatten();
        if obtained.is_err() || cancelled.is_some() {
            metrics::failed(pod.scheduler_name(), began.elapsed());
        }
        match (obtained, cancelled) {
            (Ok(()), None) => self.bind(pod, node, began).await,
            (Err(message), _) => self.give_up(&pod, &message).await,
            (Ok(()), Some(why)) => self.give_up(&pod, &why.to_string()).await,
        }
    }

    /// Waits until `is_done` holds or fails, or the pod's PreBind step is cancelled.
    pub(crate) async fn wait_until<E: From<Cancelled>>(
        &self,
        pod: &PodInfo,
        is_done: impl Fn(&State) -> Result<bool, E>,
    ) -> Result<(), E> {
        loop {
            let changed = self.storage_changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            {
                let state = self.state.lock();
                state.check_pre_bind(&pod.uid)?;
                if is_done(&state)? {
                    return Ok(());
                }
            }
            changed.await;
        }
    }
}
