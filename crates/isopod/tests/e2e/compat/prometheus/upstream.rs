//! Compares what the components serve with upstream's STABLE and BETA metrics in `metrics.txt`.
//!
//! It reads the endpoints itself, since Prometheus drops empty labels, and the stock monitors drop some buckets.

use super::manual::Exceptions;
use super::server::{Prometheus, Selector};
use super::stock::text;
use anyhow::{Context, Result, bail};
use isopod_testkit::{Cluster, run_ok};
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};

/// Each component's name upstream, its job, and its paths below `/metrics`.
const COMPONENTS: [(&str, &str, &[&str]); 5] = [
    ("kube-apiserver", "apiserver", &["", "/slis"]),
    ("kube-controller-manager", "kube-controller-manager", &["", "/slis"]),
    ("kube-scheduler", "kube-scheduler", &["", "/slis", "/resources"]),
    ("kubelet", "kubelet", &["", "/slis", "/probes", "/resource"]),
    ("kube-proxy", "kube-proxy", &["", "/slis"]),
];
/// Upstream lists these for every component, but they have series only in one that has such queues or controllers.
const OPTIONAL_PREFIXES: [&str; 2] = ["workqueue_", "running_managed_controllers"];

/// A row of the table.
struct Metric {
    name: &'static str,
    kind: &'static str,
    components: BTreeSet<&'static str>,
    labels: BTreeSet<String>,
    buckets: Vec<f64>,
}

/// A metric as an endpoint serves it.
#[derive(Default)]
struct Family {
    kind: String,
    /// The label names of each series, without `le`.
    labels: BTreeSet<BTreeSet<String>>,
    buckets: Vec<f64>,
}

fn table() -> Result<Vec<Metric>> {
    let list = |column: &'static str| column.split(',').filter(|item| *item != "-");
    let row = |line: &'static str| {
        let [name, _, kind, components, labels, buckets] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("invalid row in metrics.txt: {line}");
        };
        let (labels, buckets) = (list(labels).map(str::to_owned), list(buckets).map(str::parse::<f64>));
        let buckets = buckets.collect::<Result<_, _>>()?;
        Ok(Metric { name, kind, components: list(components).collect(), labels: labels.collect(), buckets })
    };
    include_str!("metrics.txt").lines().filter(|line| !line.starts_with('#')).map(row).collect()
}

fn selector(metric: &Metric, job: &str) -> Selector {
    Selector { name: metric.name.to_owned(), matchers: [format!("job={job:?}")].into() }
}

/// A selector for each metric of each component.
pub(super) fn selectors() -> Result<Vec<Selector>> {
    Ok(table()?.iter().flat_map(|metric| COMPONENTS.map(|(_, job, _)| selector(metric, job))).collect())
}

/// The differences between the table and the components of the server.
pub(super) fn check(
    cluster: &Cluster,
    prometheus: &Prometheus,
    exceptions: &Exceptions,
) -> Result<Vec<String>> {
    let token = cluster.kubectl(&["create", "token", "-n=monitoring", "all-metrics"])?;
    let (table, targets, mut problems) = (table()?, prometheus.targets()?, Vec::new());
    for (component, job, paths) in COMPONENTS {
        let on_server = format!("//{}:", cluster.host.address);
        let mut urls =
            targets.iter().filter(|target| target["labels"]["job"] == job).map(|t| text(&t["scrapeUrl"]));
        let url = urls.find(|url| url.contains(&on_server) && url.ends_with("/metrics"));
        let url = url.with_context(|| format!("{job} is no target on the server"))?;
        let mut curl = cluster.host.command("curl");
        curl.args(["--silent", "--show-error", "--fail", "--fail-early", "--insecure", "--noproxy", "*"]);
        // A health check has series once it has run.
        curl.args(["--output", "/dev/null", &url.replace("/metrics", "/healthz")]);
        curl.args(["--oauth2-bearer", token.trim()]).args(paths.iter().map(|path| format!("{url}{path}")));
        let families = parse(&run_ok(&mut curl)?)?;
        for metric in &table {
            let optional = component != "kube-controller-manager"
                && OPTIONAL_PREFIXES.iter().any(|prefix| metric.name.starts_with(prefix));
            let problem = match (families.get(metric.name), metric.components.contains(component)) {
                (Some(family), true) => difference(metric, family),
                (Some(_), false) => Some("belongs to another component".to_owned()),
                (None, true) if !optional && !exceptions.cover(&selector(metric, job)) => {
                    Some("is not served".to_owned())
                }
                (None, _) => None,
            };
            problems.extend(problem.map(|problem| format!("{component}: {} {problem}", metric.name)));
        }
    }
    Ok(problems)
}

fn difference(metric: &Metric, family: &Family) -> Option<String> {
    // Upstream computes some bounds, so their last digits depend on the order of operations.
    let close = |(ours, theirs): (&f64, &f64)| (ours - theirs).abs() <= theirs.abs() * 1e-9;
    let same_buckets =
        family.buckets.len() == metric.buckets.len() && family.buckets.iter().zip(&metric.buckets).all(close);
    // The table does not give the type of a metric that has a custom collector.
    if metric.kind != "Custom" && !metric.kind.eq_ignore_ascii_case(&family.kind) {
        Some(format!("is a {}, not a {}", family.kind, metric.kind))
    } else if let Some(labels) = family.labels.iter().find(|labels| **labels != metric.labels) {
        Some(format!("has the labels {labels:?}, not {:?}", metric.labels))
    } else if !metric.buckets.is_empty() && !same_buckets {
        Some(format!("has the buckets {:?}, not {:?}", family.buckets, metric.buckets))
    } else {
        None
    }
}

/// The metrics in the text format that have a series.
fn parse(exposition: &str) -> Result<BTreeMap<String, Family>> {
    let label = Regex::new(r#"([a-zA-Z0-9_]+)="((?:[^"\\]|\\.)*)""#)?;
    let mut families = BTreeMap::<String, Family>::new();
    let (mut name, mut kind) = ("", "");
    for line in exposition.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            (name, kind) = declared;
        } else if !line.starts_with('#') && !line.is_empty() {
            let family = families.entry(name.to_owned()).or_default();
            kind.clone_into(&mut family.kind);
            let mut names = BTreeSet::new();
            for found in label.captures_iter(line) {
                if &found[1] != "le" {
                    names.insert(found[1].to_owned());
                    continue;
                }
                let bound: f64 = found[2].parse()?;
                if bound.is_finite() && !family.buckets.contains(&bound) {
                    family.buckets.push(bound);
                }
            }
            family.labels.insert(names);
        }
    }
    Ok(families)
}
