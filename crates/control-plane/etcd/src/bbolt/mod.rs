//! Reads and writes whole bbolt files, the format of etcd's backend and of containerd's metadata.
//!
//! A file consists of fixed-size pages. The first two are meta pages that point to the root; the newer intact one is
//! used. Buckets are B+trees: branch pages point to leaves, leaves hold sorted keys and values, and a value may itself
//! be a bucket. Files are never modified in place, because the store only imports and exports them.
//!
//! Input is untrusted: every length and offset is bounds-checked, every page is visited once, and keys must ascend.

mod read;
mod write;

pub use read::{Bucket, Database};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use write::seal;
pub(crate) use write::{Entries, Layout};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The size of a page header: number, kind, count, overflow.
const PAGE_HEADER: usize = 16;
/// The size of an element header, in branch and leaf pages.
const ELEMENT: usize = 16;
/// The size of a bucket header: root and sequence. An inline bucket's page follows it.
const BUCKET_HEADER: usize = 16;
/// Bytes of a meta page that its checksum covers.
const META_CHECKED: usize = 56;

/// Kinds of pages.
mod kind {
    pub(super) const BRANCH: u16 = 0x01;
    pub(super) const LEAF: u16 = 0x02;
    pub(super) const META: u16 = 0x04;
    pub(super) const FREELIST: u16 = 0x10;
}

/// The flag of a leaf element that is a bucket.
const IS_BUCKET: u32 = 0x01;

/// Why a file cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BboltError {
    /// Neither meta page is intact.
    #[error("not a bbolt file, or both meta pages are corrupt")]
    NoMeta,
    /// A page is corrupt.
    #[error("page {page} is damaged: {reason}")]
    Damaged {
        /// The page's number.
        page: u64,
        /// What is wrong with it.
        reason: &'static str,
    },
}

/// The checksum of a meta page: FNV-1a.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Content = Vec<(Vec<u8>, Vec<u8>)>;

    struct List(Content);

    impl Entries for List {
        fn len(&self) -> usize {
            self.0.len()
        }

        fn sizes(&self, index: usize) -> (usize, usize) {
            (self.0[index].0.len(), self.0[index].1.len())
        }

        fn key(&self, index: usize, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.0[index].0);
        }

        fn value(&self, index: usize, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.0[index].1);
        }
    }

    fn write(buckets: &[(&'static str, Content)]) -> Vec<u8> {
        let buckets = buckets.iter().map(|(name, content)| (*name, List(content.clone())));
        let layout = Layout::new(buckets.collect());
        let mut file = Vec::new();
        layout.write(&mut |piece| {
            file.extend_from_slice(&piece);
            true
        });
        assert_eq!(file.len() as u64, layout.bytes());
        file
    }

    fn read(file: &[u8], bucket: &[u8]) -> Result<Option<Content>, BboltError> {
        let database = Database::open(file)?;
        let Some(bucket) = database.bucket(bucket)? else { return Ok(None) };
        let mut content = Vec::new();
        bucket.each(&mut |key, value| content.push((key.to_vec(), value.to_vec())))?;
        Ok(Some(content))
    }

    #[test]
    fn buckets_round_trip() {
        let many: Content = (0..20_000u32)
            .map(|number| (number.to_be_bytes().to_vec(), vec![number as u8; (number % 50) as usize]))
            .collect();
        let large = vec![
            (b"a".to_vec(), vec![1; 10_000]),
            (b"b".to_vec(), vec![2; 4096]),
            (b"c".to_vec(), vec![3; 4096 - 33]),
            (b"d".to_vec(), Vec::new()),
        ];
        let buckets = [("empty", Vec::new()), ("large", large), ("many", many)];
        let file = write(&buckets);
        for (name, content) in &buckets {
            assert_eq!(read(&file, name.as_bytes()).unwrap().as_ref(), Some(content));
        }
        assert_eq!(read(&file, b"none"), Ok(None));
        let database = Database::open(&file).unwrap();
        assert_eq!(database.names().unwrap(), [b"empty".to_vec(), b"large".to_vec(), b"many".to_vec()]);
        assert_eq!(database.bytes(), file.len() as u64);
    }

    #[test]
    fn keys_may_be_larger_than_pages() {
        let keys: Content = (0..9u8).map(|number| (vec![number; 6000], vec![number])).collect();
        let file = write(&[("large", keys.clone())]);
        assert_eq!(read(&file, b"large").unwrap(), Some(keys));
    }

    #[test]
    fn one_valid_meta_page_is_enough_to_open_the_file() {
        let mut file = write(&[("a", vec![(b"k".to_vec(), b"v".to_vec())])]);
        file[20] ^= 1;
        assert_eq!(read(&file, b"a").unwrap().unwrap().len(), 1);
        file[4096 + 20] ^= 1;
        assert_eq!(read(&file, b"a"), Err(BboltError::NoMeta));
        assert_eq!(read(&[], b"a"), Err(BboltError::NoMeta));
    }

    #[test]
    fn page_cycle_is_reported_as_corruption() {
        let many: Content = (0..2000u32).map(|number| (number.to_be_bytes().to_vec(), vec![7; 40])).collect();
        let mut file = write(&[("a", many)]);
        // The branch's second child becomes the branch itself.
        let branch = file
            .chunks(4096)
            .position(|page| u16::from_le_bytes([page[8], page[9]]) == kind::BRANCH)
            .unwrap();
        let child = branch * 4096 + PAGE_HEADER + ELEMENT + 8;
        file[child..child + 8].copy_from_slice(&(branch as u64).to_le_bytes());
        assert!(matches!(read(&file, b"a"), Err(BboltError::Damaged { .. })));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]

        /// Reading a corrupt file terminates without a panic.
        #[test]
        fn reading_a_corrupt_file_does_not_panic(
            changes in prop::collection::vec((0usize..30_000, any::<u8>()), 1..20),
            cut in 0usize..30_000,
        ) {
            let many: Content =
                (0..400u32).map(|number| (number.to_be_bytes().to_vec(), vec![7; 40])).collect();
            let mut file = write(&[("empty", Vec::new()), ("key", many)]);
            for (position, byte) in changes {
                let position = position % file.len();
                file[position] = byte;
            }
            file.truncate(file.len().min(cut.max(8192)));
            let _ = read(&file, b"key");
            let _ = read(&file, b"empty");
        }
    }
}
