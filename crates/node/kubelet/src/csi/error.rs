//! Errors of CSI node operations. Messages include their causes, because they are shown in pod events.

use std::io;
use std::path::PathBuf;

use isopod_kubelet_core::csi::LifecycleError;
use isopod_kubelet_core::selinux::ManyLabels;

use crate::fs_error::FsError;
use crate::volumes::mounts::MountError;

/// No CSI driver of this name is registered with the kubelet.
#[derive(Debug, thiserror::Error)]
#[error("driver name {0} not found in the list of registered CSI drivers")]
pub(crate) struct DriverNotFound(pub(super) String);

/// Why a CSI volume could not be attached, staged, published, expanded or released.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the pod is terminating")]
    PodTerminating,
    #[error("{0:?} is not a valid CSI driver name")]
    InvalidDriverName(String),
    #[error("kubernetes.io/csi: attacher.MountDevice failed to create newCsiDriverClient: {0}")]
    StageClient(#[source] DriverNotFound),
    #[error("kubernetes.io/csi: mounter.SetUpAt failed to get CSI client: {0}")]
    PublishClient(#[source] DriverNotFound),
    #[error("timed out waiting for the condition: volume {handle} is not attached")]
    AttachTimeout { handle: String },
    #[error("volume {handle} has GET error for volume attachment {id}: {source}")]
    GetAttachment { handle: String, id: String, source: Box<kube::Error> },
    #[error("volume attachment is being deleted")]
    AttachmentDeleted,
    #[error("volume {handle} is not attached for volume attachment {id}")]
    NotAttached { handle: String, id: String },
    /// The `attachError` in the status of the `VolumeAttachment`.
    #[error("{message}")]
    AttachFailed { message: String },
    #[error("conflicting SELinux labels of volume {volume}: {mounted:?} and {requested:?}")]
    SeLinuxConflict { volume: String, mounted: String, requested: String },
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUseByAnotherPod,
    #[error("fetching {field} {namespace}/{name} failed: {source}")]
    GetSecret { field: &'static str, namespace: String, name: String, source: Box<kube::Error> },
    #[error("failed to get service account token attributes: {0}")]
    GetToken(#[source] Box<kube::Error>),
    #[error("failed to save volume info data: {0}")]
    SaveRecord(#[source] io::Error),
    #[error("applyFSGroup failed for vol {handle}: {source}")]
    ApplyFsGroup { handle: String, source: io::Error },
    #[error("Expander.NodeExpand failed to expand the volume : {0}")]
    Expand(#[source] isopod_plugin_api::Error),
    #[error("NodeExpand is not supported by the CSI driver {0}")]
    ExpandUnsupported(String),
    #[error("patchPVCStatus failed to patch PVC {name:?}: {source}")]
    PatchClaimStatus { name: String, source: Box<kube::Error> },
    #[error("UnmountVolume.TearDown failed for volume {volume:?} : {source}")]
    Unpublish { volume: String, source: Box<Self> },
    #[error("UnmountDevice failed for volume {volume:?} : {source}")]
    Unstage { volume: String, source: Box<Self> },
    #[error("the device mount path {path:?} is still mounted by other references {references:?}")]
    StillMounted { path: PathBuf, references: Vec<PathBuf> },
    #[error("failed to clean mount dir [{path}]: {source}")]
    CleanMountDirectory { path: PathBuf, source: io::Error },
    #[error(transparent)]
    GetDriver(Box<kube::Error>),
    #[error(transparent)]
    RemoveDirectory(io::Error),
    #[error(transparent)]
    DriverNotFound(#[from] DriverNotFound),
    #[error(transparent)]
    Lifecycle(#[from] LifecycleError),
    #[error(transparent)]
    SeLinuxLabels(#[from] ManyLabels),
    #[error(transparent)]
    Rpc(#[from] isopod_plugin_api::Error),
    #[error(transparent)]
    Unmount(#[from] MountError),
    #[error(transparent)]
    Fs(#[from] FsError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Why a CSI driver could not be registered, or recorded in the `Node` and `CSINode` objects.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistrationError {
    #[error("highest supported version reported by driver is {0}.{1}.{2}, must be v1.x")]
    VersionTooOld(u64, u64, u64),
    #[error("None of the versions specified {0:?} are supported")]
    NoSupportedVersion(Vec<String>),
    #[error(
        "RegisterPlugin for CSI driver {name:?} failed. Another driver with the same name is already registered \
         with a higher supported version: {version:?}"
    )]
    AlreadyRegistered { name: String, version: String },
    #[error("error adding CSI driver node info: driverNodeID must not be empty")]
    EmptyNodeId,
    #[error("error updating Node object with CSI driver node info: {0}")]
    UpdateNode(#[source] Box<Self>),
    #[error("error updating CSINode object with CSI driver node info: {0}")]
    UpdateCsiNode(#[source] Box<Self>),
    #[error(
        "detected topology value collision: driver reported {key:?}:{reported:?} but existing label is \
         {key:?}:{existing:?}"
    )]
    TopologyCollision { key: String, reported: String, existing: String },
    #[error(transparent)]
    GetInfo(#[from] isopod_plugin_api::Error),
    #[error(transparent)]
    Api(#[from] kube::Error),
}
