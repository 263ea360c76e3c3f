//! Sets up PVC-backed volumes: resolves the claim to its PersistentVolume, and that to a path on the node.

use std::path::{Path, PathBuf};

use isopod_kubelet_core::{resources, spec};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod};
use kube::Api;
use tokio_util::sync::CancellationToken;

use super::Context;
use super::{Error, Location, SetupError, Volume, host, local, nfs, ownership};
use crate::fs_error::FsError;
use crate::{blocking, csi};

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
    let (claim, volume) = find(cx, pod, r).await.map_err(failed)?;
    let nothing = PersistentVolumeSpec::default();
    let spec = volume.spec.as_ref().unwrap_or(&nothing);
    let is_block = spec.volume_mode.as_deref() == Some("Block");
    check_use(pod, r.volume, is_block).map_err(failed)?;
    let mut out = Volume { read_only: r.read_only, claim: Some(r.claim.clone()), ..Volume::default() };
    let path = if let Some(source) = &spec.csi {
        let source_of = csi::Source::Persistent(Some(&claim), &volume);
        let read_only = r.read_only && is_only_read(pod, &r.claim);
        let wanted = csi::MountRequest { pod, volume: r.volume, read_only, source: source_of };
        let ready = csi::set_up(&cx.csi, &wanted, ending).await?;
        out.driver = Some((source.driver.clone(), source.volume_handle.clone()));
        out.renew_at = ready.look_again_at;
        ready.path
    } else if let Some(h) = &spec.host_path {
        out.place = host(cx, &h.path, h.type_.as_deref(), ending).await.map_err(failed)?;
        return Ok(out);
    } else if let Some(l) = &spec.local {
        let path = PathBuf::from(&l.path);
        let capacity = spec.capacity.as_ref().and_then(|c| c.get("storage"));
        let bytes = capacity.map_or(0, |q| resources::amount("storage", q)).unsigned_abs();
        if local_path(cx, &path, bytes).await.map_err(failed)? {
            out.renew_at = cx.clock.now().checked_add(csi::LOOK_AGAIN).ok();
        }
        let is_kept = is_block || r.read_only || r.again;
        if let Some(gid) = ownership::fs_group(pod).filter(|_| !is_kept) {
            ownership::give(pod, path.clone(), gid).await.map_err(|e| failed(Error::ApplyFsGroup(e)))?;
        }
        path
    } else if let Some(source) = &spec.nfs {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let dir = cx.config.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default());
        let options = spec.mount_options.as_deref().unwrap_or_default();
        let path = super::place(&dir, super::NFS, name);
        nfs::mount(source, r.read_only && is_only_read(pod, &r.claim), options, &path, ending)
            .await
            .map_err(failed)?;
        out.place = Location::Host(path, String::new());
        return Ok(out);
    } else {
        let name = volume.metadata.name.unwrap_or_default();
        return Err(failed(Error::UnsupportedVolume(name)));
    };
    out.place = if is_block { Location::Device(path) } else { Location::Path(path) };
    Ok(out)
}

/// Whether all volumes of the pod that refer to the PVC are read-only. A driver publishes it once for all of them.
fn is_only_read(pod: &Pod, claim: &str) -> bool {
    let references =
        spec::of(pod).volumes.iter().flatten().filter_map(|v| v.persistent_volume_claim.as_ref());
    references.filter(|r| r.claim_name == claim).all(|r| r.read_only == Some(true))
}

/// Fetches the PVC, which must be bound, and its PersistentVolume.
async fn find(
    cx: &Context,
    pod: &Pod,
    r: &Reference<'_>,
) -> Result<(PersistentVolumeClaim, PersistentVolume), Error> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
    let name = &r.claim;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), namespace);
    let claim = claims.get(name).await.map_err(|e| Error::GetClaim {
        namespace: namespace.to_owned(),
        name: name.clone(),
        source: e.into(),
    })?;
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if r.own && !owners.any(|o| o.controller == Some(true) && Some(&o.uid) == pod.metadata.uid.as_ref()) {
        return Err(Error::ClaimNotOwned { namespace: namespace.to_owned(), name: name.clone() });
    }
    let volume = claim.spec.as_ref().and_then(|s| s.volume_name.as_deref()).filter(|n| !n.is_empty());
    let bound = claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Bound");
    let volume = volume
        .filter(|_| bound)
        .ok_or_else(|| Error::ClaimNotBound { namespace: namespace.to_owned(), name: name.clone() })?;
    let volumes: Api<PersistentVolume> = Api::all(cx.client.clone());
    let found = volumes
        .get(volume)
        .await
        .map_err(|e| Error::GetVolume { name: volume.to_owned(), source: e.into() })?;
    let found = isopod_csi_translation::translated(&found)
        .map_err(|source| Error::TranslateVolume { name: volume.to_owned(), source })?
        .into_owned();
    Ok((claim, found))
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

/// Ensures that the path of a local volume exists. Returns whether a quota limits it to that size.
async fn local_path(cx: &Context, path: &Path, bytes: u64) -> Result<bool, Error> {
    let (root, path) = (cx.config.local_volumes(), path.to_owned());
    blocking::run(move || match local::prepare(&root, &path, bytes) {
        Err(source) => Err(FsError::Create { path, source }.into()),
        Ok(_) if !path.exists() => Err(Error::LocalPathMissing(path)),
        Ok(limited) => Ok(limited),
    })
    .await
}
