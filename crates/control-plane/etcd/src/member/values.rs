//! Finds the values of an applied entry in the WAL, so that the state can drop them from memory.
//!
//! A command is logged as the client's request, so each value is in its entry verbatim. A value that is not found, such
//! as one from a version 1 WAL, stays in memory until the next checkpoint.

use isopod_etcd_core::{Op, State};
use raft::eraftpb::Entry;

use super::proposal::Proposal;
use crate::config::Config;
use crate::storage::offset_in;
use crate::wal::Position;

/// Locates the values of the current revision, which `entry` has just made, and evicts the oldest ones.
pub(super) fn locate(state: &mut State, entry: &Entry, position: &Position, config: &Config) {
    if entry.data.len() <= config.inline_value_bytes {
        return;
    }
    let op = Proposal::borrowed_command(&entry.data).and_then(|command| command.op);
    let puts = op.as_ref().map(Op::puts).unwrap_or_default();
    // The puts of the branches that were taken are in the order of the versions that they made.
    let mut rest = &puts[..];
    state.locate_values(|value| {
        if value.len() <= config.inline_value_bytes {
            return None;
        }
        let found = rest.iter().position(|put| put.value[..] == *value)?;
        let offset = offset_in(&entry.data, &rest[found].value)?;
        rest = &rest[found + 1..];
        Some(position.file.locate(position.offset + offset, value))
    });
    state.evict(config.recent_value_bytes);
}
