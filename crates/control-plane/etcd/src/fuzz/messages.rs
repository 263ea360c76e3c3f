//! Fuzzes peer framing: decoding does not depend on how the bytes are split, and decoded messages round-trip.

use bytes::Bytes;
use isopod_fuzzing::Input;
use prost::Message as _;
use raft::eraftpb;

use super::log::proposal;
use crate::member::PeerMessage;
use crate::member::wire::{
    Body, ChecksumRequest, ChecksumResponse, PeerLeaseRequest, PeerLeaseResponse, Propose, RaftMessage,
    RejectedProposals, WireEntry, WireSnapshot,
};
use crate::peer::frame::{Frames, encode};

/// Reads a stream.
pub fn frames(data: &[u8]) {
    let mut input = Input::new(data);
    let mut cuts: Vec<usize> = (0..input.below(8)).map(|_| input.position()).collect();
    let mut stream = Vec::new();
    while input.chance(2) {
        stream.extend_from_slice(&encode(&message(&mut input, 1, 2, &View::default())));
        input.damage(&mut stream);
    }
    stream.extend_from_slice(input.rest());
    cuts.sort_unstable();
    let whole = read(&stream, &[]);
    assert_eq!(read(&stream, &cuts), whole, "pieces make a difference");
    for message in whole.0 {
        let again = PeerMessage::decode(message.encode()).expect("what was read can be written");
        assert_eq!(again, message);
        if let Some(Body::Raft(raft)) = message.body.clone()
            && let Some(raft) = raft.into_raft(1, 2)
        {
            let travels = PeerMessage::raft(raft.clone()).expect("what came can go on");
            let Some(Body::Raft(arrived)) = travels.body else { panic!("another message") };
            assert_eq!(arrived.into_raft(1, 2), Some(raft));
        }
    }
}

fn read(stream: &[u8], cuts: &[usize]) -> (Vec<PeerMessage>, bool, Bytes) {
    let mut frames = Frames::default();
    let mut found = Vec::new();
    let mut start = 0;
    for end in cuts.iter().map(|cut| (*cut).min(stream.len())).chain([stream.len()]) {
        frames.push(&stream[start..end.max(start)]);
        start = end.max(start);
        loop {
            match frames.next() {
                Ok(Some((message, _))) => found.push(message),
                Ok(None) => break,
                // The connection ends here.
                Err(_) => return (found, false, Bytes::new()),
            }
        }
    }
    (found, true, frames.rest())
}

/// The receiver's log position. Messages close to it reach more code.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct View {
    pub(super) term: u64,
    pub(super) last: u64,
    pub(super) last_term: u64,
    pub(super) commit: u64,
}

/// Builds a message.
pub(super) fn message(input: &mut Input<'_>, from: u64, to: u64, view: &View) -> PeerMessage {
    let body = match input.byte() % 18 {
        0 => Body::Propose(Propose {
            proposals: (0..input.below(4)).map(|_| proposal(input, from).into()).collect(),
            number: input.number(),
            term: if input.chance(4) { input.near(view.term) } else { view.term },
            session: input.below(3) as u64,
        }),
        1 => Body::Rejected(RejectedProposals {
            sequences: (0..input.below(4)).map(|_| input.number()).collect(),
            error: String::from_utf8_lossy(input.piece()).into_owned(),
            number: input.number(),
        }),
        2 => Body::KeepAlive(question(input)),
        3 => Body::TimeToLive(question(input)),
        4 => Body::KeptAlive(answer(input)),
        5 => Body::Remaining(answer(input)),
        16 => Body::Checksum(checksum_question(input, view)),
        17 => Body::Checked(Box::new(ChecksumResponse {
            question: checksum_question(input, view),
            checksum: input.chance(2).then(|| input.number() as u32),
            working: input.chance(2),
            index: input.near(view.last),
            revision: input.number() as i64,
            compacted: input.number() as i64,
        })),
        _ => Body::Raft(Box::new(raft(input, from, view))),
    };
    PeerMessage::new(from, to, body)
}

fn checksum_question(input: &mut Input<'_>, view: &View) -> ChecksumRequest {
    ChecksumRequest {
        index: if input.chance(2) { input.near(view.commit) } else { view.commit },
        revision: input.near(2) as i64,
        compacted: if input.chance(4) { input.number() as i64 } else { -1 },
        urgent: input.chance(2),
    }
}

fn question(input: &mut Input<'_>) -> PeerLeaseRequest {
    PeerLeaseRequest { sequence: input.number(), lease: input.number() as i64 }
}

fn answer(input: &mut Input<'_>) -> PeerLeaseResponse {
    PeerLeaseResponse {
        sequence: input.number(),
        error: String::from_utf8_lossy(input.piece()).into_owned(),
        granted_s: input.number() as i64,
        remaining_s: input.number() as i64,
    }
}

/// A message of Raft's, as it is on the wire: also one that no member would send.
fn raft(input: &mut Input<'_>, from: u64, view: &View) -> RaftMessage {
    let kind = u32::from(input.byte() % 14);
    let index = if input.chance(4) { input.near(view.last) } else { view.last };
    let log_term = if input.chance(4) { input.near(view.last_term) } else { view.last_term };
    let mut place = index;
    let mut message = RaftMessage {
        kind,
        term: if input.chance(3) { input.near(view.term) } else { view.term },
        log_term,
        index,
        commit: if input.chance(2) { input.near(view.commit) } else { view.commit },
        commit_term: input.number(),
        reject: input.chance(4),
        reject_hint: if input.chance(4) { input.near(view.last) } else { 0 },
        request_snapshot: if input.chance(16) { input.number() } else { 0 },
        ..RaftMessage::default()
    };
    for _ in 0..input.below(4) {
        place = if input.chance(8) { input.near(place) } else { place.wrapping_add(1) };
        let term = if input.chance(4) { input.near(view.term) } else { view.term.max(view.last_term) };
        let reconfiguration = input.chance(8);
        let data = if input.chance(4) { Bytes::new() } else { proposal(input, from).into() };
        message.entries.push(WireEntry { reconfiguration, term, index: place, data });
    }
    if (kind == 5) != input.chance(16) {
        message.snapshot = Some(WireSnapshot {
            index: input.near(view.last),
            term: input.near(view.term),
            voters: members(input),
            learners: if input.chance(4) { members(input) } else { Vec::new() },
        });
    }
    message.context = input.piece().to_vec().into();
    message
}

fn members(input: &mut Input<'_>) -> Vec<u64> {
    match input.chance(4) {
        true => (0..input.below(3)).map(|_| input.number()).collect(),
        false => vec![1, 2, 3],
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let vote = eraftpb::Message { from: 1, to: 2, term: 5, ..eraftpb::Message::default() };
    let plain =
        PeerMessage::raft(eraftpb::Message { msg_type: eraftpb::MessageType::MsgRequestVote, ..vote });
    let stream = encode(&plain.expect("it travels"));
    let question = PeerMessage::new(1, 2, Body::KeepAlive(PeerLeaseRequest { sequence: 1, lease: 2 }));
    assert!(question.encoded_len() > 0);
    let several = [&[3, 1, 0, 9, 0, 30, 0, 0][..], &stream, &encode(&question), &stream].concat();
    let built: Vec<u8> = (0..20).flat_map(|n| [1, 6 + n % 10, n % 13, n, 0, n, 1, 1, 0, 2, 0, 3]).collect();
    vec![Vec::new(), several, [&[2, 5, 0, 1, 0][..], &built].concat()]
}
