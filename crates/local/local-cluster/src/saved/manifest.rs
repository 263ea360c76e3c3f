//! `snapshot.json`, which describes a snapshot.

use std::collections::BTreeSet;
use std::path::Path;

use isopod_dir_tree::copy::Totals;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::saved::error::Error;
use crate::saved::store::is_valid_name;

/// The format of snapshots, as directories and as files.
pub(crate) const VERSION: u32 = 1;

/// Everything about a snapshot but its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The name that it was saved under.
    pub name: String,
    /// When it was saved.
    pub created: Timestamp,
    /// The version of isopod that saved it.
    pub isopod_version: String,
    /// The CPU architecture of its images.
    pub architecture: String,
    /// The cluster's specification, which this module does not interpret.
    pub spec: serde_json::Value,
    /// The nodes whose files it has.
    pub nodes: Vec<String>,
    /// The size of those files.
    pub totals: Totals,
    /// The UIDs of the pods that were ready.
    pub ready_pods: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

impl Manifest {
    pub(crate) fn encode(&self) -> std::io::Result<Vec<u8>> {
        Ok(serde_json::to_vec_pretty(&Versioned { version: VERSION, content: self })?)
    }

    /// `origin` names the snapshot in errors.
    pub(crate) fn decode(json: &[u8], origin: &Path) -> Result<Self, Error> {
        let damaged = |error| Error::damaged(origin, format_args!("invalid manifest: {error}"));
        let Versioned { version, content } = serde_json::from_slice(json).map_err(damaged)?;
        if version > VERSION {
            return Err(Error::Newer { path: origin.to_owned(), version });
        }
        let manifest: Self = serde_json::from_value(content).map_err(damaged)?;
        match manifest.nodes.iter().find(|node| !is_valid_name(node)) {
            Some(node) => Err(Error::damaged(origin, format_args!("invalid node name {node:?}"))),
            None => Ok(manifest),
        }
    }

    /// Fails unless the nodes' files have the size that they were saved with.
    pub(crate) fn check(&self, found: Totals, origin: &Path) -> Result<(), Error> {
        if found == self.totals {
            return Ok(());
        }
        let text = |Totals { entries, bytes }| format!("{entries} files with {bytes} bytes");
        Err(Error::damaged(
            origin,
            format_args!("it has {}, but was saved with {}", text(found), text(self.totals)),
        ))
    }
}
