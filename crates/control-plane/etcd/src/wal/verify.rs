//! Reads a WAL segment or a checkpoint of a running member back from the disk, a piece at a time.

use super::record::RecordError;
use super::{PRELUDE_BYTES, check_prelude, kind, parse_record};
use crate::storage::{File, Storage};

/// A file that the member needs at its next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NeededFile {
    pub(crate) name: String,
    pub(crate) magic: &'static [u8; 8],
    pub(crate) end: End,
}

/// Where the records of a file end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Offset(u64),
    /// In a closed segment, which may be followed by zeros: the indexes of its first entry and of the next segment's.
    Entries {
        first: u64,
        next: u64,
    },
}

/// What is wrong with a file.
#[derive(Clone, Debug, thiserror::Error)]
#[error("at offset {offset}: {reason}")]
pub(crate) struct Damage {
    offset: u64,
    reason: String,
}

pub(crate) struct Verifier {
    file: Box<dyn File>,
    needed: NeededFile,
    offset: u64,
    last_index: Option<u64>,
}

impl Verifier {
    pub(crate) fn open(storage: &dyn Storage, needed: &NeededFile) -> Result<Self, Damage> {
        let file =
            storage.open(&needed.name).map_err(|error| Damage { offset: 0, reason: error.to_string() })?;
        Ok(Self { file, needed: needed.clone(), offset: 0, last_index: None })
    }

    fn damage(&self, reason: impl ToString) -> Damage {
        Damage { offset: self.offset, reason: reason.to_string() }
    }

    /// Verifies the records in about so many bytes, and at least one. Returns the bytes that were read; 0 at the end.
    pub(crate) fn step(&mut self, mut bytes: usize) -> Result<usize, Damage> {
        let end = match self.needed.end {
            End::Offset(end) => end,
            End::Entries { .. } => self.file.size().map_err(|error| self.damage(error))?,
        };
        let (start, left) = (self.offset, end.saturating_sub(self.offset) as usize);
        loop {
            let mut piece = vec![0; bytes.min(left)];
            let count = self.file.read_disk_at(start, &mut piece).map_err(|error| self.damage(error))?;
            if count < piece.len() {
                return Err(self.damage("the file is too short"));
            }
            if start == 0 {
                check_prelude(&piece, self.needed.magic).map_err(|reason| self.damage(reason))?;
                self.offset = PRELUDE_BYTES as u64;
            }
            let error = loop {
                match parse_record(&piece, (self.offset - start) as usize) {
                    Ok(record) => {
                        if let (kind::ENTRY | kind::PROPOSAL | kind::CONFIG, Some(index)) =
                            (record.kind, record.payload.first_chunk())
                        {
                            self.last_index = Some(u64::from_le_bytes(*index));
                        }
                        self.offset = start + record.end as u64;
                    }
                    Err(error) => break error,
                }
            };
            let rest = &piece[(self.offset - start) as usize..];
            match self.needed.end {
                _ if self.offset > start && error == RecordError::Short => return Ok(piece.len()),
                End::Offset(_) if left == 0 => return Ok(0),
                End::Entries { first, next } if rest.iter().all(|byte| *byte == 0) => {
                    if self.last_index.map_or(first, |last| last.saturating_add(1)) != next {
                        return Err(self.damage("entries are missing"));
                    }
                    self.offset = start + piece.len() as u64;
                    return Ok(piece.len());
                }
                _ if error == RecordError::Short && piece.len() < left => bytes *= 2,
                _ => return Err(self.damage(error)),
            }
        }
    }
}
