//! Leaky buckets over virtual time.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use jiff::Timestamp;

use crate::checks::liveness::calm::is_disturbance;
use crate::world::Occurrence;

/// One budget for each key.
#[derive(Default)]
pub(super) struct Budgets {
    /// By the hash of the key, so that a charge allocates nothing.
    buckets: BTreeMap<u64, Bucket>,
    /// The sum of all grants.
    granted: f64,
}

struct Bucket {
    level: f64,
    charged: Timestamp,
    granted: f64,
}

impl Budgets {
    /// Renews all budgets if the occurrence is a disturbance, and returns whether it is.
    pub(super) fn renew(&mut self, occurrence: &Occurrence) -> bool {
        let is_disturbed = is_disturbance(occurrence);
        if is_disturbed {
            self.buckets.clear();
        }
        is_disturbed
    }

    /// Forgives every key so much of what it has spent.
    pub(super) fn grant(&mut self, amount: f64) {
        self.granted += amount;
    }

    /// Charges one unit, and returns what the key has spent beyond its steady rate.
    pub(super) fn charge(&mut self, key: impl Hash, per_second: f64, now: Timestamp) -> f64 {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let granted = self.granted;
        let bucket =
            self.buckets.entry(hasher.finish()).or_insert(Bucket { level: 0.0, charged: now, granted });
        let forgiven =
            now.duration_since(bucket.charged).as_secs_f64() * per_second + granted - bucket.granted;
        *bucket = Bucket { level: (bucket.level - forgiven).max(0.0) + 1.0, charged: now, granted };
        bucket.level
    }
}
