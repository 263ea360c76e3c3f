//! Opens a member: loads the checkpoint and the WAL, and determines how much of the log is committed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::{Command, Location, State};
use isopod_kv::Member as Info;
use raft::RawNode;
use raft::eraftpb::Entry;

use super::compactor::Compactor;
use super::corruption::Corruption;
use super::forward::ForwardedProposals;
use super::log::Log;
use super::membership::{Change, Membership};
use super::peer_activity::PeerActivity;
use super::proposal::{EntryError, Payload, Proposal, content};
use super::read::Reads;
use super::shared::Shared;
use super::space::Space;
use super::{Member, mix, ready, snapshot, values};
use crate::checkpoint::{self, CheckpointInfo, LoadedCheckpoint};
use crate::config::Config;
use crate::error::OpenError;
use crate::storage::Storage;
use crate::wal::{
    HardState, Item, Meta, Origin, Position, Positions, Scan, Wal, WalOptions, check_seal, read_all,
};

/// The index and term of the empty entry that starts every cluster. It is never replicated, so a member that joins
/// always gets the membership from a snapshot.
const FIRST: (u64, u64) = (1, 1);
/// Bytes of entries per append message, as in etcd.
const APPEND_BYTES: u64 = 512 << 10;
/// Unacknowledged appends per follower. etcd allows 512 of the same size.
const APPENDS_IN_FLIGHT: usize = 256;
/// Bytes of uncommitted proposals beyond which new ones are rejected.
const UNCOMMITTED_BYTES: u64 = 128 << 20;

/// How a member starts when its storage is empty.
#[derive(Clone, Debug)]
pub enum Bootstrap {
    /// As a new single-member cluster.
    Alone {
        /// The cluster ID.
        cluster_id: u64,
        /// This member's ID.
        member_id: u64,
    },
    /// As a member of a new cluster, whose members all start with the same list.
    New {
        /// The cluster ID.
        cluster_id: u64,
        /// This member's ID.
        member_id: u64,
        /// All members.
        members: Vec<Info>,
    },
    /// As a member that was added to an existing cluster, and gets all data from the leader.
    Join {
        /// The cluster ID.
        cluster_id: u64,
        /// This member's ID.
        member_id: u64,
        /// The members to connect to.
        members: Vec<Info>,
    },
}

/// A WAL that cannot be replayed on top of the checkpoint.
#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("WAL and checkpoint belong to different clusters")]
    ClusterMismatch,
    #[error("the WAL ends before the checkpoint")]
    EndsBeforeCheckpoint,
    #[error("the checkpoint that the WAL continues from is missing")]
    MissingCheckpoint,
    #[error("a member has no ID")]
    ZeroMemberId,
    #[error("empty membership change")]
    EmptyChange,
    #[error("entries between the checkpoint and {index} are missing")]
    Gap { index: u64 },
    #[error("term {previous} is followed by {term}")]
    TermDecreases { previous: u64, term: u64 },
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error(transparent)]
    Unreadable(#[from] isopod_kv::Error),
}

impl Member {
    /// Opens or creates the member in a storage. `seed` is the only source of randomness, and must differ every time
    /// a member is opened.
    ///
    /// # Errors
    /// The storage is unreadable, corrupt or of a newer version. It is then left unchanged.
    pub fn open(
        storage: Arc<dyn Storage>,
        config: Config,
        bootstrap: Bootstrap,
        seed: u64,
        now: Duration,
    ) -> Result<Member, OpenError> {
        let loaded = checkpoint::load(&storage, config.inline_value_bytes)?;
        let mut replay = Replay::new(loaded, config.clone());
        let scan = read_all(&storage, &mut |item| replay.take(item))?;
        let path = storage.path("");
        let (meta, hard) = match &scan {
            Some(scan) => {
                check(scan, &replay).map_err(|reason| OpenError::corrupt(&path, 0, reason))?;
                check_seal(&*storage, scan)?;
                (scan.meta.clone(), scan.hard)
            }
            None if replay.checkpoint.index > 0 => {
                return Err(OpenError::corrupt(path, 0, "found a checkpoint but no WAL"));
            }
            None => {
                let meta = first_meta(bootstrap, &config);
                replay.begin(&meta);
                let hard = meta.hard_state();
                (meta, hard)
            }
        };
        let (id, applied_log) = (meta.member_id, replay.log.last());
        replay.finish(id, hard).map_err(|reason| OpenError::corrupt(&path, 0, reason))?;
        let raft = raft_node(&config, id, &mut replay)
            .map_err(|error| OpenError::corrupt(&path, 0, format!("failed to initialize Raft: {error}")))?;
        // Nothing has been modified so far, and only I/O errors are possible from here on.
        let wal = open_log(&storage, &config, scan, meta, (replay.checkpoint.index, applied_log))?;
        snapshot::remove_leftovers(&storage);
        Ok(assemble(storage, config, wal, raft, replay, seed, now))
    }
}

/// Returns the state with every WAL entry applied, even those not known to be committed. It is read-only, and works
/// while the member is open.
///
/// # Errors
/// The storage is unreadable or corrupt.
pub(crate) fn read_whole(storage: &Arc<dyn Storage>, config: &Config) -> Result<State, OpenError> {
    let mut replay = Replay::new(checkpoint::load(storage, config.inline_value_bytes)?, config.clone());
    if let Some(scan) = read_all(storage, &mut |item| replay.take(item))? {
        let corrupt = |reason| OpenError::corrupt(storage.path(""), 0, reason);
        check(&scan, &replay).map_err(corrupt)?;
        let hard = HardState { commit: replay.log.last(), ..scan.hard };
        replay.finish(scan.meta.member_id, hard).map_err(corrupt)?;
    }
    Ok(replay.state)
}

/// Checks that the WAL continues the checkpoint.
fn check(scan: &Scan, replay: &Replay) -> Result<(), ReplayError> {
    if replay.cluster_id.is_some_and(|id| id != scan.meta.cluster_id) {
        return Err(ReplayError::ClusterMismatch);
    }
    // The checkpoint's position, or the cluster's initial position if there is none.
    let (base, last) = (replay.log.first() - 1, replay.log.last());
    if is_replaced(scan, replay.checkpoint.index, last) {
        return Ok(());
    }
    if scan.last_index < base {
        return Err(ReplayError::EndsBeforeCheckpoint);
    }
    // If `replaced` is set, `Replay::finish` reports that more specific error.
    if scan.last_index != last && replay.replaced.is_none() {
        return Err(ReplayError::MissingCheckpoint);
    }
    Ok(())
}

/// Whether a crash interrupted a snapshot installation after the rename, but before the WAL was replaced.
fn is_replaced(scan: &Scan, checkpoint: u64, replayed: u64) -> bool {
    checkpoint > 0 && scan.installed == Some(checkpoint) && scan.last_index != replayed
}

/// Opens the WAL for appending. `position` is the checkpoint's index and the last replayed index.
fn open_log(
    storage: &Arc<dyn Storage>,
    config: &Config,
    scan: Option<Scan>,
    meta: Meta,
    position: (u64, u64),
) -> Result<Wal, OpenError> {
    let options = WalOptions {
        segment_bytes: config.segment_bytes,
        fsync: config.fsync,
        reserve_bytes: config.disk_reserve_bytes,
    };
    let path = storage.path("");
    let failed = OpenError::io("open the WAL in", &path);
    let Some(scan) = scan else { return Wal::create(storage.clone(), options, meta).map_err(failed) };
    let replaced = is_replaced(&scan, position.0, position.1);
    let mut wal = Wal::resume(storage.clone(), options, scan).map_err(failed)?;
    if replaced {
        wal.begin_at(position.0 + 1)
            .map_err(|error| OpenError::io("replace the WAL in", &path)(std::io::Error::other(error)))?;
    }
    Ok(wal)
}

/// The header of a new WAL's first segment.
fn first_meta(bootstrap: Bootstrap, config: &Config) -> Meta {
    let (cluster_id, member_id, members, joins) = match bootstrap {
        Bootstrap::Alone { cluster_id, member_id } => {
            (cluster_id, member_id, vec![own_info(config, member_id)], false)
        }
        Bootstrap::New { cluster_id, member_id, members } => (cluster_id, member_id, members, false),
        Bootstrap::Join { cluster_id, member_id, members } => (cluster_id, member_id, members, true),
    };
    let (first_index, term, commit) = if joins { (1, 0, 0) } else { (FIRST.0 + 1, FIRST.1, FIRST.0) };
    let origin = Some(Origin { members, joins });
    Meta { cluster_id, member_id, first_index, term, vote: 0, commit, origin }
}

/// This member's entry in the member list, from the configuration.
pub(super) fn own_info(config: &Config, id: u64) -> Info {
    Info {
        id,
        name: config.name.clone(),
        peer_urls: config.peer_urls.clone(),
        client_urls: config.client_urls.clone(),
        is_learner: false,
    }
}

/// The state and log being rebuilt from the checkpoint and the WAL.
struct Replay {
    config: Config,
    state: State,
    membership: Option<Membership>,
    log: Log,
    /// By index, the data of entries that are in `log` without it. The WAL can be half as large as the store, so it is
    /// read again one entry at a time.
    unread: BTreeMap<u64, Location>,
    /// The entries that are left for the member to apply.
    positions: Positions,
    checkpoint: CheckpointInfo,
    cluster_id: Option<u64>,
    began: bool,
    /// Set while reading entries that cannot follow the checkpoint. It is the error to report unless later WAL records
    /// overwrite them.
    replaced: Option<ReplayError>,
}

impl Replay {
    fn new(loaded: Option<LoadedCheckpoint>, config: Config) -> Replay {
        let cluster_id = loaded.as_ref().map(|loaded| loaded.cluster_id);
        let bytes = loaded.as_ref().map_or(0, |loaded| loaded.bytes);
        let (state, membership) =
            loaded.map_or((State::default(), None), |loaded| (loaded.state, loaded.membership));
        let base = (state.applied_index(), state.applied_term());
        let checkpoint = CheckpointInfo { index: base.0, bytes };
        let began = base.0 > 0;
        let log = Log::new(base, Default::default());
        let (unread, positions) = Default::default();
        Replay {
            config,
            state,
            membership,
            log,
            unread,
            positions,
            checkpoint,
            cluster_id,
            began,
            replaced: None,
        }
    }

    /// Initializes the state from the cluster's origin if there is no checkpoint.
    fn begin(&mut self, meta: &Meta) {
        if self.began {
            return;
        }
        self.began = true;
        let Some(origin) = &meta.origin else { return };
        self.membership = Some(Membership::new(origin.members.iter().cloned()));
        if !origin.joins {
            self.state.apply(FIRST.0, FIRST.1, Command::default());
            self.log.reset(FIRST);
        }
    }

    fn take(&mut self, item: Item) -> Result<(), ReplayError> {
        match item {
            Item::Begin(meta) => self.begin(&meta),
            Item::Install(index) if index == self.checkpoint.index => self.reset(),
            Item::Install(_) => {}
            // It overwrote all later entries.
            Item::Entry(entry, _) if entry.index < self.log.first() => self.reset(),
            // Part of the stale tail that `replaced` marks.
            Item::Entry(entry, _) if entry.index > self.log.last() + 1 && self.replaced.is_some() => {}
            Item::Entry(entry, _) if entry.index > self.log.last() + 1 => {
                return Err(ReplayError::Gap { index: entry.index });
            }
            Item::Entry(entry, position) => {
                let before = self.log.term_of(entry.index - 1).unwrap_or(0);
                if entry.term >= before {
                    self.replaced = None;
                    self.append(entry, position);
                    return Ok(());
                }
                let reason = ReplayError::TermDecreases { previous: before, term: entry.term };
                if entry.index != self.log.first() {
                    return Err(reason);
                }
                // The checkpoint contains a later entry that overwrote this one's predecessor.
                self.reset();
                self.replaced = Some(reason);
            }
        }
        Ok(())
    }

    fn append(&mut self, mut entry: Entry, position: Option<Position>) {
        self.unread.remove(&entry.index);
        if let Some(position) = position.filter(|_| entry.data.len() > self.config.inline_value_bytes) {
            let data = std::mem::take(&mut entry.data);
            self.unread.insert(entry.index, position.file.locate(position.offset, &data));
        }
        self.log.append([entry]);
    }

    fn reset(&mut self) {
        self.replaced = None;
        self.log.reset((self.state.applied_index(), self.state.applied_term()));
    }

    /// Applies what is known to be committed.
    fn finish(&mut self, id: u64, hard: HardState) -> Result<(), ReplayError> {
        if let Some(reason) = self.replaced.take() {
            return Err(reason);
        }
        let config = &self.config;
        // A version 1 WAL belongs to a single-member cluster.
        let membership = self.membership.get_or_insert_with(|| Membership::new([own_info(config, id)]));
        if membership.get(0).is_some() {
            return Err(ReplayError::ZeroMemberId);
        }
        loop {
            let index = self.state.applied_index() + 1;
            // What the only voter has on disk is committed.
            let decisive =
                membership.voters().all(|voter| voter.id == id) && membership.voters().count() == 1;
            if index > self.log.last() || (index > hard.commit && !decisive) {
                break;
            }
            let position = read_data(&mut self.log, &mut self.unread, index)?;
            let entry = self.log.get(index).expect("within the log");
            let changed = apply(&mut self.state, membership, entry)?;
            if let Some(position) = position.filter(|_| changed) {
                values::locate(&mut self.state, entry, &position, config);
            }
            // Otherwise a restart would need more memory than the running store did.
            if self.state.needs_scrub() {
                self.state.scrub(usize::MAX);
            }
            // Free the entry unless a follower may need it.
            self.log.set_applied(index, self.state.applied_term());
            match membership.is_alone(id) {
                true => self.log.trim(0, 0, u64::MAX),
                false => self.log.trim(config.catch_up_entries, ready::CATCH_UP_BYTES, u64::MAX),
            }
        }
        for index in self.state.applied_index() + 1..=self.log.last() {
            if let Some(position) = read_data(&mut self.log, &mut self.unread, index)? {
                self.positions.insert(index, self.log.term_of(index).expect("within the log"), position);
            }
        }
        while self.state.scrub(usize::MAX) {}
        self.log.set_applied(self.state.applied_index(), self.state.applied_term());
        self.log.set_conf(match self.state.applied_index() {
            // A joining member knows its peers, but not yet the voters.
            0 if self.log.last() == 0 && !membership.is_alone(id) => Default::default(),
            _ => membership.conf_state(),
        });
        let commit = hard.commit.clamp(self.state.applied_index(), self.log.last());
        let term = hard.term.max(self.state.applied_term());
        let vote = if term == hard.term { hard.vote } else { 0 };
        self.log.set_hard_state(HardState { term, vote, commit });
        Ok(())
    }
}

/// Completes an entry that is in the log without its data, and returns where that is.
fn read_data(
    log: &mut Log,
    unread: &mut BTreeMap<u64, Location>,
    index: u64,
) -> Result<Option<Position>, ReplayError> {
    let Some(data) = unread.remove(&index) else { return Ok(None) };
    log.fill(index, data.read()?);
    Ok(Some(Position { file: data.file().clone(), offset: data.offset() }))
}

/// Applies an entry during replay, when there are no watchers or clients. Returns whether it made a revision.
fn apply(state: &mut State, membership: &mut Membership, entry: &Entry) -> Result<bool, ReplayError> {
    let command = match content(entry)? {
        None => Command::default(),
        Some(Proposal { payload: Payload::Command(command), .. }) => command,
        Some(Proposal { payload: Payload::Change(change), .. }) => {
            let change: Change = change.change.ok_or(ReplayError::EmptyChange)?;
            if membership.check(&change).is_ok() {
                membership.apply(change);
            }
            Command::default()
        }
    };
    let applied = state.try_apply(entry.index, entry.term, command)?;
    state.scrub(usize::MAX);
    Ok(applied.changed.is_some())
}

/// The initial corruption check, if it is enabled and there are both data and other members.
fn comparison(state: &State, membership: &Membership, id: u64, config: &Config) -> Option<Corruption> {
    let others = membership.list().iter().any(|member| member.id != id);
    let holds = state.revision() > State::default().revision();
    if !(config.initial_corrupt_check && others && holds) || membership.is_removed(id) {
        return None;
    }
    Some(Corruption::opened(state, id, membership.list().into_iter().map(|member| member.id)))
}

/// Creates the Raft node, taking the log out of `replay`.
fn raft_node(config: &Config, id: u64, replay: &mut Replay) -> Result<RawNode<Log>, raft::Error> {
    let settings = raft::Config {
        id,
        election_tick: config.election_ticks(),
        heartbeat_tick: 1,
        applied: replay.state.applied_index(),
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        check_quorum: true,
        pre_vote: config.pre_vote,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        ..raft::Config::default()
    };
    let mut log = std::mem::replace(&mut replay.log, Log::new((0, 0), Default::default()));
    if replay.membership.as_ref().is_some_and(|membership| membership.is_alone(id)) {
        log.trim(0, 0, u64::MAX);
    }
    RawNode::new(&settings, log, &ready::logger())
}

fn assemble(
    storage: Arc<dyn Storage>,
    config: Config,
    mut wal: Wal,
    raft: RawNode<Log>,
    replay: Replay,
    seed: u64,
    now: Duration,
) -> Member {
    let Replay { state, membership, checkpoint, positions, .. } = replay;
    wal.positions = positions;
    let membership = membership.expect("set when the replay was finished");
    let identity = wal.identity();
    let id = identity.1;
    let removed = membership.is_removed(id).then_some(0);
    let compactor = Compactor::new(config.auto_compaction);
    let heard = PeerActivity::new(config.election_ticks() as u64);
    let settled_term = state.applied_term();
    let corruption = comparison(&state, &membership, id, &config);
    let unchecked = corruption.is_some();
    let shared = Arc::new(Shared::new(state, membership, identity, config));
    shared.set_leader(0, raft.raft.term);
    if !unchecked {
        shared.set_checked(Ok(()));
    }
    let mut member = Member {
        storage,
        shared,
        raft,
        wal,
        id,
        written: 0,
        unwritten: None,
        incoming: None,
        failed: None,
        seed,
        now,
        ticks: 0,
        campaigns: 0,
        next_sequence: mix(seed),
        pending: BTreeMap::new(),
        unsent: VecDeque::new(),
        settled_term,
        refused: Vec::new(),
        questions: BTreeMap::new(),
        reads: Reads::default(),
        moving: None,
        heard,
        compactor,
        corruption: corruption.unwrap_or_default(),
        space: Space::default(),
        shortages: super::Shortages::default(),
        retention: super::Retention::default(),
        taken: ForwardedProposals::default(),
        reported_leader: (0, 0),
        leader_since: now,
        removed,
        last_checkpoint: checkpoint,
    };
    member.set_election_timeout();
    member.publish();
    member
}
