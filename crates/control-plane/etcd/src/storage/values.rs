//! Lets the state read values from WAL segments and checkpoints.

use std::io;

use isopod_etcd_core::{ReadAt, ValueFile};

use super::{File, Storage};

/// Opens a file for the values in it. `known_as` is its name in errors, for a file that is about to be renamed.
pub(crate) fn open_values(storage: &dyn Storage, name: &str, known_as: &str) -> io::Result<ValueFile> {
    Ok(ValueFile::new(storage.path(known_as), ValueReader(storage.open(name)?)))
}

/// Where `part` begins in `whole`, if it is a slice of it.
pub(crate) fn offset_in(whole: &[u8], part: &[u8]) -> Option<u64> {
    let offset = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    (offset + part.len() <= whole.len()).then_some(offset as u64)
}

struct ValueReader(Box<dyn File>);

impl ReadAt for ValueReader {
    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), String> {
        match self.0.read_at(offset, buffer) {
            Ok(count) if count == buffer.len() => Ok(()),
            Ok(_) => Err("the file is too short".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
