//! The file in which a server keeps the deletions of servers' Nodes until it has acted on them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::Node;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tracing::warn;

const FILE: &str = "deleted-servers.json";
/// Long enough for a reboot. Later, the administrator may have changed their mind.
const AGE_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The deleted Nodes of servers, by member ID.
pub(crate) type DeletedNodes = BTreeMap<u64, Arc<Node>>;

/// Deletions that a server has not finished acting on.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    /// When the last of them was seen.
    pub(crate) at: Timestamp,
    nodes: BTreeMap<u64, Node>,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

impl Record {
    /// What an earlier process has left, if it is recent.
    pub(crate) fn load(data_dir: &Path, now: Timestamp) -> Option<Self> {
        let bytes = std::fs::read(path(data_dir)).ok()?;
        let record = isopod_files::checksummed::json::from_slice::<Self>(&bytes).ok();
        let record = record.filter(|record| now.duration_since(record.at).abs() <= AGE_MAX);
        if record.is_none() {
            warn!(
                "ignoring {FILE}, which is outdated or damaged; if a server's Node was deleted, \
                 remove the server with `isopod member remove`"
            );
            Self::save(data_dir, &DeletedNodes::new(), now);
        }
        record
    }

    /// Replaces the file, or removes it if nothing is deleted. Without it, only a restart would lose the deletions.
    pub(crate) fn save(data_dir: &Path, deleted: &DeletedNodes, at: Timestamp) {
        if deleted.is_empty() {
            let _ = std::fs::remove_file(path(data_dir));
            return;
        }
        let metadata =
            |node: &Node| Node::named("", "").with(Node::METADATA, node.metadata().json().without_nulls());
        let nodes = deleted.iter().map(|(id, node)| (*id, metadata(node))).collect();
        let text =
            isopod_files::checksummed::json::to_vec(&Self { at, nodes }).expect("its keys are numbers");
        if let Err(error) = isopod_pki::write_private(&path(data_dir), &text) {
            warn!(%error, "failed to record the deletion of a server's Node");
        }
    }

    pub(crate) fn into_nodes(self) -> DeletedNodes {
        self.nodes.into_iter().map(|(id, node)| (id, Arc::new(node))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_is_resumed_after_a_restart_but_not_minutes_later() {
        let directory = tempfile::tempdir().unwrap();
        let (data_dir, at) = (directory.path(), Timestamp::UNIX_EPOCH);
        let deleted = DeletedNodes::from([(u64::MAX, Arc::new(Node::named("", "a")))]);
        Record::save(data_dir, &deleted, at);
        assert_eq!(Record::load(data_dir, at + AGE_MAX).unwrap().into_nodes(), deleted);
        assert!(Record::load(data_dir, at + AGE_MAX + AGE_MAX).is_none());
        assert!(!path(data_dir).exists());
    }
}
