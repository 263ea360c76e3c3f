//! Installs a snapshot that was received from the leader.
//!
//! The member records the intent in its WAL, renames the file, and starts a new WAL, so that after a crash at any point
//! the next start knows which state is valid.

use std::io;
use std::sync::Arc;

use super::{Member, Output};
use crate::checkpoint::{self, CheckpointInfo};
use crate::wal::{AppendError, HardState};

impl Member {
    /// Replaces the WAL and the checkpoint with the incoming snapshot.
    pub(super) fn write_snapshot(&mut self, index: u64, hard: HardState) -> Result<(), AppendError> {
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.index() == index) else {
            return Err(AppendError::Failed(Arc::new(io::Error::other(
                "Raft accepted a snapshot without data",
            ))));
        };
        let term = incoming.message.snapshot().map_or(0, |snapshot| snapshot.term);
        if !incoming.is_persisted() {
            self.wal.announce_install(index, term)?;
            incoming.persist().map_err(|error| AppendError::Failed(Arc::new(error)))?;
        }
        self.wal.set_hard_state(hard);
        self.wal.begin_at(index + 1)
    }

    /// Replaces the in-memory state with the snapshot that was just persisted.
    pub(super) fn install_snapshot(&mut self, out: &mut dyn FnMut(Output)) {
        let Some(mut incoming) = self.incoming.take() else { return };
        let Some(loaded) = incoming.loaded.take() else { return };
        let loaded = *loaded;
        let membership = loaded.membership.expect("looked at when it arrived");
        let position = (loaded.state.applied_index(), loaded.state.applied_term());
        tracing::info!(
            index = position.0,
            from = incoming.message.from,
            "restoring state from the leader's snapshot"
        );
        let alone = membership.is_alone(self.id);
        let learner = membership.get(self.id).is_some_and(|member| member.is_learner);
        let mut wake = Vec::new();
        {
            let mut state = self.shared.state.write();
            let log = self.raft.mut_store();
            log.reset(position);
            log.set_conf(membership.conf_state());
            state.replace(loaded.state);
            *self.shared.membership.write() = membership;
            self.shared.hub.mark_all(&mut wake);
        }
        self.shared.set_standing(alone, learner);
        wake.into_iter().for_each(|signal| signal.wake());
        self.last_checkpoint = CheckpointInfo { index: position.0, bytes: loaded.bytes };
        if let Err(error) = checkpoint::remove_older(&self.storage, position.0) {
            tracing::warn!(%error, "failed to remove old checkpoint");
        }
        self.mark_outcomes_unknown();
        out(Output::Membership);
    }
}
