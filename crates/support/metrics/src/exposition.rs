//! Writes Prometheus's text format.
//!
//! Bucket bounds are spelt as Go spells them, because Prometheus 2 compares the `le` label as text. Samples that are
//! read during a scrape are written directly, without the allocations of a registry.

use std::fmt::Write as _;

use prometheus::proto::{MetricFamily, MetricType};

/// The `Content-Type` of the text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The type of a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// Only increases.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// Labels that many samples share, escaped once.
#[derive(Debug, Clone, Default)]
pub struct Labels(String);

impl Labels {
    /// From names and values.
    pub fn new(labels: &[(&str, &str)]) -> Self {
        let mut text = String::new();
        write_labels(&mut text, labels);
        Self(text)
    }
}

/// The response to a scrape.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
    /// The name of the current family.
    name: String,
    /// Its `HELP` and `TYPE` lines, until its first sample is written.
    header: String,
    /// Its `le` labels, if it is a family of histograms.
    bounds: Vec<String>,
}

impl Exposition {
    /// Starts a family, which is left out if it gets no sample. Each family may be started once.
    pub fn family(&mut self, name: &str, kind: Type, help: &str) -> &mut Self {
        self.start(name, if kind == Type::Counter { "counter" } else { "gauge" }, help);
        self
    }

    /// Adds a sample to the current family.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        self.line("", "", labels, value, None);
    }

    /// Adds a sample that was taken at a time, in Unix milliseconds.
    pub fn sample_at(&mut self, labels: &[(&str, &str)], value: f64, millis: i64) {
        self.line("", "", labels, value, Some(millis));
    }

    /// As [`Self::sample_at`], with `shared` labels before its `own`.
    pub fn sample_of(&mut self, shared: &Labels, own: &[(&str, &str)], value: f64, millis: i64) {
        self.line("", &shared.0, own, value, Some(millis));
    }

    /// Starts a family of histograms whose buckets have these upper bounds.
    pub fn histograms(&mut self, name: &str, help: &str, bounds: &[f64]) {
        self.start(name, "histogram", help);
        self.bounds = bounds.iter().copied().map(bound).chain(["+Inf".to_owned()]).collect();
    }

    /// Adds a histogram to the current family. `counts` is not cumulative, and ends with the bucket above all bounds.
    pub fn histogram(&mut self, labels: &[(&str, &str)], counts: &[u64], sum: f64) {
        let totals = counts.iter().scan(0, |total, count| {
            *total += count;
            Some(*total)
        });
        self.buckets(labels, totals, sum);
    }

    /// The text.
    pub fn finish(self) -> String {
        self.text
    }

    pub(crate) fn gathered(&mut self, family: &MetricFamily) {
        let kind = family.get_field_type();
        match (kind, family.get_metric().first()) {
            (MetricType::HISTOGRAM, Some(first)) => {
                let bounds: Vec<_> =
                    first.get_histogram().get_bucket().iter().map(|b| b.upper_bound()).collect();
                self.histograms(family.name(), family.help(), &bounds);
            }
            (MetricType::COUNTER, _) => self.start(family.name(), "counter", family.help()),
            _ => self.start(family.name(), "gauge", family.help()),
        }
        for metric in family.get_metric() {
            let labels: Vec<_> = metric.get_label().iter().map(|pair| (pair.name(), pair.value())).collect();
            match kind {
                MetricType::COUNTER => self.sample(&labels, metric.get_counter().get_value()),
                MetricType::HISTOGRAM => {
                    let histogram = metric.get_histogram();
                    let totals = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count());
                    self.buckets(
                        &labels,
                        totals.chain([histogram.get_sample_count()]),
                        histogram.get_sample_sum(),
                    );
                }
                _ => self.sample(&labels, metric.get_gauge().get_value()),
            }
        }
    }

    fn buckets(&mut self, labels: &[(&str, &str)], totals: impl Iterator<Item = u64>, sum: f64) {
        let (Labels(labels), bounds, mut count) = (Labels::new(labels), std::mem::take(&mut self.bounds), 0);
        for (bound, total) in bounds.iter().zip(totals) {
            self.line("_bucket", &labels, &[("le", bound)], total as f64, None);
            count = total;
        }
        self.line("_sum", &labels, &[], sum, None);
        self.line("_count", &labels, &[], count as f64, None);
        self.bounds = bounds;
    }

    fn start(&mut self, name: &str, kind: &str, help: &str) {
        name.clone_into(&mut self.name);
        self.header = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn line(&mut self, suffix: &str, shared: &str, own: &[(&str, &str)], value: f64, millis: Option<i64>) {
        let text = &mut self.text;
        text.extend([&self.header, &self.name, suffix]);
        self.header.clear();
        if !shared.is_empty() || !own.is_empty() {
            text.extend(["{", shared, if shared.is_empty() || own.is_empty() { "" } else { "," }]);
            write_labels(text, own);
            text.push('}');
        }
        // Most values are integers, which are much faster to format.
        let integer = value as i64;
        let _ = if integer as f64 == value { write!(text, " {integer}") } else { write!(text, " {value}") };
        if let Some(millis) = millis {
            let _ = write!(text, " {millis}");
        }
        text.push('\n');
    }
}

fn write_labels(text: &mut String, labels: &[(&str, &str)]) {
    for (index, (name, value)) in labels.iter().enumerate() {
        text.extend([if index == 0 { "" } else { "," }, name, "=\""]);
        if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
            text.push_str(&value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
        } else {
            text.push_str(value);
        }
        text.push('"');
    }
}

/// Go's `strconv.FormatFloat(value, 'g', -1, 64)`.
fn bound(value: f64) -> String {
    let scientific = format!("{value:e}");
    let parts =
        scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    match parts {
        Some((digits, power)) if !(-4..6).contains(&power) => format!("{digits}e{power:+03}"),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use prometheus::core::Collector;

    use super::*;
    use crate::{Description, HistogramVec, Kind, Stability, exponential};

    #[test]
    fn bucket_bounds_are_formatted_as_in_go() {
        let bounds: Vec<_> = exponential(10e-9, 10.0, 6).into_iter().map(bound).collect();
        assert_eq!(
            bounds,
            ["1e-08", "1e-07", "1e-06", "9.999999999999999e-06", "9.999999999999999e-05", "0.001"]
        );
        assert_eq!(
            [0.0, 0.0001, 1.0, 1e5, 2_592_000.0].map(bound),
            ["0", "0.0001", "1", "100000", "2.592e+06"]
        );
    }

    #[test]
    fn exposition_renders_samples_and_histograms_and_omits_empty_families() {
        let mut out = Exposition::default();
        out.family("empty", Type::Gauge, "Left out.");
        out.family("a_total", Type::Counter, "A.").sample_at(&[("path", "\"\\\n"), ("b", "")], 1.5, 7);
        let description = Description::new(Stability::Stable, "h", "H.").labels(&["verb"]).buckets(&[1e6]);
        let histogram = <HistogramVec as Kind>::create(description).expect("valid");
        histogram.with_label_values(&["GET"]).observe(2e6);
        out.gathered(&histogram.collect()[0]);
        out.histograms("t", "T.", &[1.0]);
        out.histogram(&[], &[2, 3], 9.0);
        out.family("s", Type::Gauge, "S.").sample_of(&Labels::new(&[("a", "1")]), &[("b", "2")], 3.0, 4);
        let expected = r#"# HELP a_total A.
# TYPE a_total counter
a_total{path="\"\\\n",b=""} 1.5 7
# HELP h [STABLE] H.
# TYPE h histogram
h_bucket{verb="GET",le="1e+06"} 0
h_bucket{verb="GET",le="+Inf"} 1
h_sum{verb="GET"} 2000000
h_count{verb="GET"} 1
# HELP t T.
# TYPE t histogram
t_bucket{le="1"} 2
t_bucket{le="+Inf"} 5
t_sum 9
t_count 5
# HELP s S.
# TYPE s gauge
s{a="1",b="2"} 3 4
"#;
        assert_eq!(out.finish(), expected);
    }
}
