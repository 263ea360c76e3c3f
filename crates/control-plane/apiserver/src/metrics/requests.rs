//! Request counters and latency histograms.

use std::sync::LazyLock;
use std::time::Duration;

use isopod_apiserver_core::verb::Verb;
use prometheus::{HistogramVec, IntCounterVec, histogram_opts, opts};

use super::register;
use crate::registry::Registry;
use crate::request_info::RequestInfo;

static REQUESTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let opts = opts!(
        "apiserver_request_total",
        "Counter of apiserver requests broken out for each verb, group, version, resource, subresource and code."
    );
    register(IntCounterVec::new(opts, &["verb", "group", "version", "resource", "subresource", "code"]))
});

static DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    let opts = histogram_opts!(
        "apiserver_request_duration_seconds",
        "Response latency in seconds for each verb, group, version, resource and subresource.",
        vec![0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 60.0]
    );
    register(HistogramVec::new(opts, &["verb", "group", "version", "resource", "subresource"]))
});

/// The metric labels of a request. Only known names are used, so that clients cannot create time series.
#[derive(Debug)]
pub(crate) struct Label {
    verb: String,
    is_watch: bool,
    group: String,
    version: String,
    resource: String,
    subresource: String,
}

impl Label {
    pub(crate) fn of(registry: &Registry, info: &RequestInfo) -> Label {
        let resource = registry.resource(&info.group, &info.version, &info.resource);
        let known = info.is_resource && resource.is_some();
        let text = |t: &str| if known { t.to_owned() } else { String::new() };
        let sub = resource.is_some_and(|r| r.subresource(&info.subresource).is_some());
        let verb = if known { info.verb.as_str().to_uppercase() } else { "other".to_owned() };
        Label {
            verb,
            is_watch: known && info.verb == Verb::Watch,
            group: text(&info.group),
            version: text(&info.version),
            resource: text(&info.resource),
            subresource: if sub { info.subresource.clone() } else { String::new() },
        }
    }
}

/// Counts one answered request.
pub(crate) fn observe(label: &Label, code: u16, took: Duration) {
    let l = label;
    let code = code.to_string();
    let labels = [&*l.verb, &*l.group, &*l.version, &*l.resource, &*l.subresource];
    REQUESTS.with_label_values(&[labels[0], labels[1], labels[2], labels[3], labels[4], &code]).inc();
    if !l.is_watch {
        DURATION.with_label_values(&labels).observe(took.as_secs_f64());
    }
}
