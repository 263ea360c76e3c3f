//! Size and cost ranges, with saturating arithmetic.

/// The estimated cost range of an evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CostRange {
    /// The minimum cost.
    pub min: u64,
    /// The maximum cost.
    pub max: u64,
}

/// Supplies size bounds of values for cost estimation.
pub trait Sizes {
    /// Maximum number of items, fields or bytes of the value at a path from a variable. `@items`, `@keys` and `@values`
    /// select the contents of a list or map.
    fn max(&self, path: &[&str]) -> Option<u64>;
}

impl CostRange {
    pub(crate) const UNKNOWN: CostRange = CostRange { min: 0, max: u64::MAX };

    pub(crate) const fn exactly(count: u64) -> CostRange {
        CostRange { min: count, max: count }
    }

    pub(super) fn plus(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub(super) fn times(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    /// Multiplies by a factor, rounding up.
    pub(super) fn each(self, factor: f64) -> CostRange {
        let each = |count: u64| (count as f64 * factor).ceil() as u64;
        CostRange { min: each(self.min), max: each(self.max) }
    }

    /// The smallest range that contains both.
    pub(super) fn or(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}
