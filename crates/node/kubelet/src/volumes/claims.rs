//! Sets up PVC-backed volumes: resolves the claim to its PersistentVolume, and that to a path on the node.

use std::borrow::Cow;

use isopod_client::Api;
use isopod_kubelet_core::{spec, volumes};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod};
use tokio_util::sync::CancellationToken;

use super::Context;
use super::error::ClaimError;
use super::local_mount::LocalMount;
use super::operations::Plugin;
use super::{Error, Location, SetupError, Volume, host, nfs};
use crate::csi;

/// A pod's reference to a PVC.
pub(super) struct Reference<'a> {
    /// Name of the volume in the pod.
    pub(super) volume: &'a str,
    pub(super) claim: String,
    pub(super) read_only: bool,
    /// A generic ephemeral volume, whose PVC must be owned by the pod.
    pub(super) own: bool,
    /// The volume is already mounted, and is only being refreshed.
    pub(super) again: bool,
}

/// Sets up a PVC-backed volume.
pub(super) async fn set_up(
    cx: &Context,
    pod: &Pod,
    r: &Reference<'_>,
    ending: &CancellationToken,
) -> Result<Volume, SetupError> {
    let failed = |error| SetupError::of(r.volume, error);
    let unresolved = |error| SetupError::Unresolved { volume: r.volume.to_owned(), source: Box::new(error) };
    let (claim, volume) = match find(cx, pod, r).await {
        Ok(found) => found,
        // The volume stays mounted whatever happens to its objects, or to the API server.
        Err(error) if r.again => {
            tracing::warn!(claim = r.claim, %error, "failed to check a mounted volume for changes");
            return Ok(Volume {
                renew_at: cx.clock.now().checked_add(csi::REFRESH_INTERVAL).ok(),
                ..Volume::default()
            });
        }
        Err(error) => return Err(unresolved(error)),
    };
    let nothing = PersistentVolumeSpec::default();
    let spec = volume.spec.as_ref().unwrap_or(&nothing);
    let is_block = spec.volume_mode.as_deref() == Some("Block");
    check_use(pod, r.volume, is_block).map_err(unresolved)?;
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let is_directory = spec.host_path.is_some() || spec.nfs.is_some();
    if is_directory && is_block {
        return Err(SetupError::step("MapVolume.FindMapperPluginBySpec", name, Error::BlockUnsupported));
    }
    if is_directory && r.again {
        return Ok(Volume::default());
    }
    if !r.again && !volumes::is_accessible(&volume, &cx.node.borrow()) {
        let step = if is_block { "MapVolume.NodeAffinity check" } else { "MountVolume.NodeAffinity check" };
        return Err(SetupError::step(step, name, Error::NodeAffinity));
    }
    let mut out = Volume {
        read_only: r.read_only,
        claim: Some(r.claim.clone()),
        group: volumes::supplemental_group(&volume),
        ..Volume::default()
    };
    let read_only = r.read_only && is_only_read(pod, &r.claim);
    let path = if let Some(source) = &spec.csi {
        let source_of = csi::Source::Persistent(Some(&claim), &volume);
        let wanted = csi::MountRequest { pod, volume: r.volume, read_only, source: source_of };
        let ready = csi::set_up(&cx.csi, &wanted, ending).await?;
        if r.again
            && let Some(usage) = csi::usage(&cx.csi, &source.driver, &source.volume_handle, &ready.path).await
            && let Some(condition) = usage.condition.filter(|condition| condition.abnormal)
        {
            let text = format!("Volume {}: {}", r.volume, condition.message);
            cx.csi.events.pod(pod, None, true, "VolumeConditionAbnormal", text);
        }
        out.driver = Some((source.driver.clone(), source.volume_handle.clone()));
        (out.renew_at, out.keeps_labels) = (ready.look_again_at, !ready.relabel);
        ready.path
    } else if let Some(h) = &spec.host_path {
        if !volumes::mount_options(&volume).is_empty() {
            let step = "MountVolume.MountOptionSupport check";
            return Err(SetupError::step(step, name, Error::MountOptionsUnsupported));
        }
        out.place = host(cx, &h.path, h.type_.as_deref(), ending).await.map_err(failed)?;
        return Ok(out);
    } else if let Some(source) = &spec.local {
        let (claim, volume, again) = (&claim, &volume, r.again);
        let mount = LocalMount { cx, pod, claim, volume, source, read_only, is_block, again };
        let (path, renew_at) = mount.set_up(ending).await?;
        out.renew_at = renew_at;
        out.read_only |= volumes::mount_options(volume).iter().any(|option| option == "ro");
        path
    } else if let Some(source) = &spec.nfs {
        let dir = cx.config.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default());
        let path = super::place(&dir, super::NFS, name);
        nfs::mount(source, read_only, &volumes::mount_options(&volume), &path, ending)
            .await
            .map_err(failed)?;
        out.place = Location::Host(path, String::new());
        return Ok(out);
    } else {
        return Err(failed(Error::UnsupportedVolume(name.to_owned())));
    };
    if is_block && !r.again {
        let text = format!("MapVolume.MapPodDevice succeeded for volume {name:?} globalMapPath {path:?}");
        cx.csi.events.pod(pod, None, false, "SuccessfulMountVolume", text);
    }
    out.place = if is_block { Location::Device(path) } else { Location::Path(path) };
    Ok(out)
}

/// Whether all volumes of the pod that refer to the PVC are read-only. A driver publishes it once for all of them.
fn is_only_read(pod: &Pod, claim: &str) -> bool {
    let references =
        spec::of(pod).volumes.iter().flatten().filter_map(|v| v.persistent_volume_claim.as_ref());
    references.filter(|r| r.claim_name == claim).all(|r| r.read_only == Some(true))
}

/// Fetches the PVC, and its PersistentVolume, which must be bound to each other.
async fn find(
    cx: &Context,
    pod: &Pod,
    r: &Reference<'_>,
) -> Result<(PersistentVolumeClaim, PersistentVolume), Error> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
    let name = &r.claim;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), namespace);
    let failed = |source| Error::Claim { namespace: namespace.to_owned(), name: name.clone(), source };
    let claim = claims.get(name).await.map_err(|e| failed(ClaimError::GetClaim(e.into())))?;
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if r.own && !owners.any(|o| o.controller == Some(true) && Some(&o.uid) == pod.metadata.uid.as_ref()) {
        let pod = pod.metadata.name.clone().unwrap_or_default();
        return Err(Error::ClaimNotOwned { namespace: namespace.to_owned(), name: name.clone(), pod });
    }
    let volume = claim.spec.as_ref().and_then(|s| s.volume_name.as_deref()).filter(|n| !n.is_empty());
    let bound = claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Bound");
    let volume = volume.filter(|_| bound).ok_or_else(|| failed(ClaimError::NotBound))?;
    let volumes: Api<PersistentVolume> = Api::all(cx.client.clone());
    let found = volumes.get(volume).await;
    let found =
        found.map_err(|e| failed(ClaimError::GetVolume { name: volume.to_owned(), source: e.into() }))?;
    volumes::check_binding(&claim, &found).map_err(|e| failed(ClaimError::Binding(e)))?;
    let found = isopod_rules::csi_translation::translated(&found)
        .map_err(|source| Error::TranslateVolume { name: volume.to_owned(), source })?;
    let is_migrated = matches!(found, Cow::Owned(_));
    let plugin = found.spec.as_ref().and_then(|spec| Plugin::of_persistent(spec, is_migrated));
    if let Some((shared, plugin)) = cx.pods.get(pod.metadata.uid.as_deref().unwrap_or_default()).zip(plugin) {
        shared.volume_states.want(r.volume, plugin);
    }
    Ok((claim, found.into_owned()))
}

/// Checks that the volume mode matches its use in `volumeMounts` or `volumeDevices`.
fn check_use(pod: &Pod, volume: &str, is_block: bool) -> Result<(), Error> {
    let containers = || spec::names(pod).filter_map(|name| spec::find(pod, name)).map(|(_, c)| c);
    let refused = if is_block {
        containers().any(|c| c.volume_mounts.iter().flatten().any(|m| m.name == volume))
    } else {
        containers().any(|c| c.volume_devices.iter().flatten().any(|d| d.name == volume))
    };
    let (mode, field) = if is_block { ("Block", "volumeMounts") } else { ("Filesystem", "volumeDevices") };
    match refused {
        true => Err(Error::VolumeMode { volume: volume.to_owned(), mode, field }),
        false => Ok(()),
    }
}
