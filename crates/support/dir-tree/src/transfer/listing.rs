//! The entries of a tree without their contents, and how a receiver says which contents it has.

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use crate::copy::records::{Decoder, Encoder};
use crate::copy::{Entry, Kind, invalid};
use sha2::{Digest, Sha256};

/// About ten million entries.
const LISTING_BYTES_MAX: u64 = 1 << 30;
pub(crate) const FINGERPRINTS_MAX: u64 = 16 << 20;

const IS_SENT: u64 = 1;
const IS_SETTLED: u64 = 2;

/// Seconds since the Unix epoch, and nanoseconds.
pub type Time = (i64, u32);

/// What tells one content of a file from another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Version {
    /// The inode's number.
    pub inode: u64,
    /// The number of its names.
    pub links: u64,
    /// Its ctime. `None` if that is so recent that the file can change without getting another.
    pub changed: Option<Time>,
}

/// An entry of a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its name, type and metadata.
    pub entry: Entry,
    /// The default unless it is a file.
    pub version: Version,
    /// It is a file whose content follows the listing. The receiver has the other files already.
    pub is_sent: bool,
}

/// A hash of a file's path and version. It is cryptographic, since pods choose the names.
pub type Fingerprint = [u8; 16];

impl Item {
    /// An item without a content.
    pub fn of(entry: Entry) -> Self {
        Self { entry, version: Version::default(), is_sent: false }
    }

    /// The length of a file, or else zero.
    pub fn size(&self) -> u64 {
        if let Kind::File { size } = self.entry.kind { size } else { 0 }
    }

    /// `None` unless it is a file whose next change will show in its version.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        let (changed, metadata) = (self.version.changed?, &self.entry.metadata);
        let mut hash = Sha256::new();
        hash.update([self.version.inode, self.size()].map(u64::to_be_bytes).as_flattened());
        hash.update([changed.0, metadata.modified_seconds].map(i64::to_be_bytes).as_flattened());
        hash.update([changed.1, metadata.modified_nanos].map(u32::to_be_bytes).as_flattened());
        hash.update(self.entry.path.as_os_str().as_bytes());
        hash.finalize().first_chunk().copied()
    }
}

/// The files of one tree whose contents a receiver has.
#[derive(Clone, Debug, Default)]
pub struct KnownFiles(HashSet<Fingerprint>);

impl KnownFiles {
    /// Adds a file.
    pub fn add(&mut self, item: &Item) {
        self.0.extend(item.fingerprint());
    }

    /// Whether the file was added in this version.
    pub fn has(&self, item: &Item) -> bool {
        !self.0.is_empty() && item.fingerprint().is_some_and(|print| self.0.contains(&print))
    }

    /// Encodes it.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&(self.0.len() as u64).to_be_bytes())?;
        self.0.iter().try_for_each(|print| to.write_all(print))
    }

    /// Decodes it.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let count = Decoder(&mut *from).number()?;
        if count > FINGERPRINTS_MAX {
            return Err(invalid(format!(
                "{count} known files are more than the limit of {FINGERPRINTS_MAX}"
            )));
        }
        let mut known = Self::default();
        for _ in 0..count {
            let mut print = Fingerprint::default();
            from.read_exact(&mut print)?;
            known.0.insert(print);
        }
        Ok(known)
    }
}

/// The items of a tree: its root, and then each directory before its contents, in the order of their names.
///
/// They stay encoded, which takes a third of the memory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    encoded: Arc<Vec<u8>>,
    items: u64,
    bytes: u64,
    sent_bytes: u64,
}

impl Listing {
    /// Appends an item. Fails if a receiver would refuse it.
    pub fn push(&mut self, item: &Item) -> io::Result<()> {
        let encoded = Arc::make_mut(&mut self.encoded);
        let start = encoded.len();
        let mut encoder = Encoder(&mut *encoded);
        encoder.entry(&item.entry)?;
        if let Kind::File { .. } = item.entry.kind {
            let Version { inode, links, changed } = item.version;
            let flags = u64::from(item.is_sent) * IS_SENT + u64::from(changed.is_some()) * IS_SETTLED;
            let (seconds, nanos) = changed.unwrap_or_default();
            let numbers = [inode, links, seconds.cast_unsigned(), u64::from(nanos) << 32 | flags];
            numbers.into_iter().try_for_each(|number| encoder.number(number))?;
        }
        if !item.entry.metadata.xattrs.is_empty() {
            decode(&mut &encoded[start..], start == 0)?;
        }
        if encoded.len() as u64 > LISTING_BYTES_MAX {
            return Err(invalid("the tree has too many files"));
        }
        self.count(item);
        Ok(())
    }

    fn count(&mut self, item: &Item) {
        self.items += 1;
        self.bytes = self.bytes.saturating_add(item.size());
        self.sent_bytes = self.sent_bytes.saturating_add(if item.is_sent { item.size() } else { 0 });
    }

    /// The number of items.
    pub fn item_count(&self) -> u64 {
        self.items
    }

    /// The length of all files, holes included.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The length of the files that are sent.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// All items, in order.
    pub fn items(&self) -> impl Iterator<Item = Item> + Send + use<> {
        let (encoded, mut position) = (self.encoded.clone(), 0);
        (0..self.items).map(move |index| {
            let mut rest = &encoded[position..];
            let item = decode(&mut rest, index == 0).expect("a listing has only valid items");
            position = encoded.len() - rest.len();
            item
        })
    }

    pub(crate) fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&(self.encoded.len() as u64).to_be_bytes())?;
        to.write_all(&self.encoded)
    }

    pub(crate) fn read(from: &mut impl Read) -> io::Result<Self> {
        let length = Decoder(&mut *from).number()?;
        if length > LISTING_BYTES_MAX {
            return Err(invalid("the tree has too many files"));
        }
        // Pages that are never written cost nothing.
        let mut encoded = Vec::with_capacity(length as usize);
        if (from.take(length).read_to_end(&mut encoded)? as u64) < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (mut listing, mut rest) = (Self::default(), &encoded[..]);
        while listing.items == 0 || !rest.is_empty() {
            listing.count(&decode(&mut rest, listing.items == 0)?);
        }
        Ok(Self { encoded: Arc::new(encoded), ..listing })
    }
}

fn decode(from: &mut &[u8], is_root: bool) -> io::Result<Item> {
    let mut decoder = Decoder(from);
    let entry = match is_root {
        true => decoder.root()?,
        false => decoder.entry()?.ok_or_else(|| invalid("the listing ends early"))?,
    };
    let Kind::File { .. } = entry.kind else { return Ok(Item::of(entry)) };
    let (inode, links, seconds, rest) =
        (decoder.number()?, decoder.number()?, decoder.number()?, decoder.number()?);
    let changed = (rest & IS_SETTLED != 0).then_some((seconds.cast_signed(), (rest >> 32) as u32));
    Ok(Item { entry, version: Version { inode, links, changed }, is_sent: rest & IS_SENT != 0 })
}
