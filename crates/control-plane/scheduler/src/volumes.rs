//! PreBind for volumes: binds or provisions PVCs with the `WaitForFirstConsumer` binding mode.

use crate::Scheduler;
use isopod_api::json;
use isopod_api::volumes::SELECTED_NODE;
use isopod_client::object_reference;
use isopod_scheduler_core::PodInfo;
use isopod_scheduler_core::storage::VolumeAssignment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, Patch, PatchParams, PostParams};
use std::time::Duration;

/// How long provisioning may take (upstream's `bindTimeoutSeconds`).
const PATIENCE: Duration = Duration::from_secs(600);

/// Why the PreBind step of VolumeBinding failed. The message goes into the pod's event and condition.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("binding volumes: {0}")]
    Write(Box<kube::Error>),
    #[error("binding volumes: provisioning failed for PVC {claim:?}")]
    Provisioning { claim: String },
    #[error("binding volumes: timed out")]
    Timeout,
}

impl Scheduler {
    /// Records the selected node for the PV controller and provisioners, and waits until the pod's PVCs are bound.
    pub(crate) async fn obtain(
        &self,
        pod: &PodInfo,
        node: &str,
        takings: &[VolumeAssignment],
    ) -> Result<(), VolumeError> {
        for taking in takings {
            match taking {
                VolumeAssignment::Volume(volume, claim) => self.reserve(volume, claim).await,
                VolumeAssignment::Made(claim) => self.choose_node(claim, node).await,
            }
            .map_err(|error| VolumeError::Write(Box::new(error)))?;
        }
        let mut asked = Vec::new();
        let bound = async {
            loop {
                let changed = self.storage_changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                {
                    let state = self.state.lock();
                    if state.cache.storage.has_all(pod) {
                        return Ok(());
                    }
                    if let Some(claim) = state.cache.storage.given_up(takings, node, &mut asked) {
                        return Err(VolumeError::Provisioning { claim });
                    }
                }
                changed.await;
            }
        };
        tokio::time::timeout(PATIENCE, bound).await.map_err(|_| VolumeError::Timeout)?
    }

    /// Pre-binds a PV to a PVC; the PV controller completes the binding. Fails on a conflicting update.
    async fn reserve(
        &self,
        volume: &PersistentVolume,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), kube::Error> {
        let mut changed = volume.clone();
        let annotations = changed.metadata.annotations.get_or_insert_default();
        annotations.insert("pv.kubernetes.io/bound-by-controller".into(), "yes".into());
        changed.spec.get_or_insert_default().claim_ref = Some(object_reference(claim));
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        api.replace(name, &PostParams::default(), &changed).await.map(drop)
    }

    async fn choose_node(&self, claim: &PersistentVolumeClaim, node: &str) -> Result<(), kube::Error> {
        let meta = &claim.metadata;
        let patch = json!({"metadata": {"uid": meta.uid, "annotations": {SELECTED_NODE: node}}});
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let name = meta.name.as_deref().unwrap_or_default();
        api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }
}
