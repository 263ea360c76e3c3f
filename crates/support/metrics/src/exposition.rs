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

/// The response to a scrape.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
    /// The name of the current family.
    name: String,
    /// Its `HELP` and `TYPE` lines, until its first sample is written.
    header: String,
}

impl Exposition {
    /// Starts a family, which is left out if it gets no sample. Each family may be started once.
    pub fn family(&mut self, name: &str, kind: Type, help: &str) -> &mut Self {
        self.start(name, if kind == Type::Counter { "counter" } else { "gauge" }, help);
        self
    }

    /// Adds a sample to the current family.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        self.line("", labels, value, None);
    }

    /// Adds a sample that was taken at a time, in Unix milliseconds.
    pub fn sample_at(&mut self, labels: &[(&str, &str)], value: f64, millis: i64) {
        self.line("", labels, value, Some(millis));
    }

    /// The text.
    pub fn finish(self) -> String {
        self.text
    }

    pub(crate) fn gathered(&mut self, family: &MetricFamily) {
        let kind = match family.get_field_type() {
            MetricType::COUNTER => "counter",
            MetricType::HISTOGRAM => "histogram",
            _ => "gauge",
        };
        self.start(family.name(), kind, family.help());
        let mut bounds: Vec<String> = Vec::new();
        for metric in family.get_metric() {
            let labels: Vec<_> = metric.get_label().iter().map(|pair| (pair.name(), pair.value())).collect();
            match family.get_field_type() {
                MetricType::COUNTER => self.sample(&labels, metric.get_counter().get_value()),
                MetricType::HISTOGRAM => {
                    let histogram = metric.get_histogram();
                    let (buckets, count) = (histogram.get_bucket(), histogram.get_sample_count());
                    if bounds.is_empty() {
                        bounds = buckets.iter().map(|bucket| bound(bucket.upper_bound())).collect();
                        bounds.push("+Inf".to_owned());
                    }
                    let counts = buckets.iter().map(|bucket| bucket.cumulative_count()).chain([count]);
                    let mut with_bound = labels.clone();
                    for (bound, count) in bounds.iter().zip(counts) {
                        with_bound.push(("le", bound));
                        self.line("_bucket", &with_bound, count as f64, None);
                        with_bound.pop();
                    }
                    self.line("_sum", &labels, histogram.get_sample_sum(), None);
                    self.line("_count", &labels, count as f64, None);
                }
                _ => self.sample(&labels, metric.get_gauge().get_value()),
            }
        }
    }

    fn start(&mut self, name: &str, kind: &str, help: &str) {
        name.clone_into(&mut self.name);
        self.header = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64, millis: Option<i64>) {
        let text = &mut self.text;
        text.extend([&self.header, &self.name, suffix]);
        self.header.clear();
        for (index, (name, value)) in labels.iter().enumerate() {
            text.extend([if index == 0 { "{" } else { "," }, name, "=\""]);
            if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
                text.push_str(&value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
            } else {
                text.push_str(value);
            }
            text.push('"');
        }
        text.push_str(if labels.is_empty() { " " } else { "} " });
        // Most values are integers, which are much faster to format.
        let integer = value as i64;
        let _ = if integer as f64 == value { write!(text, "{integer}") } else { write!(text, "{value}") };
        if let Some(millis) = millis {
            let _ = write!(text, " {millis}");
        }
        text.push('\n');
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
    fn bounds_are_spelt_as_in_go() {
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
    fn samples_histograms_and_empty_families() {
        let mut out = Exposition::default();
        out.family("empty", Type::Gauge, "Left out.");
        out.family("a_total", Type::Counter, "A.").sample_at(&[("path", "\"\\\n"), ("b", "")], 1.5, 7);
        let description = Description::new(Stability::Stable, "h", "H.").labels(&["verb"]).buckets(&[1e6]);
        let histogram = <HistogramVec as Kind>::create(description).expect("valid");
        histogram.with_label_values(&["GET"]).observe(2e6);
        out.gathered(&histogram.collect()[0]);
        let expected = r#"# HELP a_total A.
# TYPE a_total counter
a_total{path="\"\\\n",b=""} 1.5 7
# HELP h [STABLE] H.
# TYPE h histogram
h_bucket{verb="GET",le="1e+06"} 0
h_bucket{verb="GET",le="+Inf"} 1
h_sum{verb="GET"} 2000000
h_count{verb="GET"} 1
"#;
        assert_eq!(out.finish(), expected);
    }
}
