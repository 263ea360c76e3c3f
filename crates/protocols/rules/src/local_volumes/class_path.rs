//! The parameters `path` and `shared` of a StorageClass.
//!
//! A volume records them when it is provisioned, so that its class may be replaced or deleted.

use std::path::{Component, Path, PathBuf};

use isopod_api::keys::{LOCAL_PROVISIONER, PATH, SHARED, SHARED_PATH_PREFIX};
use isopod_api::view::View;
use isopod_api::view::core::{LocalVolumeSource, Node, PersistentVolume};
use isopod_api::view::storage::StorageClass;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// No volume is in one of these, nor in a directory that contains one.
const SYSTEM_DIRECTORIES: &str = "/bin /boot /dev /etc /lib /lib32 /lib64 /proc /run /sbin /sys /tmp /usr /var/cache \
    /var/lib/isopod /var/lib/kubelet /var/log /var/run /var/tmp";
/// Where udisks mounts removable disks.
const REMOVABLE_DISKS: &str = "/run/media";
/// How much of a path its name repeats. A label's name has at most 63 characters.
const READABLE_LENGTH_MAX: usize = 40;

/// The directory in which a StorageClass keeps its volumes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClassPath {
    /// Absolute, and without `.`, `..` or a trailing slash.
    pub path: String,
    /// Whether it is the same directory on all nodes that have it.
    pub is_shared: bool,
}

/// Why the parameters of a class are refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidParameter {
    /// The path is relative, or has `..` or a control character.
    #[error("path {0:?} must be absolute, without \"..\"")]
    NotAbsolute(String),
    /// The path is in a directory of the system or of isopod, or contains one.
    #[error("path {} overlaps {}: choose a directory that is only for volumes", .0.display(), .1.display())]
    Overlaps(PathBuf, PathBuf),
    /// `shared` has this other value.
    #[error("shared must be \"true\" or \"false\", not {0:?}")]
    NotBoolean(String),
    /// `shared` is set without `path`.
    #[error("shared needs a path that all nodes mount")]
    SharedWithoutPath,
}

impl ClassPath {
    /// The names of the parameters.
    pub const PARAMETERS: [&str; 2] = ["path", "shared"];

    /// `None` if the class has no path, or another provisioner.
    ///
    /// # Errors
    /// A parameter is invalid.
    pub fn of_class(class: &StorageClass) -> Result<Option<Self>, InvalidParameter> {
        if class.provisioner() != LOCAL_PROVISIONER {
            return Ok(None);
        }
        let [path, shared] = Self::PARAMETERS.map(|name| class.parameters().get(name));
        let is_shared = match shared {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => return Err(InvalidParameter::NotBoolean(other.to_owned())),
        };
        let Some(path) = path else {
            return if is_shared { Err(InvalidParameter::SharedWithoutPath) } else { Ok(None) };
        };
        Self::check(Path::new(path), &[])?;
        let normal: PathBuf = Path::new(path).components().collect();
        Ok(Some(Self { path: normal.to_string_lossy().into_owned(), is_shared }))
    }

    /// Checks that a path may have volumes. `own` are the directories of isopod on a node.
    ///
    /// # Errors
    /// It is not absolute, or overlaps one of those or of the system's.
    pub fn check(path: &Path, own: &[&Path]) -> Result<(), InvalidParameter> {
        let text = path.to_string_lossy();
        if !path.is_absolute()
            || path.components().any(|part| part == Component::ParentDir)
            || text.contains(char::is_control)
        {
            return Err(InvalidParameter::NotAbsolute(text.into_owned()));
        }
        let system = SYSTEM_DIRECTORIES.split_whitespace().filter(|_| !path.starts_with(REMOVABLE_DISKS));
        let mut reserved = system.map(Path::new).chain(own.iter().copied());
        match reserved.find(|other| path.starts_with(other) || other.starts_with(path)) {
            Some(other) => Err(InvalidParameter::Overlaps(path.to_owned(), other.to_owned())),
            None => Ok(()),
        }
    }

    /// `None` if the volume is in its node's data directory.
    ///
    /// The annotations count only if they agree with the directory that pods mount. Version 0.2 keeps them when it
    /// restores a volume into the data directory.
    pub fn of_volume(volume: &PersistentVolume) -> Option<Self> {
        let annotations = volume.metadata().annotations();
        let (path, mounted) = (annotations.get(PATH)?, Path::new(volume.spec().local().path()));
        let agrees = mounted.parent().is_none_or(|parent| parent == Path::new(path));
        agrees.then(|| Self { path: path.to_owned(), is_shared: annotations.get(SHARED) == Some("true") })
    }

    /// Notes in a volume which path has it. [`VolumeRoot::assign`](super::VolumeRoot::assign) must follow.
    pub fn record(path: Option<&Self>, volume: &mut PersistentVolume) {
        volume.spec_mut().local_mut().remove(LocalVolumeSource::PATH);
        let annotations = volume.metadata_mut().annotations_mut();
        annotations.retain(|key, _| ![PATH, SHARED].contains(&key));
        if let Some(Self { path, is_shared }) = path {
            annotations.insert(PATH, path.as_str());
            if *is_shared {
                annotations.insert(SHARED, "true");
            }
        }
    }

    /// A short word that differs for each other value, and is valid as the name of a label or a file.
    pub fn name(&self) -> String {
        let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '-' };
        let readable: String = self.path.chars().map(plain).take(READABLE_LENGTH_MAX).collect();
        let name = format!("{readable}-{:.10x}", Sha256::digest(format!("{} {}", self.path, self.is_shared)));
        name.trim_start_matches('-').to_owned()
    }

    /// The key of the label of the nodes that share the directory.
    pub fn label(&self) -> String {
        format!("{SHARED_PATH_PREFIX}{}", self.name())
    }

    /// Whether a node has that label.
    pub fn is_seen_by(&self, node: &Node) -> bool {
        node.metadata().labels().contains_key(&self.label())
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::*;

    fn parsed(parameters: Value) -> Result<Option<ClassPath>, String> {
        let class =
            StorageClass::from_json(json!({"provisioner": LOCAL_PROVISIONER, "parameters": parameters}));
        ClassPath::of_class(&class).map_err(|error| error.to_string())
    }

    #[test]
    fn a_path_is_normalized_and_refused_if_it_overlaps_the_system() {
        for (written, path) in [
            ("/mnt//slow/./", "/mnt/slow"),
            ("/var/lib/data", "/var/lib/data"),
            ("/run/media/a/b", "/run/media/a/b"),
        ] {
            assert_eq!(
                parsed(json!({"path": written})),
                Ok(Some(ClassPath { path: path.into(), is_shared: false }))
            );
        }
        for (parameters, why) in [
            (json!({"path": "/"}), "overlaps"),
            (json!({"path": "/var/lib"}), "overlaps /var/lib/isopod"),
            (json!({"path": "/etc/volumes"}), "overlaps /etc"),
            (json!({"path": "/mnt/../etc"}), "must be absolute"),
            (json!({"path": "mnt"}), "must be absolute"),
            (json!({"path": ""}), "must be absolute"),
            (json!({"path": "/mnt/a", "shared": "yes"}), "must be \"true\""),
            (json!({"shared": "true"}), "needs a path"),
        ] {
            assert!(parsed(parameters.clone()).unwrap_err().contains(why), "{parameters}");
        }
        assert_eq!(parsed(json!({"other": "x"})), Ok(None));
    }

    #[test]
    fn a_volume_has_its_recorded_path_only_if_pods_mount_it_from_there() {
        let volume = |mounted: &str| {
            let metadata = json!({"name": "v", "annotations": {PATH: "/mnt/slow"}});
            PersistentVolume::from_json(json!({"metadata": metadata, "spec": {"local": {"path": mounted}}}))
        };
        let slow = ClassPath { path: "/mnt/slow".into(), is_shared: false };
        assert_eq!(ClassPath::of_volume(&volume("/mnt/slow/v")).as_ref(), Some(&slow));
        let mut restored = volume("/var/lib/isopod/kubelet/local-volumes/v");
        assert_eq!(ClassPath::of_volume(&restored), None);
        ClassPath::record(Some(&slow), &mut restored);
        assert_eq!(ClassPath::of_volume(&restored), Some(slow));
    }

    #[test]
    fn each_path_has_its_own_valid_label() {
        let paths = ["/mnt/a-b", "/mnt/a/b", "/ü", &"/x".repeat(200)];
        let labels = paths.map(|path| ClassPath { path: path.into(), is_shared: true }.label());
        assert_ne!(labels[0], labels[1]);
        for label in labels {
            assert!(isopod_api::names::is_qualified_name(&label).is_empty(), "{label}");
        }
    }
}
