//! Expands a volume on the node after its PVC was expanded, and reports progress in the PVC status, as upstream does.

use isopod_api::{Value, json};
use isopod_kubelet_core::csi::Growth;
use isopod_plugin_api::Code;
use isopod_plugin_api::csi::{
    Capability, CapacityRange, NODE_EXPAND_VOLUME, NodeExpandVolumeRequest, NodeExpandVolumeResponse,
};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{Patch, PatchParams};

use super::Context;
use super::driver::{Capabilities, Driver};
use super::mount::{MountRequest, Source};
use super::records::Record;
use super::{Error, request};

/// PVC conditions that report volume expansion.
const CONDITIONS: [&str; 4] =
    ["FileSystemResizePending", "Resizing", "ControllerResizeError", "NodeResizeError"];

/// The volume to expand, and the pod that uses it.
pub(super) struct ExpandTarget<'a> {
    pub(super) record: &'a Record,
    pub(super) driver: &'a Driver,
    pub(super) can: &'a Capabilities,
}

/// Expands the volume on the node and updates the PVC status.
pub(super) async fn grow(
    cx: &Context,
    wanted: &MountRequest<'_>,
    place: &ExpandTarget<'_>,
    growth: Growth,
) -> Result<(), Error> {
    let Source::Persistent(Some(claim), volume) = wanted.source else { return Ok(()) };
    if wanted.read_only {
        let text = format!(
            "MountVolume.NodeExpandVolume failed for volume {:?} requested read-only file system",
            wanted.name()
        );
        cx.events.pod(wanted.pod, None, true, "FileSystemResizeFailed", text);
        return Ok(());
    }
    let mut claim = claim.clone();
    if growth.told {
        let status = json!({"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}});
        claim = tell(cx, &claim, status).await?;
    }
    let (data_dir, uid) = (&cx.config.data_dir, wanted.uid());
    let staging = place.record.staging(data_dir).1;
    let is_staged = place.can.has(Capability::StageUnstageVolume);
    let reference = volume.spec.as_ref().and_then(|s| s.csi.as_ref());
    let reference = reference.and_then(|c| c.node_expand_secret_ref.clone());
    let request = NodeExpandVolumeRequest {
        volume_id: place.record.handle.clone(),
        volume_path: place.driver.path(&place.record.target(data_dir, uid).1),
        capacity_range: Some(CapacityRange { required_bytes: growth.to_bytes, limit_bytes: 0 }),
        staging_target_path: if is_staged { place.driver.path(&staging) } else { String::new() },
        volume_capability: Some(request::capability(wanted, place.can, None, None)),
        secrets: request::secrets(cx, "NodeExpandSecretRef", reference).await?,
    };
    let answer: Result<NodeExpandVolumeResponse, _> = place.driver.call(NODE_EXPAND_VOLUME, &request).await;
    if let Err(error) = answer {
        return failed(cx, &claim, growth, error).await;
    }
    let text = format!(
        "MountVolume.NodeExpandVolume succeeded for volume {:?} {}",
        wanted.name(),
        cx.config.node_name
    );
    cx.events.pod(wanted.pod, None, false, "FileSystemResizeSuccessful", text.clone());
    let about = isopod_client::object_reference(&claim);
    cx.events.recorder.event(about, isopod_client::EventType::Normal, "FileSystemResizeSuccessful", text);
    if growth.told {
        let size = volume.spec.as_ref().and_then(|s| s.capacity.as_ref()).and_then(|c| c.get("storage"));
        let status = json!({
            "capacity": {"storage": size},
            "allocatedResourceStatuses": {"storage": null},
            "conditions": conditions(&claim, None),
        });
        tell(cx, &claim, status).await?;
    }
    Ok(())
}

async fn failed(
    cx: &Context,
    claim: &PersistentVolumeClaim,
    growth: Growth,
    error: isopod_plugin_api::Error,
) -> Result<(), Error> {
    let (code, is_final) = (error.code, error.is_final());
    let error = Error::Expand(error);
    if growth.told && is_final {
        let condition = PersistentVolumeClaimCondition {
            type_: "NodeResizeError".into(),
            status: "True".into(),
            last_transition_time: Some(Time(cx.clock.now())),
            message: Some(format!("failed to expand pvc with {error}")),
            ..PersistentVolumeClaimCondition::default()
        };
        let mut status = json!({"conditions": conditions(claim, Some(condition))});
        if matches!(code, Code::InvalidArgument | Code::OutOfRange | Code::NotFound) {
            status["allocatedResourceStatuses"] = json!({"storage": "NodeResizeInfeasible"});
        }
        tell(cx, claim, status).await?;
    }
    // A driver without online expansion does not keep the pod from using the volume.
    if code == Code::FailedPrecondition { Ok(()) } else { Err(error) }
}

/// The PVC's conditions without those of expansion, plus the failure condition if there is one.
fn conditions(claim: &PersistentVolumeClaim, new: Option<PersistentVolumeClaimCondition>) -> Value {
    let old = claim.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let keeps = |c: &&PersistentVolumeClaimCondition| match &new {
        Some(new) => c.type_ != new.type_,
        None => !CONDITIONS.contains(&c.type_.as_str()),
    };
    let list: Vec<&PersistentVolumeClaimCondition> = old.iter().filter(keeps).chain(&new).collect();
    if list.is_empty() { Value::Null } else { json!(list) }
}

/// Patches the PVC status, unless it was modified concurrently.
async fn tell(
    cx: &Context,
    claim: &PersistentVolumeClaim,
    status: Value,
) -> Result<PersistentVolumeClaim, Error> {
    let (namespace, name) = (claim.metadata.namespace.as_deref(), claim.metadata.name.as_deref());
    let api = Api::namespaced(cx.client.clone(), namespace.unwrap_or_default());
    let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
    let name = name.unwrap_or_default();
    let patched = api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map_err(|e| Error::PatchClaimStatus { name: name.to_owned(), source: e.into() })
}
