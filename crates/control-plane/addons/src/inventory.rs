//! The objects that each file has defined, and how applying it went. Stored in the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use isopod_files::atomic::Options;
use serde::{Deserialize, Serialize};

use crate::manifest::ObjectId;

const FILE: &str = "addons.json";

/// What a server knows about its add-ons.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// By path below the directory. A deleted file stays until its objects are gone.
    pub(crate) files: BTreeMap<String, FileRecord>,
    /// Why the directory cannot be read.
    pub error: Option<String>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileRecord {
    pub(crate) state: FileState,
    /// Its objects, and those that it had and that are not pruned yet.
    pub(crate) objects: BTreeSet<ObjectId>,
}

/// The outcome for one file.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FileState {
    /// Not all objects have been applied yet.
    #[default]
    Pending,
    /// All objects have been applied.
    Applied,
    /// The file is invalid, or an object could not be applied or pruned.
    Failed(String),
    /// The file is gone or skipped, and some of its objects are kept.
    Removed,
}

impl Inventory {
    /// Reads the inventory of a data directory; it is empty if there is none.
    ///
    /// # Errors
    /// The file is unreadable or corrupt.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        match std::fs::read(data_dir.join(FILE)) {
            Ok(bytes) => Ok(isopod_files::checksummed::json::from_slice(&bytes)?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        isopod_files::atomic::write(
            &data_dir.join(FILE),
            isopod_files::checksummed::json::to_vec(self)?,
            Options::PRIVATE,
        )
    }

    /// The state of each file, by its path below the directory.
    pub fn states(&self) -> impl Iterator<Item = (&str, &FileState)> {
        self.files.iter().map(|(name, record)| (name.as_str(), &record.state))
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &ObjectId> {
        self.files.values().flat_map(|record| &record.objects)
    }

    pub(crate) fn forget(&mut self, id: &ObjectId) {
        for record in self.files.values_mut() {
            record.objects.remove(id);
        }
    }
}
