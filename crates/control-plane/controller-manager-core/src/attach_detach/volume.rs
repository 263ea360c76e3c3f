//! Attachable CSI volumes and their names.

use std::cmp::Ordering;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeSpec, Pod};
use isopod_api::view::storage::{VolumeAttachment, VolumeAttachmentSource};
use isopod_api::view::{OneOf, View};

use crate::pods;

/// A CSI volume, including migrated in-tree volumes. Its names identify it.
#[derive(Clone, Debug)]
pub struct Volume {
    /// The name of the PersistentVolume, or the volume handle for an inline volume.
    pub name: String,
    /// The driver.
    pub driver: String,
    /// The CSI volume handle.
    pub handle: String,
    /// Whether it may be on one node only.
    pub exclusive: bool,
    /// The equivalent PV spec of an inline volume.
    pub inline: Option<PersistentVolumeSpec>,
}

impl Ord for Volume {
    fn cmp(&self, other: &Self) -> Ordering {
        (&self.name, &self.driver, &self.handle).cmp(&(&other.name, &other.driver, &other.handle))
    }
}

impl PartialOrd for Volume {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Volume {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Volume {}

impl Volume {
    /// The volume of a PersistentVolume, if a CSI driver manages it.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let volume = isopod_rules::csi_translation::translated(volume).ok()?;
        let found = Self::of_spec(volume.spec())?;
        Some(Self { name: volume.name().to_owned(), inline: None, ..found })
    }

    /// The pod's attachable inline volumes: in-tree volumes that were migrated to CSI.
    pub fn of_pod(pod: &Pod) -> Vec<Self> {
        let volumes = pod.spec().volumes().iter();
        let own = volumes.filter_map(|volume| isopod_rules::csi_translation::inline(volume, pod.namespace()));
        own.filter_map(|volume| {
            Self::of_spec(isopod_rules::csi_translation::translated(&volume).ok()?.spec())
        })
        .collect()
    }

    fn of_spec(spec: &PersistentVolumeSpec) -> Option<Self> {
        let source = spec.csi().if_set()?;
        let modes = spec.access_modes();
        let shared = |mode: &OneOf<PersistentVolumeAccessMode>| {
            mode == PersistentVolumeAccessMode::ReadWriteMany
                || mode == PersistentVolumeAccessMode::ReadOnlyMany
        };
        Some(Self {
            name: source.volume_handle().to_owned(),
            driver: source.driver().to_owned(),
            handle: source.volume_handle().to_owned(),
            // Without access modes, the driver decides.
            exclusive: !modes.is_empty() && !modes.iter().any(shared),
            inline: Some(spec.clone()),
        })
    }

    /// Its name in the status of nodes.
    pub fn in_status(&self) -> String {
        isopod_rules::csi_translation::unique_name(&self.driver, &self.handle)
    }

    /// Reads such a name.
    pub(super) fn from_status(name: &str) -> Option<Self> {
        let (driver, handle) = isopod_rules::csi_translation::parse_unique_name(name)?;
        let (driver, handle) = (driver.to_owned(), handle.to_owned());
        Some(Self { name: String::new(), driver, handle, exclusive: false, inline: None })
    }

    /// The name of the VolumeAttachment that puts it on a node, which the kubelet looks for too.
    pub fn attachment(&self, node: &str) -> String {
        isopod_rules::csi_translation::attachment(&self.driver, &self.handle, node)
    }

    /// Its `spec.source` in a VolumeAttachment.
    pub(super) fn source(&self) -> VolumeAttachmentSource {
        VolumeAttachmentSource::default()
            .with(
                VolumeAttachmentSource::PERSISTENT_VOLUME_NAME,
                self.inline.is_none().then(|| self.name.clone()),
            )
            .with(VolumeAttachmentSource::INLINE_VOLUME_SPEC, self.inline.as_ref())
    }
}

/// The volume of a VolumeAttachment that this controller manages. Others may create and manage attachments under other
/// names.
///
/// `volume` is the PersistentVolume that it names. If that is missing, the node's status identifies the volume. One that
/// the node neither uses nor lists has no handle, and can only be detached.
pub fn attached(
    attachment: &VolumeAttachment,
    volume: Option<&PersistentVolume>,
    node: Option<&Node>,
) -> Option<Volume> {
    let ours = |volume: &Volume| volume.attachment(attachment.spec().node_name()) == attachment.name();
    let status = node.unwrap_or_default().status();
    let listed = status.volumes_attached().iter().map(|entry| entry.name());
    let reported = listed.chain(status.volumes_in_use().iter()).filter_map(Volume::from_status);
    let source = attachment.spec().source();
    if let Some(own) = Volume::of_spec(source.inline_volume_spec()) {
        return ours(&own).then_some(own);
    }
    let name = source.persistent_volume_name().unwrap_or_default().to_owned();
    let unknown = || {
        let (driver, handle) = (attachment.spec().attacher().to_owned(), String::new());
        let volume = Volume { name: String::new(), driver, handle, exclusive: false, inline: None };
        has_generated_name(attachment).then_some(volume)
    };
    let known = volume.and_then(Volume::of).into_iter().chain(reported).find(ours);
    known.or_else(unknown).map(|volume| Volume { name, ..volume })
}

/// Whether the name has the form of [`Volume::attachment`]: a prefix and a SHA-256 digest.
fn has_generated_name(attachment: &VolumeAttachment) -> bool {
    let digest = attachment.name().strip_prefix("csi-");
    digest.is_some_and(|digest| digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a pod needs its volumes attached: from when it is scheduled until its last container terminates.
pub fn needs_volumes(pod: &Pod) -> bool {
    !pods::node(pod).is_empty() && !crate::storage_protection::is_terminated(pod)
}
