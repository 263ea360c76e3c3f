//! Attachable CSI volumes and their names.

use std::cmp::Ordering;

use k8s_openapi::api::core::v1::{ContainerStatus, Node, PersistentVolume, PersistentVolumeSpec, Pod};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource};

use crate::meta::Meta;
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
    pub inline: Option<Box<PersistentVolumeSpec>>,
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
        let found = Self::of_spec(volume.spec.as_ref()?)?;
        Some(Self { name: volume.name().to_owned(), inline: None, ..found })
    }

    /// The pod's attachable inline volumes: in-tree volumes that were migrated to CSI.
    pub fn of_pod(pod: &Pod) -> Vec<Self> {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let own = volumes.filter_map(|volume| isopod_rules::csi_translation::inline(volume, pod.namespace()));
        own.filter_map(|volume| {
            Self::of_spec(isopod_rules::csi_translation::translated(&volume).ok()?.spec.as_ref()?)
        })
        .collect()
    }

    fn of_spec(spec: &PersistentVolumeSpec) -> Option<Self> {
        let source = spec.csi.as_ref()?;
        let modes = spec.access_modes.as_deref().unwrap_or_default();
        let shared = |mode: &String| mode == "ReadWriteMany" || mode == "ReadOnlyMany";
        Some(Self {
            name: source.volume_handle.clone(),
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            // Without access modes, the driver decides.
            exclusive: !modes.is_empty() && !modes.iter().any(shared),
            inline: Some(Box::new(spec.clone())),
        })
    }

    /// Its name in the status of nodes.
    pub fn in_status(&self) -> String {
        isopod_rules::csi_translation::unique_name(&self.driver, &self.handle)
    }

    /// Reads such a name.
    fn from_status(name: &str) -> Option<Self> {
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
        VolumeAttachmentSource {
            persistent_volume_name: self.inline.is_none().then(|| self.name.clone()),
            inline_volume_spec: self.inline.as_deref().cloned(),
        }
    }
}

/// The volume of a VolumeAttachment that this controller manages. Others may create and manage attachments under other
/// names.
///
/// `volume` is the PersistentVolume that it names. If that is missing, the node's status identifies the volume.
pub fn attached(
    attachment: &VolumeAttachment,
    volume: Option<&PersistentVolume>,
    node: Option<&Node>,
) -> Option<Volume> {
    let ours = |volume: &Volume| volume.attachment(&attachment.spec.node_name) == attachment.name();
    let reported = node.and_then(|node| node.status.as_ref()?.volumes_attached.as_ref());
    let reported = reported.into_iter().flatten().filter_map(|entry| Volume::from_status(&entry.name));
    let source = &attachment.spec.source;
    if let Some(own) = source.inline_volume_spec.as_ref().and_then(Volume::of_spec) {
        return ours(&own).then_some(own);
    }
    let name = source.persistent_volume_name.clone().unwrap_or_default();
    volume.and_then(Volume::of).into_iter().chain(reported).find(ours).map(|volume| Volume { name, ..volume })
}

/// Whether a pod needs its volumes attached: from when it is scheduled until its last container terminates.
pub fn needs_volumes(pod: &Pod) -> bool {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let rests = |container: &ContainerStatus| {
        container.state.as_ref().is_some_and(|state| state.waiting.is_some() || state.terminated.is_some())
    };
    let ended = pod.deleting() && lists.flatten().flatten().all(rests);
    !pods::node(pod).is_empty() && !pods::is_terminal(pod) && !ended
}
