//! Reads the WAL at startup.

use std::fmt::Display;
use std::sync::Arc;

use prost::Message;
use raft::eraftpb;

use super::record::{ENTRY_DATA_OFFSET, RecordError, Tail, classify_tail};
use super::{
    HardState, Meta, PRELUDE_BYTES, Position, WAL_MAGIC, WAL_VERSION, check_prelude, kind, parse_record,
    parse_segment_name,
};
use crate::config::POSITION_MAX;
use crate::error::OpenError;
use crate::storage::{Storage, open_values};

/// A WAL record, as passed to the replay.
#[derive(Debug)]
pub(crate) enum Item {
    /// The header of the oldest segment; always first.
    Begin(Meta),
    /// The next entry, or one that overwrites the log from its index on, with the position of its data if the
    /// segment has that verbatim.
    Entry(eraftpb::Entry, Option<Position>),
    /// A checkpoint of this index was about to replace the log up to here.
    Install(u64),
}

/// The WAL's metadata, as found by reading it.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The header of the newest segment.
    pub(crate) meta: Meta,
    /// Files, oldest first: name, sequence, first index.
    pub(crate) segments: Vec<(String, u64, u64)>,
    /// Where the newest file's records end, and how long it is.
    pub(crate) end: u64,
    pub(crate) length: u64,
    /// Whether a torn write follows the end and must be truncated.
    pub(crate) torn: bool,
    /// Format version of the newest file.
    pub(crate) version: u32,
    /// Index and term of the last entry; before the first entry, what the oldest file's name says.
    pub(crate) last_index: u64,
    pub(crate) last_term: u64,
    /// As last written.
    pub(crate) hard: HardState,
    /// The index of the last snapshot whose installation was announced.
    pub(crate) installed: Option<u64>,
    /// Bytes of records in all files.
    pub(crate) bytes: u64,
}

/// Invalid content in a WAL segment.
#[derive(Debug, thiserror::Error)]
enum SegmentError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("failed to decode segment header: {0}")]
    Header(prost::DecodeError),
    #[error("the segment does not start with a header")]
    MissingHeader,
    #[error("first index out of range")]
    FirstIndexOutOfRange,
    #[error("the segment's file name does not match its header")]
    NameMismatch,
    #[error("the segment belongs to another member")]
    MemberMismatch,
    #[error("log position out of range")]
    PositionOutOfRange,
    #[error("a record is too short")]
    ShortRecord,
    #[error("entries are missing: {previous} is followed by {index}")]
    Gap { previous: u64, index: u64 },
    #[error("term {0} out of range")]
    TermOutOfRange(u64),
    #[error("term {previous} is followed by {term}")]
    TermDecreases { previous: u64, term: u64 },
    #[error("unexpected record of kind {0}")]
    UnexpectedKind(u8),
}

/// Reads all files, handing every entry to `visit`; none if there is no log. Changes nothing.
pub(crate) fn read_all<E: Display>(
    storage: &Arc<dyn Storage>,
    visit: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<Option<Scan>, OpenError> {
    let names = storage.list().map_err(OpenError::io("list", storage.path("")))?;
    let segments: Vec<(String, u64, u64)> = names
        .into_iter()
        .filter_map(|name| parse_segment_name(&name).map(|(sequence, index)| (name, sequence, index)))
        .collect();
    if segments.is_empty() {
        return Ok(None);
    }
    let mut scan = Scan {
        meta: Meta::default(),
        segments,
        end: 0,
        length: 0,
        torn: false,
        version: 0,
        last_index: 0,
        last_term: 0,
        hard: HardState::default(),
        installed: None,
        bytes: 0,
    };
    // One buffer for all segments, since allocating fresh memory costs more than the read.
    let mut buffer = Vec::new();
    for position in 0..scan.segments.len() {
        read_segment(storage, &mut scan, position, &mut buffer, visit)?;
    }
    Ok(Some(scan))
}

fn read_segment<E: Display>(
    storage: &Arc<dyn Storage>,
    scan: &mut Scan,
    position: usize,
    buffer: &mut Vec<u8>,
    visit: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), OpenError> {
    let (name, sequence, first_index) = scan.segments[position].clone();
    let path = storage.path(&name);
    let last = position + 1 == scan.segments.len();
    if sequence > POSITION_MAX {
        return Err(OpenError::corrupt(path, 0, "segment number out of range"));
    }
    if position > 0 && scan.segments[position - 1].1 + 1 != sequence {
        return Err(OpenError::corrupt(path, 0, "the previous WAL segment is missing"));
    }
    let values = open_values(&**storage, &name, &name).map_err(OpenError::io("open", &path))?;
    let bytes = read_file(storage, &name, buffer)?;
    let version = check_prelude(bytes, WAL_MAGIC).map_err(|reason| OpenError::corrupt(&path, 0, reason))?;
    if version > WAL_VERSION {
        return Err(OpenError::Newer { file: path, found: version, supported: WAL_VERSION });
    }
    let mut offset = PRELUDE_BYTES;
    offset = read_meta(bytes, offset, scan, position, first_index)
        .map_err(|reason| OpenError::corrupt(&path, offset as u64, reason))?;
    if position == 0 {
        visit(Item::Begin(scan.meta.clone())).map_err(|reason| OpenError::corrupt(&path, 0, reason))?;
    }
    loop {
        let record = match parse_record(bytes, offset) {
            Ok(record) => record,
            Err(error) => {
                let tail = classify_tail(bytes, offset);
                if tail == Tail::Corrupt || (tail == Tail::Torn && !last) {
                    return Err(OpenError::corrupt(path, offset as u64, error));
                }
                scan.torn = tail == Tail::Torn;
                break;
            }
        };
        let data = Position { file: values.clone(), offset: (offset + ENTRY_DATA_OFFSET) as u64 };
        let item = read_record(&record, data, scan)
            .map_err(|error| OpenError::corrupt(&path, offset as u64, error))?;
        if let Some(item) = item {
            visit(item).map_err(|error| OpenError::corrupt(&path, offset as u64, error))?;
        }
        offset = record.end;
    }
    scan.version = version;
    scan.end = offset as u64;
    scan.length = bytes.len() as u64;
    scan.bytes += offset as u64;
    Ok(())
}

/// Reads the header, and checks that the segment continues the previous one. Returns the offset of the first record
/// after it.
fn read_meta(
    bytes: &[u8],
    offset: usize,
    scan: &mut Scan,
    position: usize,
    first_index: u64,
) -> Result<usize, SegmentError> {
    let record = parse_record(bytes, offset)?;
    if record.kind != kind::META {
        return Err(SegmentError::MissingHeader);
    }
    let meta = Meta::decode(record.payload).map_err(SegmentError::Header)?;
    if first_index.max(meta.term).max(meta.commit) > POSITION_MAX {
        return Err(SegmentError::FirstIndexOutOfRange);
    }
    if meta.first_index != first_index || first_index == 0 {
        return Err(SegmentError::NameMismatch);
    }
    if position == 0 {
        scan.last_index = first_index.saturating_sub(1);
    } else if (meta.cluster_id, meta.member_id) != (scan.meta.cluster_id, scan.meta.member_id) {
        return Err(SegmentError::MemberMismatch);
    } else if first_index != scan.last_index + 1 && scan.installed == Some(first_index - 1) {
        (scan.last_index, scan.last_term) = (first_index - 1, 0);
    } else if first_index != scan.last_index + 1 {
        return Err(SegmentError::Gap { previous: scan.last_index, index: first_index });
    }
    scan.hard = meta.hard_state();
    scan.meta = meta;
    Ok(record.end)
}

fn read_record(
    record: &super::record::Record<'_>,
    position: Position,
    scan: &mut Scan,
) -> Result<Option<Item>, SegmentError> {
    let number = |at: usize| {
        let bytes = record.payload.get(at..at + 8).ok_or(SegmentError::ShortRecord)?;
        Ok::<_, SegmentError>(u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
    };
    match record.kind {
        kind::HARD_STATE => {
            scan.hard = HardState { term: number(0)?, vote: number(8)?, commit: number(16)? };
            match scan.hard.term.max(scan.hard.commit) > POSITION_MAX {
                true => Err(SegmentError::PositionOutOfRange),
                false => Ok(None),
            }
        }
        kind::INSTALL => {
            scan.installed = Some(number(0)?);
            scan.last_term = 0;
            Ok(Some(Item::Install(number(0)?)))
        }
        kind::ENTRY | kind::PROPOSAL | kind::CONFIG => {
            let (index, term) = (number(0)?, number(8)?);
            let data = &record.payload[16..];
            if term > POSITION_MAX {
                return Err(SegmentError::TermOutOfRange(term));
            }
            if index == 0 || index > scan.last_index + 1 {
                return Err(SegmentError::Gap { previous: scan.last_index, index });
            }
            // An entry that overwrites a tail may have an earlier term than that tail.
            if index == scan.last_index + 1 && term < scan.last_term {
                return Err(SegmentError::TermDecreases { previous: scan.last_term, term });
            }
            scan.last_index = index;
            scan.last_term = term;
            if term > scan.hard.term {
                // A version 1 WAL, or a torn batch without its hard state. No vote can have been cast in a term that
                // was not persisted.
                scan.hard = HardState { term, vote: 0, ..scan.hard };
            }
            Ok(Some(Item::Entry(
                entry(record.kind, index, term, data),
                (record.kind == kind::PROPOSAL).then_some(position),
            )))
        }
        kind => Err(SegmentError::UnexpectedKind(kind)),
    }
}

fn entry(kind: u8, index: u64, term: u64, data: &[u8]) -> eraftpb::Entry {
    let mut entry = eraftpb::Entry { index, term, ..eraftpb::Entry::default() };
    if kind == kind::CONFIG {
        entry.set_entry_type(eraftpb::EntryType::EntryConfChange);
    }
    entry.data = match kind {
        kind::ENTRY if !data.is_empty() => crate::member::Proposal::of_version_1(data).into(),
        _ => bytes::Bytes::copy_from_slice(data),
    };
    entry
}

/// Reads a whole file, into a buffer that is used again and again.
fn read_file<'a>(
    storage: &Arc<dyn Storage>,
    name: &str,
    buffer: &'a mut Vec<u8>,
) -> Result<&'a [u8], OpenError> {
    let path = storage.path(name);
    let mut read = || {
        let file = storage.open(name)?;
        let size = usize::try_from(file.size()?).map_err(std::io::Error::other)?;
        if buffer.len() < size {
            *buffer = vec![0; size];
        }
        file.read_at(0, &mut buffer[..size])
    };
    let count = read().map_err(OpenError::io("read", path))?;
    Ok(&buffer[..count])
}
