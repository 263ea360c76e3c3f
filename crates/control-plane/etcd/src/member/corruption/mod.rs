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

/// Ticks after which a question is asked again.
const ASK_AGAIN_TICKS: u64 = 3;

/// The check's state.
#[derive(Debug, Default)]
pub(super) struct Corruption {
    /// The checksum that this member makes for whoever asked last.
    job: Option<Job>,
    round: Option<Round>,
    /// When this member, if it leads then, compares members next; and when next after a compaction.
    next: Duration,
    next_compacted: Duration,
    /// The compaction after which all were compared last.
    compared: i64,
}

/// A comparison under way.
#[derive(Debug)]
struct Round {
    question: ChecksumRequest,
    /// Everybody, this member included, and what is known of it.
    members: BTreeMap<u64, Progress>,
    began_tick: u64,
    asked_tick: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Has not said anything that helps.
    Silent,
    /// Is at it.
    Working,
    /// Cannot be compared.
    Passed,
    Found(MemberChecksum),
}

impl Round {
    /// What state has to be found with others. `urgent` where this member waits with its start.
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

    /// What was found, in words.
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
    /// Of a member that has just been opened, with what has to be compared before it takes part.
    pub(super) fn opened(state: &State, id: u64, members: impl Iterator<Item = u64>) -> Corruption {
        let mut round = Round::new(state, members, true, 0);
        match state.hash(0) {
            Ok(checksum) => {
                round.members.insert(id, Progress::Found(Ok(checksum)));
            }
            // The current revision is there, always.
            Err(_) => return Corruption::default(),
        }
        Corruption { round: Some(round), ..Corruption::default() }
    }

    /// Whether the member waits with its start.
    fn is_initial(&self) -> bool {
        self.round.as_ref().is_some_and(|round| round.question.urgent)
    }
}

impl Member {
    /// Whether this member takes no part yet, since it has not compared its data with the others'.
    pub(super) fn is_checking(&self) -> bool {
        self.corruption.is_initial()
    }

    /// A new leader compares members once the time between two comparisons has passed.
    pub(super) fn plan_comparison(&mut self) {
        let config = &self.shared.config;
        self.corruption.next = self.now + config.corrupt_check;
        self.corruption.next_compacted = self.now + config.compact_hash_check;
    }

    /// Goes on with everything that is to be compared.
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
        self.ask_checksums(out);
        self.end_round();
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
        // With the alarm raised nothing new would come of it.
        (periodic || compacted) && !state.has_alarm(AlarmType::Corrupt)
    }

    fn ask_checksums(&mut self, out: &mut dyn FnMut(Output)) {
        let Some(round) = &mut self.corruption.round else { return };
        if round.asked_tick.is_some_and(|asked| asked + ASK_AGAIN_TICKS > self.ticks) {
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

    /// A member's answer.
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
            // Whoever has applied one write more, or fewer, may agree on all that came before.
            _ if answer.index == index && elsewhere != (revision, compacted) => {
                Progress::Found(Err(elsewhere))
            }
            Some(checksum) => Progress::Found(Ok(checksum)),
            None if answer.working => Progress::Working,
            // Those that begin at the same time may all be waiting for each other.
            None if answer.index < index && urgent => Progress::Passed,
            None if answer.index < index => *progress,
            None if answer.compacted > compacted => Progress::Passed,
            None => Progress::Found(Err(elsewhere)),
        };
    }

    /// Ends a comparison once everybody has answered, or has had its time.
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
        if urgent { self.begin_after(&round) } else { self.judge(&round) }
    }

    /// What to call a member in messages.
    fn name_of(&self, id: u64) -> String {
        let membership = self.shared.membership.read();
        let name = membership.get(id).map(|member| member.name.clone()).filter(|name| !name.is_empty());
        name.map_or_else(|| format!("member {id:x}"), |name| format!("member {name} ({id:x})"))
    }

    /// The leader's conclusion.
    fn judge(&mut self, round: &Round) {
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

    /// The conclusion of a member that was waiting with its start.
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
