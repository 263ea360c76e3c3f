//! The decoded objects of a large store: those in use, and a bounded number of recently used ones.
//!
//! An object that is referenced elsewhere is never evicted, since that would free nothing and the next reader would
//! decode a second copy. This has the effect of a `Weak`, which would keep the struct's kilobytes allocated.
//!
//! A scan, which is a read of more than [`READ_MAX`] objects, is cached only if it follows a similar one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::Object;

/// Recently used objects, besides room for large reads: the pods of the workloads that are being reconciled at one time.
/// A decoded pod takes about 20 KiB.
pub(super) const RECENT_MAX: usize = 1024;
/// The largest read that is always cached: all nodes of a large cluster, or the pods of one DaemonSet on them.
pub(super) const READ_MAX: usize = 8192;
/// How often [`DecodedCache::expire`] is to be called. It exceeds the default node monitor period, so that nodes and
/// their leases stay decoded.
pub(crate) const EXPIRY_PERIOD: Duration = Duration::from_secs(6);

/// Identifies one version of one object in its store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct VersionId(u64);

struct CachedObject {
    object: Object,
    /// The value of `uses` at its last use.
    last_use: u64,
}

impl CachedObject {
    fn is_referenced(&self) -> bool {
        Arc::strong_count(&self.object) > 1
    }
}

#[derive(Default)]
pub(super) struct DecodedCache {
    objects: HashMap<VersionId, CachedObject>,
    /// Counts uses, as a logical clock.
    uses: u64,
    /// The value of `uses` at the last expiry.
    period_start: u64,
    /// How many objects were referenced elsewhere at the last scan.
    referenced: usize,
    /// The largest cached read of this period and of the previous one.
    largest_reads: [usize; 2],
    /// The same for scans, whether they were cached or not.
    largest_scans: [usize; 2],
}

impl DecodedCache {
    pub(super) fn get(&mut self, id: VersionId) -> Option<Object> {
        let cached = self.objects.get_mut(&id)?;
        self.uses += 1;
        cached.last_use = self.uses;
        Some(cached.object.clone())
    }

    /// Returns the ID for a version that the store has just received, and caches its object if that is given.
    pub(super) fn add(&mut self, object: Option<Object>) -> VersionId {
        self.uses += 1;
        let id = VersionId(self.uses);
        if let Some(object) = object {
            self.insert(id, object);
        }
        id
    }

    /// Caches an object. Returns the cached one, which another reader may have decoded first.
    pub(super) fn insert(&mut self, id: VersionId, object: Object) -> Object {
        if self.objects.len() >= self.referenced + self.capacity() {
            self.evict_least_recent();
        }
        self.uses += 1;
        self.objects.entry(id).or_insert(CachedObject { object, last_use: self.uses }).object.clone()
    }

    pub(super) fn remove(&mut self, id: VersionId) -> Option<Object> {
        self.objects.remove(&id).map(|cached| cached.object)
    }

    /// Makes room for a read of `count` objects, which would otherwise evict its own objects whenever it is repeated.
    /// False if it is not to be cached.
    pub(super) fn reserve(&mut self, count: usize) -> bool {
        if count > READ_MAX {
            let [current, previous] = self.largest_scans;
            self.largest_scans[0] = current.max(count);
            if count > 2 * current.max(previous) {
                return false;
            }
        }
        self.largest_reads[0] = self.largest_reads[0].max(count);
        true
    }

    /// Evicts the objects that were not used since the previous call.
    pub(super) fn expire(&mut self) {
        self.evict_until(self.period_start);
        self.period_start = self.uses;
        self.largest_reads = [0, self.largest_reads[0]];
        self.largest_scans = [0, self.largest_scans[0]];
        self.objects.shrink_to(2 * self.objects.len());
    }

    /// The bound on objects that only this cache references. Eviction keeps three quarters, which a read fits in.
    fn capacity(&self) -> usize {
        RECENT_MAX + 2 * self.largest_reads[0].max(self.largest_reads[1])
    }

    /// Frees a quarter of the capacity, so that the scan is rare.
    fn evict_least_recent(&mut self) {
        let unreferenced = self.objects.values().filter(|cached| !cached.is_referenced());
        let mut uses: Vec<u64> = unreferenced.map(|cached| cached.last_use).collect();
        let excess = uses.len().checked_sub(self.capacity() / 4 * 3 + 1);
        self.evict_until(excess.map_or(0, |at| *uses.select_nth_unstable(at).1));
    }

    /// Evicts the unreferenced objects whose last use is `last_use` or earlier.
    fn evict_until(&mut self, last_use: u64) {
        let mut referenced = 0;
        self.objects.retain(|_, cached| {
            let is_referenced = cached.is_referenced();
            referenced += usize::from(is_referenced);
            is_referenced || cached.last_use > last_use
        });
        self.referenced = referenced;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(cache: &mut DecodedCache, count: usize) -> Vec<VersionId> {
        (0..count).map(|_| cache.add(Some(Arc::new(())))).collect()
    }

    #[test]
    fn the_least_recently_used_are_evicted_unless_referenced() {
        let mut cache = DecodedCache::default();
        let [referenced, used, unused] = add(&mut cache, 3)[..] else { unreachable!() };
        let reference = cache.get(referenced).unwrap();
        for _ in 0..3 * RECENT_MAX {
            add(&mut cache, 1);
            assert!(cache.get(used).is_some() && cache.objects.len() <= RECENT_MAX + 1);
        }
        assert!(cache.get(unused).is_none());
        assert!(Arc::ptr_eq(&cache.get(referenced).unwrap(), &reference));
    }

    #[test]
    fn unused_objects_expire_after_a_whole_period() {
        let mut cache = DecodedCache::default();
        let ids = add(&mut cache, 3);
        let reference = cache.get(ids[0]);
        cache.expire();
        assert!(cache.get(ids[1]).is_some());
        cache.expire();
        assert_eq!(
            ids.iter().map(|id| cache.objects.contains_key(id)).collect::<Vec<_>>(),
            [true, true, false]
        );
        drop(reference);
        cache.expire();
        assert!(cache.objects.is_empty());
    }

    #[test]
    fn only_a_repeated_scan_is_cached() {
        let (mut cache, scan) = (DecodedCache::default(), 10 * READ_MAX);
        assert!(!cache.reserve(READ_MAX + 1));
        assert!(!cache.reserve(scan));
        cache.expire();
        assert!(cache.reserve(scan + 1) && cache.capacity() > scan);
        cache.expire();
        cache.expire();
        assert!(!cache.reserve(scan));
    }

    #[test]
    fn capacity_reserved_for_a_large_read_lasts_two_periods() {
        let mut cache = DecodedCache::default();
        assert!(!cache.reserve(READ_MAX + 1));
        assert_eq!(cache.capacity(), RECENT_MAX);
        assert!(cache.reserve(READ_MAX));
        cache.expire();
        assert!(add(&mut cache, READ_MAX).into_iter().all(|id| cache.get(id).is_some()));
        cache.expire();
        assert_eq!(cache.capacity(), RECENT_MAX);
    }
}
