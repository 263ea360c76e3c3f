//! The CPU weight of a cgroup. The kubelet sets it for pods and the runtime for containers, on one scale.
//!
//! One CPU has the weight 100, that of a default cgroup of the host. Upstream's kubelet and older versions of runc give
//! it 39.

/// `cpu.weight` (v2) for `cpu.shares` (v1), as OCI runtimes have converted it since 2025.
#[must_use]
pub fn weight(shares: i64) -> i64 {
    if shares <= 2 {
        return 1;
    }
    if shares >= 262_144 {
        return 10_000;
    }
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "between 1 and 10,000")]
    let weight = {
        let l = (shares as f64).log2();
        // A quadratic in the exponent that maps the minimum, the default (1024 to 100) and the maximum.
        10f64.powf((l * l + 125.0 * l) / 612.0 - 7.0 / 34.0).ceil() as i64
    };
    weight
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_default_and_maximum_shares_map_to_those_of_weights() {
        assert_eq!([0, 2, 1024, 262_144, i64::MAX].map(weight), [1, 1, 100, 10_000, 10_000]);
    }
}
