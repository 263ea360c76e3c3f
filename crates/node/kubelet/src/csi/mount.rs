//! Sets up a CSI volume for a pod: wait for attachment, stage, publish, apply `fsGroup`, and expand if the PVC has
//! grown.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{
    CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeMode, PersistentVolumeSpec,
    Pod, SecretReference,
};
use isopod_api::view::storage::CSIDriver;
use isopod_api::view::{List, Str, View};
use isopod_kubelet_core::csi;
use isopod_kubelet_core::selinux::mount_context;

use isopod_client::Api;
use isopod_plugin_api::csi::{
    Capability, Empty, NODE_PUBLISH_VOLUME, NODE_STAGE_VOLUME, NodePublishVolumeRequest,
    NodeStageVolumeRequest,
};
use jiff::{SignedDuration, Timestamp};
use nix::fcntl::OFlag;
use tokio_util::sync::CancellationToken;

use super::Context;
use super::driver::{Capabilities, Driver};
use super::records::{self, Record};
use super::{Error, Publication, State, attach, expand, release, request, selinux};
use crate::fs_error::FsError;
use crate::volumes::ownership::{self, fs_group};
use crate::volumes::{SetupError, mounts};

/// How often volumes are republished (`requiresRepublish`) and PVCs are checked for expansion.
pub(crate) const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_secs(60);

/// Where a volume comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// An ephemeral inline volume.
    Inline(&'a CSIVolumeSource),
    /// A PersistentVolume. Migrated in-tree inline volumes have no PVC.
    Persistent(Option<&'a PersistentVolumeClaim>, &'a PersistentVolume),
}

/// A pod's request to mount a volume.
pub(crate) struct MountRequest<'a> {
    pub(crate) pod: &'a Pod,
    /// Name in the pod.
    pub(crate) volume: &'a str,
    pub(crate) read_only: bool,
    pub(crate) source: Source<'a>,
}

/// A volume that is published to the pod.
pub(crate) struct PublishedVolume {
    pub(crate) path: PathBuf,
    /// When to republish it or check for expansion.
    pub(crate) look_again_at: Option<Timestamp>,
    /// The runtime must give its files the pod's SELinux label.
    pub(crate) relabel: bool,
}

impl<'a> MountRequest<'a> {
    fn spec(&self) -> &'a PersistentVolumeSpec {
        match self.source {
            Source::Persistent(_, volume) => volume.spec(),
            Source::Inline(_) => Default::default(),
        }
    }

    /// The PersistentVolume's name, or the inline volume's.
    pub(super) fn name(&self) -> &'a str {
        match self.source {
            Source::Persistent(_, volume) => volume.name(),
            Source::Inline(_) => self.volume,
        }
    }

    pub(super) fn is_block(&self) -> bool {
        self.spec().volume_mode() == PersistentVolumeMode::Block
    }

    pub(super) fn fs_type(&self) -> &'a str {
        match self.source {
            Source::Inline(inline) => inline.fs_type().unwrap_or_default(),
            Source::Persistent(..) => self.spec().csi().fs_type(),
        }
    }

    pub(super) fn access_modes(&self) -> Option<&'a csi::AccessModes> {
        self.spec().if_set().map(PersistentVolumeSpec::access_modes)
    }

    pub(super) fn mount_options(&self) -> &'a List<Str> {
        self.spec().mount_options()
    }

    fn attributes(&self) -> BTreeMap<String, String> {
        match self.source {
            Source::Inline(inline) => inline.volume_attributes().to_map(),
            Source::Persistent(..) => self.spec().csi().volume_attributes().to_map(),
        }
    }

    fn publish_secret(&self) -> SecretReference {
        match self.source {
            Source::Persistent(..) => self.spec().csi().node_publish_secret_ref().clone(),
            Source::Inline(inline) => {
                let mut reference = inline.node_publish_secret_ref().cast::<SecretReference>().clone();
                if reference.is_set() {
                    reference.set(SecretReference::NAMESPACE, self.pod.namespace());
                }
                reference
            }
        }
    }

    pub(super) fn uid(&self) -> &'a str {
        self.pod.uid()
    }

    fn record(&self) -> Record {
        let name = self.name().to_owned();
        match self.source {
            Source::Inline(inline) => {
                let handle = isopod_rules::csi_translation::inline_handle(self.uid(), self.volume);
                Record {
                    driver: inline.driver().to_owned(),
                    handle,
                    name,
                    ephemeral: true,
                    ..Record::default()
                }
            }
            Source::Persistent(..) => {
                let source = self.spec().csi();
                let (driver, handle) = (source.driver().to_owned(), source.volume_handle().to_owned());
                Record { driver, handle, name, block: self.is_block(), ..Record::default() }
            }
        }
    }

    /// Whether the volume is published to the pod and needs no expansion. The driver is then not called, and may be
    /// unavailable.
    fn is_settled(&self, state: &State) -> bool {
        let grows = match self.source {
            Source::Persistent(Some(claim), volume) => csi::growth(claim, volume, state.size_bytes).is_some(),
            _ => false,
        };
        state.published.contains_key(self.uid()) && (self.read_only || state.expands_offline || !grows)
    }

    fn ready(&self, cx: &Context, record: &Record, state: &State) -> PublishedVolume {
        let at = cx.clock.now().checked_add(REFRESH_INTERVAL).ok();
        let path = record.target(&cx.config.data_dir, self.uid()).1;
        let relabel = state.published.get(self.uid()).is_some_and(|it| it.relabel);
        PublishedVolume { path, look_again_at: at.filter(|_| !record.ephemeral), relabel }
    }

    /// An error of the step that has this name upstream for a file system volume.
    fn failed(&self, step: &'static str, error: impl Into<Error>) -> SetupError {
        let step = match step {
            _ if !self.is_block() => step,
            "MountVolume.WaitForAttach" => "MapVolume.WaitForAttach",
            "MountVolume.MountDevice" => "MapVolume.SetUpDevice",
            _ => "MapVolume.MapPodDevice",
        };
        SetupError::step(step, self.name(), error.into())
    }
}

/// The inputs shared by all steps of mounting one volume.
struct MountOperation<'a> {
    cx: &'a Context,
    wanted: &'a MountRequest<'a>,
    record: Record,
    about: Option<CSIDriver>,
    driver: Driver,
    can: Capabilities,
    publish_context: BTreeMap<String, String>,
    /// The SELinux mount context.
    context: Option<String>,
}

/// Stages and publishes a volume for a pod, or refreshes one that is already published.
pub(crate) async fn set_up(
    cx: &Context,
    wanted: &MountRequest<'_>,
    ending: &CancellationToken,
) -> Result<PublishedVolume, SetupError> {
    let failed = |error: Error| wanted.failed("MountVolume.SetUp", error);
    let mut record = wanted.record();
    // The name becomes part of paths.
    if !isopod_api::names::is_dns1123_subdomain(&record.driver.to_lowercase()).is_empty() {
        return Err(failed(Error::InvalidDriverName(record.driver)));
    }
    let api: Api<CSIDriver> = Api::all(cx.client.clone());
    let about = api.get_opt(&record.driver).await.map_err(|e| failed(Error::GetDriver(e.into())))?;
    let mode = if record.ephemeral { "Ephemeral" } else { "Persistent" };
    csi::check_lifecycle(about.as_ref(), &record.driver, mode).map_err(|e| failed(e.into()))?;
    record.attached = !record.ephemeral && csi::attaches(about.as_ref());
    let state = cx.registry.enter(&record.unique_name(), wanted.uid(), record.attached);
    let again = about.as_ref().is_some_and(|d| d.spec().requires_republish() == Some(true));
    {
        let state = state.lock().await;
        adopt_publication(&mut record, &state, wanted.uid());
        if !again && wanted.is_settled(&state) {
            return Ok(wanted.ready(cx, &record, &state));
        }
    }
    let driver = cx.registry.driver(&record.driver).map_err(|e| match record.ephemeral {
        true => failed(Error::PublishClient(e)),
        false => wanted.failed("MountVolume.MountDevice", Error::StageClient(e)),
    })?;
    let mut publish_context = BTreeMap::new();
    if record.attached {
        let found = attach::attached(cx, &record, ending).await;
        if matches!(found, Err(Error::AttachTimeout { .. })) {
            attach::reject_if_at_limit(cx, wanted, &record, about.as_ref(), &driver).await;
        }
        publish_context = found.map_err(|e| wanted.failed("MountVolume.WaitForAttach", e))?;
    }
    let mut state = state.lock().await;
    adopt_publication(&mut record, &state, wanted.uid());
    let context = selinux::file_context(Path::new("/")).and_then(|files| {
        let modes = wanted.access_modes().unwrap_or_default();
        mount_context(wanted.pod, wanted.volume, about.as_ref(), modes, &files).transpose()
    });
    let context = context.transpose().map_err(|e| wanted.failed("MountVolume.MountDevice", e))?;
    let others = state.holders.iter().any(|holder| holder != wanted.uid());
    if others && state.staged && state.context != context {
        let [mounted, requested] = [&state.context, &context].map(|c| c.clone().unwrap_or_default());
        return Err(failed(Error::SeLinuxConflict { volume: wanted.name().to_owned(), mounted, requested }));
    }
    if others && crate::volumes::is_for_one_pod(wanted.spec()) {
        return Err(failed(Error::InUseByAnotherPod));
    }
    let asked = driver.capabilities().await;
    let can = asked.map_err(|e| wanted.failed("MountVolume.MountDevice", e))?;
    let work = MountOperation { cx, wanted, record, about, driver, can, publish_context, context };
    if !work.record.ephemeral {
        work.ensure_staged(&mut state).await.map_err(|e| wanted.failed("MountVolume.MountDevice", e))?;
    }
    work.publish_and_expand(&mut state).await
}

/// Makes the record refer to where the pod has the volume, which may be under the name of another PV.
fn adopt_publication(record: &mut Record, state: &State, uid: &str) {
    if let Some(publication) = state.published.get(uid) {
        record.name.clone_from(&publication.name);
    }
}

/// Opens a published block device. The runtime reports one that is unusable.
async fn hold_open(path: PathBuf) -> Option<File> {
    let flags = (OFlag::O_NONBLOCK | OFlag::O_NOCTTY).bits();
    let opened = crate::blocking::run(move || {
        File::options().read(true).custom_flags(flags).open(&path).inspect_err(|error| {
            tracing::warn!(device = %path.display(), %error, "failed to open raw block volume");
        })
    });
    opened.await.ok()
}

impl MountOperation<'_> {
    /// Publishes and expands the volume. Once published, it stays with the pod even if later driver calls fail.
    async fn publish_and_expand(&self, state: &mut State) -> Result<PublishedVolume, SetupError> {
        let (wanted, uid) = (self.wanted, self.wanted.uid());
        let has_it = state.published.contains_key(uid);
        let again = self.about.as_ref().is_some_and(|d| d.spec().requires_republish() == Some(true));
        let path = self.record.target(&self.cx.config.data_dir, uid).1;
        if !has_it || again {
            // Even if the call fails, the driver may have carried it out.
            state.holders.insert(uid.to_owned());
            self.publish(&state.staging_path).await.map_err(|e| wanted.failed("MountVolume.SetUp", e))?;
            let relabel = self.context.is_none() && mounts::has_labels(&path);
            let device = if wanted.is_block() { hold_open(path.clone()).await } else { None };
            let name = self.record.name.clone();
            state.published.insert(uid.to_owned(), Publication { name, relabel, device });
        }
        let (handle, driver, can) = (&self.record.handle, &self.driver, &self.can);
        let place = expand::ExpandTarget { handle, path: &path, driver, can };
        let grown = expand::grow(self.cx, wanted, &place, state, has_it).await;
        grown.map_err(|e| SetupError::expansion(wanted.name(), has_it, e))?;
        let mut ready = wanted.ready(self.cx, &self.record, state);
        if again {
            ready.look_again_at = self.cx.clock.now().checked_add(REFRESH_INTERVAL).ok();
        }
        Ok(ready)
    }

    /// Stages the volume. It is restaged if an earlier pod used another SELinux context, which cannot change while
    /// mounted.
    async fn ensure_staged(&self, state: &mut State) -> Result<(), Error> {
        if state.staged && state.context != self.context && state.holders.is_empty() {
            state.staged = false;
            release::unstage(self.cx, &self.record.unique_name()).await?;
        }
        if !state.staged {
            state.staging_path = self.stage().await?;
            state.staged = true;
            state.context.clone_from(&self.context);
        }
        Ok(())
    }

    /// Returns the staging path, as the driver sees it.
    async fn stage(&self) -> Result<String, Error> {
        let (cx, wanted) = (self.cx, self.wanted);
        let (directory, staging) = self.record.staging(&cx.config.data_dir);
        let fresh = !directory.exists();
        self.record.write(&directory, &cx.config.node_name).map_err(Error::SaveRecord)?;
        if !self.can.has(Capability::StageUnstageVolume) {
            return Ok(String::new());
        }
        let reference = wanted.spec().csi().node_stage_secret_ref();
        let request = NodeStageVolumeRequest {
            volume_id: self.record.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_target_path: self.driver.path(&staging),
            volume_capability: Some(request::capability(
                wanted,
                &self.can,
                fs_group(wanted.pod),
                self.context.as_deref(),
            )),
            secrets: request::secrets(cx, "NodeStageSecretRef", reference).await?,
            volume_context: wanted.attributes(),
        };
        std::fs::create_dir_all(&staging).map_err(FsError::create(&staging))?;
        let answer: Result<Empty, _> = self.driver.call(NODE_STAGE_VOLUME, &request).await;
        answer.map(|_| request.staging_target_path).map_err(|error| {
            // The call had no effect, so there is nothing to undo.
            if fresh && error.is_final() && records::remove_place(&staging).is_ok() {
                let _ = records::remove(&directory);
            }
            Error::Rpc(error)
        })
    }

    async fn publish(&self, staging_path: &str) -> Result<(), Error> {
        let (cx, wanted) = (self.cx, self.wanted);
        let data_dir = &cx.config.data_dir;
        let (directory, target) = self.record.target(data_dir, wanted.uid());
        let fresh = !directory.exists();
        let mut volume_context = wanted.attributes();
        volume_context.extend(csi::pod_info(self.about.as_ref(), wanted.pod, self.record.ephemeral));
        let mut secrets = request::secrets(cx, "NodePublishSecretRef", &wanted.publish_secret()).await?;
        let tokens = self.tokens().await?;
        let hidden =
            self.about.as_ref().is_some_and(|d| d.spec().service_account_token_in_secrets() == Some(true));
        if hidden { &mut secrets } else { &mut volume_context }.extend(tokens);
        let group = fs_group(wanted.pod);
        let request = NodePublishVolumeRequest {
            volume_id: self.record.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_target_path: staging_path.to_owned(),
            target_path: self.driver.path(&target),
            volume_capability: Some(request::capability(wanted, &self.can, group, self.context.as_deref())),
            readonly: wanted.read_only,
            secrets,
            volume_context,
        };
        self.record.write(&directory, &cx.config.node_name).map_err(Error::SaveRecord)?;
        let parent = target.parent().unwrap_or(&target);
        std::fs::create_dir_all(parent).map_err(FsError::create(parent))?;
        let answer: Result<Empty, _> = self.driver.call(NODE_PUBLISH_VOLUME, &request).await;
        answer.map_err(|error| {
            if fresh && error.is_final() && records::remove_place(&target).is_ok() {
                let _ = records::remove(&directory);
            }
            Error::Rpc(error)
        })?;
        let ours = !wanted.is_block()
            && !self.can.has(Capability::VolumeMountGroup)
            && csi::owns_files(
                self.about.as_ref(),
                wanted.fs_type(),
                wanted.access_modes(),
                wanted.read_only,
            );
        let Some(group) = group.filter(|_| ours) else { return Ok(()) };
        let outcome = ownership::apply_fs_group(&cx.events, wanted.pod, target, group).await;
        outcome.map_err(|source| Error::ApplyFsGroup { handle: self.record.handle.clone(), source })
    }

    /// Tokens of the pod's service account, for the audiences that the driver asks for.
    async fn tokens(&self) -> Result<Option<(String, String)>, Error> {
        let asked = self.about.as_ref().map(|d| d.spec().token_requests()).unwrap_or_default();
        let mut tokens = isopod_api::Map::new();
        for request in asked {
            let audience = request.audience();
            let held = self.cx.tokens.held(self.wanted.pod, audience, request.expiration_seconds()).await;
            let held = held.map_err(|e| Error::GetToken(e.into()))?;
            let expires = held.expires.to_string();
            let token = isopod_api::json!({"token": held.token, "expirationTimestamp": expires});
            tokens.insert(audience.to_owned(), token);
        }
        let text = isopod_api::Value::Object(tokens).to_string();
        Ok((!asked.is_empty()).then(|| ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), text)))
    }
}
