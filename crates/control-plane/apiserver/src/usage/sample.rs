//! Parses a kubelet's `/metrics/resource` and computes the usage between two samples.

use std::collections::BTreeMap;

/// CPU time since the start and memory in use, at a moment.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct DataPoint {
    at_ms: i64,
    cpu_seconds: f64,
    memory_bytes: f64,
}

/// The resource usage of a node or container over a window.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ResourceUsage {
    /// The end of the window, in Unix milliseconds.
    pub(super) at_ms: i64,
    /// The length of the window.
    pub(super) window_ms: i64,
    /// CPU usage in nanocores.
    pub(super) cpu_nanos: i64,
    /// Working set at the end.
    pub(super) memory_bytes: i64,
}

/// One scrape of a kubelet.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sample {
    node: DataPoint,
    /// Containers by `namespace/pod` and name.
    pods: BTreeMap<String, BTreeMap<String, DataPoint>>,
}

impl Sample {
    /// Parses the metrics, skipping other lines. `now_ms` is used for samples without a timestamp.
    pub(super) fn parse(text: &str, now_ms: i64) -> Sample {
        let mut sample = Sample::default();
        for line in text.lines() {
            sample.take(line, now_ms);
        }
        sample
    }

    fn take(&mut self, line: &str, now_ms: i64) -> Option<()> {
        let (name, rest) = line.split_at(line.find(['{', ' '])?);
        let (subject, what) = name.split_once('_')?;
        let (labels, rest) = rest.strip_prefix('{').map_or(Some(("", rest)), |rest| rest.split_once('}'))?;
        let point = match subject {
            "node" => &mut self.node,
            "container" => {
                let label = |key| labels.split(',').find_map(|pair| value_of(pair, key));
                let pod = format!("{}/{}", label("namespace")?, label("pod")?);
                self.pods.entry(pod).or_default().entry(label("container")?.to_owned()).or_default()
            }
            _ => return None,
        };
        let mut words = rest.split_ascii_whitespace();
        let value: f64 = words.next()?.parse().ok()?;
        match what {
            "cpu_usage_seconds_total" => {
                point.cpu_seconds = value;
                point.at_ms = words.next().and_then(|at| at.parse().ok()).unwrap_or(now_ms);
            }
            "memory_working_set_bytes" => point.memory_bytes = value,
            _ => {}
        }
        Some(())
    }

    /// What the node used since another sample.
    pub(super) fn node_since(&self, before: &Sample) -> Option<ResourceUsage> {
        self.node.since(&before.node)
    }

    /// The usage of a pod's containers since an earlier sample. `None` unless all of them are in both, since a missing
    /// one would count as zero.
    pub(super) fn pod_since(&self, before: &Sample, pod: &str) -> Option<Vec<(&str, ResourceUsage)>> {
        let (now, then) = (self.pods.get(pod)?, before.pods.get(pod)?);
        now.iter().map(|(name, point)| Some((name.as_str(), point.since(then.get(name)?)?))).collect()
    }
}

impl DataPoint {
    /// `None` if no time has passed or the container restarted in between.
    fn since(&self, before: &DataPoint) -> Option<ResourceUsage> {
        let window_ms = self.at_ms - before.at_ms;
        let cpu_seconds = self.cpu_seconds - before.cpu_seconds;
        if window_ms <= 0 || before.at_ms == 0 || cpu_seconds < 0.0 {
            return None;
        }
        #[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "far below 2^53")]
        let (cpu_nanos, memory_bytes) =
            ((cpu_seconds * 1e12 / window_ms as f64).round() as i64, self.memory_bytes as i64);
        Some(ResourceUsage { at_ms: self.at_ms, window_ms, cpu_nanos, memory_bytes })
    }
}

/// The value of a label, if it has this key. Names of pods and containers have nothing that is escaped.
fn value_of<'a>(pair: &'a str, key: &str) -> Option<&'a str> {
    pair.trim_start().strip_prefix(key)?.strip_prefix("=\"")?.strip_suffix('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_ms: i64, node: f64, web: &[(&str, f64)]) -> Sample {
        let mut text = format!(
            "# HELP node_cpu_usage_seconds_total x\nnode_cpu_usage_seconds_total {node} {at_ms}\n\
             node_memory_working_set_bytes 4.096e+03 {at_ms}\nresource_scrape_error 0\n"
        );
        for (container, cpu) in web {
            let labels = format!("{{container=\"{container}\",namespace=\"d\",pod=\"web\"}}");
            text += &format!("container_cpu_usage_seconds_total{labels} {cpu} {at_ms}\n");
            text += &format!("container_memory_working_set_bytes{labels} 1024 {at_ms}\n");
            text += &format!("container_start_time_seconds{labels} 1.5\n");
        }
        Sample::parse(&text, 0)
    }

    #[test]
    fn usage_is_computed_between_two_samples() {
        let (one, two) = (sample(1_000, 10.0, &[("a", 1.0)]), sample(3_000, 13.0, &[("a", 1.5)]));
        let used = |cpu_nanos, memory_bytes| ResourceUsage {
            at_ms: 3_000,
            window_ms: 2_000,
            cpu_nanos,
            memory_bytes,
        };
        assert_eq!(two.node_since(&one), Some(used(1_500_000_000, 4_096)));
        assert_eq!(two.pod_since(&one, "d/web"), Some(vec![("a", used(250_000_000, 1_024))]));
        assert_eq!(two.pod_since(&one, "d/other"), None);
    }

    #[test]
    fn usage_is_omitted_without_two_comparable_samples() {
        let one = sample(1_000, 10.0, &[("a", 1.0)]);
        for (what, two) in [
            ("no time passed", sample(1_000, 10.0, &[("a", 1.0)])),
            ("restarted", sample(3_000, 10.0, &[("a", 0.1)])),
            ("one is new", sample(3_000, 10.0, &[("a", 1.5), ("b", 0.1)])),
        ] {
            assert_eq!(two.pod_since(&one, "d/web"), None, "{what}");
        }
        assert_eq!(one.node_since(&Sample::default()), None);
        assert_eq!(
            Sample::parse("node_cpu\n{}\ncontainer_x{pod=\"p\"} 1\nnode_y{ 1\n", 0),
            Sample::default()
        );
    }
}
