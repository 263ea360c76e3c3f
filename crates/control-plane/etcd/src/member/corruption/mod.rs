//! The corruption check: verifies that all members hold the same state, as in etcd.
//!
//! Members apply the same log, so their states must be equal. One that diverged through a memory, disk or software
//! fault would otherwise keep serving wrong data unnoticed. The leader therefore periodically asks all members for a
//! checksum of their state after a given entry, and raises the CORRUPT alarm for those that differ from the majority,
//! or for the whole cluster if there is no majority.
//!
//! A member can also run an initial check at startup, so that it never participates with bad data. Until it has the
//! result, it neither sends nor accepts Raft messages.
//!
//! - Checksums are compared for one revision and one compact revision. A member that has compacted further is skipped
//!   until the next round. One that has applied the entry but lacks the revision counts as different.
//! - Requests are repeated until answered and may arrive late or twice, so a response identifies its request.
//!
//! Requests are peer messages, not log entries, so that detection does not depend on a diverged member applying more.
//! The checksum is recomputed each time: an incrementally maintained one would cover what was written rather than what
//! is stored, and miss memory faults.
//!
//! As in etcd, a checksum covers keys and their versions, but not leases, users, alarms or the member list. No hashes
//! of compactions are stored, so the check after a compaction is the periodic one. A compaction restarts a running
//! check, which therefore never finishes while compactions are less than a check apart.

mod job;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_etcd_core::{Op, State};
use isopod_kv::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

use self::job::Job;
use self::verdict::{MemberChecksum, WHOLE_GROUP, differing};
use super::wire::{Body, ChecksumRequest, ChecksumResponse, PeerMessage};
use super::{Member, Output};
use crate::error::Divergence;

/// Ticks after which a checksum request is retried.
const RETRY_TICKS: u64 = 3;

/// The check's state.
#[derive(Debug, Default)]
pub(super) struct Corruption {
    /// The checksum job for the latest request.
    job: Option<Job>,
    round: Option<Round>,
    /// When the next periodic check and the next post-compaction check are due, if this member is the leader.
    next: Duration,
    next_compacted: Duration,
    /// The compact revision of the last check that covered all members.
    compared: i64,
}

/// A corruption check in progress.
#[derive(Debug)]
struct Round {
    question: ChecksumRequest,
    /// The progress of every member, including this one.
    members: BTreeMap<u64, Progress>,
    began_tick: u64,
    asked_tick: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// No usable response yet.
    Silent,
    /// Still computing its checksum.
    Working,
    /// Cannot be compared.
    Passed,
    Found(MemberChecksum),
}

impl Round {
    /// Starts a check of the current state. `urgent` marks the initial check.
    fn new(state: &State, members: impl Iterator<Item = u64>, urgent: bool, tick: u64) -> Round {
        let question = ChecksumRequest {
            index: state.applied_index(),
            revision: state.revision(),
            compacted: state.compacted_revision(),
            urgent,
        };
        let members = members.map(|id| (id, Progress::Silent)).collect();
        Round { question, members, began_tick: tick, asked_tick: None }
    }

    fn is_open(progress: Progress) -> bool {
        matches!(progress, Progress::Silent | Progress::Working)
    }

    fn findings(&self) -> BTreeMap<u64, MemberChecksum> {
        let found = self.members.iter().filter_map(|(id, progress)| match progress {
            Progress::Found(finding) => Some((*id, *finding)),
            _ => None,
        });
        found.collect()
    }

    /// Formats the members' checksums for the log.
    fn describe(&self, names: impl Fn(u64) -> String) -> String {
        let ChecksumRequest { revision, compacted, .. } = self.question;
        let found = self.findings().into_iter().map(|(id, finding)| match finding {
            Ok(checksum) => format!("{} has checksum {checksum:08x}", names(id)),
            Err((revision, compacted)) => {
                format!("{} is at revision {revision}, compacted to {compacted}", names(id))
            }
        });
        let found: Vec<String> = found.collect();
        format!("at revision {revision}, compacted to {compacted}: {}", found.join(", "))
    }
}

impl Corruption {
    /// Starts the initial check of a member that has just been opened.
    pub(super) fn opened(state: &State, id: u64, members: impl Iterator<Item = u64>) -> Corruption {
        let mut round = Round::new(state, members, true, 0);
        // If a value cannot be read, the member is asked like the others, and fails when it tries again.
        if let Ok(checksum) = state.hash(0) {
            round.members.insert(id, Progress::Found(Ok(checksum)));
        }
        Corruption { round: Some(round), ..Corruption::default() }
    }

    /// Whether the initial check is in progress.
    fn is_initial(&self) -> bool {
        self.round.as_ref().is_some_and(|round| round.question.urgent)
    }
}

impl Member {
    /// Whether this member is waiting for its initial check, and so does not participate yet.
    pub(super) fn is_checking(&self) -> bool {
        self.corruption.is_initial()
    }

    /// Schedules the next checks one interval from now.
    pub(super) fn plan_comparison(&mut self) {
        let config = &self.shared.config;
        self.corruption.next = self.now + config.corrupt_check;
        self.corruption.next_compacted = self.now + config.compact_hash_check;
    }

    /// Advances the checksum job and the current check.
    pub(super) fn compare(&mut self, out: &mut dyn FnMut(Output)) {
        self.make_checksum(out);
        if !self.is_leader() && !self.is_checking() {
            self.corruption.round = None;
            return;
        }
        if self.corruption.round.is_none() && self.is_comparison_due() {
            let ids: Vec<u64> = self.members().iter().map(|member| member.id).collect();
            let round = Round::new(&self.shared.state.read(), ids.into_iter(), false, self.ticks);
            self.corruption.round = Some(round);
        }
        self.request_checksums(out);
        if self.failed.is_none() {
            self.end_round();
        }
    }

    fn is_comparison_due(&self) -> bool {
        let (config, now) = (&self.shared.config, self.now);
        let periodic = !config.corrupt_check.is_zero() && now >= self.corruption.next;
        let compacted = !config.compact_hash_check.is_zero() && now >= self.corruption.next_compacted;
        if self.is_alone() || !(periodic || compacted) {
            return false;
        }
        let state = self.shared.state.read();
        let compacted = compacted && state.compacted_revision().max(0) != self.corruption.compared;
        // Checks are pointless while the alarm is raised.
        (periodic || compacted) && !state.has_alarm(AlarmType::Corrupt)
    }

    fn request_checksums(&mut self, out: &mut dyn FnMut(Output)) {
        let Some(round) = &mut self.corruption.round else { return };
        if round.asked_tick.is_some_and(|tick| tick + RETRY_TICKS > self.ticks) {
            return;
        }
        round.asked_tick = Some(self.ticks);
        let question = round.question;
        let open = round.members.iter().filter(|(_, progress)| Round::is_open(**progress));
        let open: Vec<u64> = open.map(|(id, _)| *id).collect();
        for to in open {
            if to == self.id {
                self.receive_checksum_question(to, question, out);
            } else {
                let body = Body::Checksum(question);
                out(Output::Send { to, message: PeerMessage::new(self.id, to, body) });
            }
        }
    }

    /// Records a member's checksum response.
    pub(super) fn receive_checksum(&mut self, from: u64, answer: ChecksumResponse) {
        let Some(round) = self.corruption.round.as_mut().filter(|round| round.question == answer.question)
        else {
            return;
        };
        let Some(progress) = round.members.get_mut(&from).filter(|progress| Round::is_open(**progress))
        else {
            return;
        };
        let ChecksumRequest { index, revision, compacted, urgent } = answer.question;
        let elsewhere = (answer.revision, answer.compacted);
        *progress = match answer.checksum {
            // A member that applied one write more or fewer may still match on earlier revisions.
            _ if answer.index == index && elsewhere != (revision, compacted) => {
                Progress::Found(Err(elsewhere))
            }
            Some(checksum) => Progress::Found(Ok(checksum)),
            None if answer.working => Progress::Working,
            // Members that start together could otherwise wait for each other.
            None if answer.index < index && urgent => Progress::Passed,
            None if answer.index < index => *progress,
            None if answer.compacted > compacted => Progress::Passed,
            None => Progress::Found(Err(elsewhere)),
        };
    }

    /// Ends the check once every member has responded or timed out.
    fn end_round(&mut self) {
        let Some(round) = &self.corruption.round else { return };
        if round.members.get(&self.id) == Some(&Progress::Passed) {
            // A compaction overtook this member's own checksum. Start a new round right after it.
            self.corruption.round = None;
            self.corruption.next = self.now;
            return;
        }
        let urgent = round.question.urgent;
        let works = round.members.values().any(|progress| *progress == Progress::Working);
        let patience = match (urgent, works) {
            (true, false) => 2 * self.election_ticks(),
            _ => {
                let slices = job::slices(self.shared.state.read().size_bytes(), urgent);
                2 * slices + if urgent { 2 } else { 10 } * self.election_ticks()
            }
        };
        let open = round.members.values().any(|progress| Round::is_open(*progress));
        if open && self.ticks < round.began_tick + patience {
            return;
        }
        let Some(round) = self.corruption.round.take() else { return };
        if urgent { self.begin_after(&round) } else { self.conclude_check(&round) }
    }

    /// A member's name for log messages.
    fn name_of(&self, id: u64) -> String {
        let membership = self.shared.membership.read();
        let name = membership.get(id).map(|member| member.name.clone()).filter(|name| !name.is_empty());
        name.map_or_else(|| format!("member {id:x}"), |name| format!("member {name} ({id:x})"))
    }

    /// Concludes the leader's check, and raises the CORRUPT alarm for members that differ.
    fn conclude_check(&mut self, round: &Round) {
        self.plan_comparison();
        let findings = round.findings();
        if findings.len() == round.members.len() {
            self.corruption.compared = round.question.compacted.max(0);
        }
        let differing = differing(round.members.len(), &findings);
        if differing.is_empty() {
            let (compared, members) = (findings.len(), round.members.len());
            tracing::debug!(compared, members, revision = round.question.revision, "corruption check passed");
            return;
        }
        let found = round.describe(|id| self.name_of(id));
        tracing::error!(found, "data inconsistency between members, raising the CORRUPT alarm");
        for member_id in differing {
            let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::Corrupt as i32);
            self.propose_own(Op::Alarm(AlarmRequest { action, member_id, alarm }).into());
        }
    }

    /// Concludes the initial check, and fails this member if it differs.
    fn begin_after(&mut self, round: &Round) {
        let differing = differing(round.members.len(), &round.findings());
        let found = round.describe(|id| self.name_of(id));
        if differing.contains(&self.id) || differing.contains(&WHOLE_GROUP) {
            let divergence = match differing.contains(&WHOLE_GROUP) {
                true => Divergence::NoMajority(found),
                false => Divergence::Local(found),
            };
            self.shared.set_checked(Err(divergence.clone()));
            return self.fail(divergence.to_string());
        }
        if differing.is_empty() {
            tracing::info!(found, "initial corruption check passed");
        } else {
            tracing::error!(found, "another member's data is inconsistent with the rest of the cluster");
        }
        self.shared.set_checked(Ok(()));
    }
}
