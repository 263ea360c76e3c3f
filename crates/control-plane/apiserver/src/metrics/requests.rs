//! The request metrics of one resource: counts, latencies, response sizes and open streams.
//!
//! Unlike upstream's, `apiserver_response_sizes` leaves out the objects that components in this process list and watch,
//! since those are shared in memory and never encoded.

use isopod_metrics::{Exposition, Type};
use parking_lot::Mutex;

use super::buckets::Buckets;

pub(super) const DURATION_BOUNDS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];
pub(super) const SLI_BOUNDS: [f64; 21] = [
    0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];
pub(super) const SIZE_BOUNDS: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
pub(super) const WATCH_LIST_BOUNDS: [f64; 17] =
    [0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 2.0, 4.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0];

/// The labels that tell the requests of one resource apart. They are constants, so a client cannot invent a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) verb: &'static str,
    pub(super) scope: &'static str,
    /// For a non-resource request, the path.
    pub(super) subresource: &'static str,
}

/// The `dryRun` parameter of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DryRun {
    No,
    All,
    Invalid,
}

impl DryRun {
    fn label(self) -> (&'static str, &'static str) {
        let value = match self {
            DryRun::No => "",
            DryRun::All => "All",
            DryRun::Invalid => "invalid",
        };
        ("dry_run", value)
    }
}

/// A map for a few entries, which takes no memory beyond them.
#[derive(Debug, Clone)]
pub(super) struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        SmallMap(Vec::new())
    }
}

impl<K: PartialEq, V: Default> SmallMap<K, V> {
    /// The value of a key, which starts as the default.
    pub(super) fn entry(&mut self, key: K) -> &mut V {
        let index = self.0.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
            self.0.reserve_exact(1);
            self.0.push((key, V::default()));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }
}

/// What was observed of one route.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts {
    pub(super) responses: SmallMap<(DryRun, u16), u64>,
    pub(super) terminations: SmallMap<u16, u64>,
    pub(super) durations: SmallMap<DryRun, Buckets<23>>,
    pub(super) sli: Buckets<21>,
    pub(super) sizes: Buckets<7>,
    pub(super) watch_list: Option<Box<Buckets<17>>>,
    /// Open streams; `None` until there has been one.
    pub(super) long_running: Option<i64>,
    pub(super) is_deprecated: bool,
}

/// The request metrics of one version of a resource.
#[derive(Debug, Default)]
pub struct RequestMetrics(Mutex<SmallMap<Route, Counts>>);

impl RequestMetrics {
    pub(super) fn update(&self, route: Route, change: impl FnOnce(&mut Counts)) {
        change(self.0.lock().entry(route));
    }

    /// Copies the counts, so that a scrape does not block requests.
    pub(super) fn snapshot<'a>(&self, group: &'a str, version: &'a str, resource: &'a str) -> Vec<Row<'a>> {
        let routes = self.0.lock().0.clone();
        routes.into_iter().map(|(route, counts)| Row { group, version, resource, route, counts }).collect()
    }
}

/// The counts of one route, with all its labels.
pub(super) struct Row<'a> {
    group: &'a str,
    version: &'a str,
    resource: &'a str,
    route: Route,
    counts: Counts,
}

impl Row<'_> {
    fn labels<'l>(&'l self, more: &[(&'l str, &'l str)]) -> Vec<(&'l str, &'l str)> {
        let mut labels = vec![
            ("component", if self.resource.is_empty() { "" } else { "apiserver" }),
            ("group", self.group),
            ("resource", self.resource),
            ("scope", self.route.scope),
            ("subresource", self.route.subresource),
            ("verb", self.route.verb),
            ("version", self.version),
        ];
        labels.extend_from_slice(more);
        labels.sort_unstable();
        labels
    }
}

/// Writes all families of request metrics.
pub(super) fn write(out: &mut Exposition, rows: &[Row<'_>]) {
    write_counts(out, rows);
    write_histograms(out, rows);
    let deprecated = rows.iter().filter(|row| row.counts.is_deprecated);
    let mut apis: Vec<_> =
        deprecated.map(|row| (row.group, row.resource, row.route.subresource, row.version)).collect();
    apis.sort_unstable();
    apis.dedup();
    let help = "[STABLE] 1 for each deprecated API that has been requested.";
    out.family("apiserver_requested_deprecated_apis", Type::Gauge, help);
    for (group, resource, subresource, version) in apis {
        let facts = isopod_api::facts::builtin().resource(group, version, resource);
        let removed =
            facts.and_then(|facts| facts.deprecation?.removed).map(String::from).unwrap_or_default();
        let labels = [
            ("group", group),
            ("removed_release", &removed),
            ("resource", resource),
            ("subresource", subresource),
            ("version", version),
        ];
        out.sample(&labels, 1.0);
    }
}

fn write_counts(out: &mut Exposition, rows: &[Row<'_>]) {
    out.family("apiserver_request_total", Type::Counter, "[STABLE] Completed requests, by status code.");
    for row in rows {
        for ((dry_run, code), count) in &row.counts.responses.0 {
            out.sample(&row.labels(&[("code", &code.to_string()), dry_run.label()]), *count as f64);
        }
    }
    let help = "[ALPHA] Requests that were rejected under load, timed out or were cancelled.";
    out.family("apiserver_request_terminations_total", Type::Counter, help);
    for row in rows {
        for (code, count) in &row.counts.terminations.0 {
            out.sample(&row.labels(&[("code", &code.to_string())]), *count as f64);
        }
    }
    out.family("apiserver_longrunning_requests", Type::Gauge, "[STABLE] Open watches and other streams.");
    for row in rows {
        if let Some(open) = row.counts.long_running {
            out.sample(&row.labels(&[]), open as f64);
        }
    }
}

fn write_histograms(out: &mut Exposition, rows: &[Row<'_>]) {
    out.histograms("apiserver_request_duration_seconds", "[STABLE] Request latency.", &DURATION_BOUNDS);
    for row in rows {
        for (dry_run, durations) in &row.counts.durations.0 {
            durations.write(out, &row.labels(&[dry_run.label()]));
        }
    }
    let help = "[ALPHA] Request latency without the time in admission webhooks and priority queues.";
    out.histograms("apiserver_request_sli_duration_seconds", help, &SLI_BOUNDS);
    rows.iter().for_each(|row| row.counts.sli.write(out, &row.labels(&[])));
    out.histograms("apiserver_response_sizes", "[STABLE] Bytes in the responses to reads.", &SIZE_BOUNDS);
    rows.iter().for_each(|row| row.counts.sizes.write(out, &row.labels(&[])));
    let help = "[BETA] Time until a streaming list has sent its initial events.";
    out.histograms("apiserver_watch_list_duration_seconds", help, &WATCH_LIST_BOUNDS);
    for row in rows {
        if let Some(durations) = &row.counts.watch_list {
            let mut labels = row.labels(&[]);
            labels.retain(|(name, _)| matches!(*name, "group" | "resource" | "scope" | "version"));
            durations.write(out, &labels);
        }
    }
}
