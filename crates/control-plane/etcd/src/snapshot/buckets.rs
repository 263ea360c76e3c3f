//! etcd's buckets: their names and keys.

/// Every version of every key, by revision.
pub(crate) const KEY: &str = "key";
pub(crate) const META: &str = "meta";
pub(crate) const LEASE: &str = "lease";
pub(crate) const ALARM: &str = "alarm";
pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const MEMBERS_REMOVED: &str = "members_removed";
pub(crate) const AUTH: &str = "auth";
pub(crate) const AUTH_USERS: &str = "authUsers";
pub(crate) const AUTH_ROLES: &str = "authRoles";
/// Not an etcd bucket: notes that the snapshot's creator stored with it.
pub(crate) const NOTES: &str = "isopod";

/// In `meta`: the finished and the scheduled compaction.
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
/// In `meta`: position in the log.
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(crate) const TERM: &[u8] = b"term";
/// In `meta`, since 3.6.
pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
/// In `auth`.
pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";

/// Bytes of a revision as a key; a deletion has one more.
pub(crate) const REVISION_BYTES: usize = 17;
/// The suffix of a tombstone's revision.
const TOMBSTONE: u8 = b't';

/// A revision as a key.
pub(crate) fn revision_key(main: i64, sub: u32, tombstone: bool, out: &mut Vec<u8>) {
    out.extend_from_slice(&main.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&i64::from(sub).to_be_bytes());
    if tombstone {
        out.push(TOMBSTONE);
    }
}

/// The revision in a key: main, sub, whether it is a deletion.
pub(crate) fn parse_revision(key: &[u8]) -> Option<(i64, u32, bool)> {
    let tombstone = match key.get(REVISION_BYTES..)? {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let main = i64::from_be_bytes(key[..8].try_into().ok()?);
    let sub = i64::from_be_bytes(key[9..REVISION_BYTES].try_into().ok()?);
    (key[8] == b'_' && main > 0).then_some(())?;
    Some((main, u32::try_from(sub).ok()?, tombstone))
}

/// `leasepb.Lease`.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}
