//! The counts of one histogram, without its name, labels and bounds.

use isopod_metrics::Exposition;

/// A histogram with `N` bucket bounds, which its owner supplies.
#[derive(Debug, Clone)]
pub(crate) struct Buckets<const N: usize> {
    counts: [u64; N],
    above: u64,
    sum: f64,
}

impl<const N: usize> Default for Buckets<N> {
    fn default() -> Self {
        Buckets { counts: [0; N], above: 0, sum: 0.0 }
    }
}

impl<const N: usize> Buckets<N> {
    pub(crate) fn observe(&mut self, bounds: &[f64; N], value: f64) {
        match bounds.iter().position(|bound| value <= *bound) {
            Some(index) => self.counts[index] += 1,
            None => self.above += 1,
        }
        self.sum += value;
    }

    /// The number of observations.
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum::<u64>() + self.above
    }

    /// Adds it to the current family, unless it has no observations.
    pub(crate) fn write(&self, out: &mut Exposition, labels: &[(&str, &str)]) {
        if self.count() > 0 {
            out.histogram(labels, &[&self.counts[..], &[self.above]].concat(), self.sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_bucket_bounds_are_inclusive() {
        let (bounds, mut buckets, mut out) = ([0.0, 1.0], Buckets::default(), Exposition::default());
        out.histograms("h", "H.", &bounds);
        buckets.write(&mut out, &[]);
        [0.0, 0.5, 1.0, 3.0].into_iter().for_each(|value| buckets.observe(&bounds, value));
        buckets.write(&mut out, &[]);
        let samples =
            "h_bucket{le=\"0\"} 1\nh_bucket{le=\"1\"} 3\nh_bucket{le=\"+Inf\"} 4\nh_sum 4.5\nh_count 4\n";
        assert_eq!(out.finish(), format!("# HELP h H.\n# TYPE h histogram\n{samples}"));
    }
}
