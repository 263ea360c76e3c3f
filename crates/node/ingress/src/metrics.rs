//! Request metrics and the access log.

use http::Method;
use hyper::StatusCode;
use isopod_metrics::IntCounter;
use std::sync::LazyLock;

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

isopod_metrics::metrics! {
    target = Ingress;
    REQUESTS: IntCounterVec =
        Unrated("isopod_ingress_requests_total", "Requests that Ingresses and Gateways answered.", ["code"]);
}

static ANSWERS: LazyLock<[IntCounter; 5]> =
    LazyLock::new(|| CLASSES.map(|class| REQUESTS.with_label_values(&[class])));

pub(crate) fn count(status: StatusCode) {
    if let Some(counter) = ANSWERS.get(usize::from(status.as_u16() / 100).saturating_sub(1)) {
        counter.inc();
    }
}

/// The fields of a request for the access log.
pub(crate) struct AccessLogEntry {
    method: Method,
    host: Option<String>,
    path: String,
}

impl AccessLogEntry {
    /// `None` if the access log is disabled. The query is omitted, since it may hold sensitive data.
    pub(crate) fn new(method: &Method, host: Option<&str>, path: &str) -> Option<Self> {
        tracing::enabled!(tracing::Level::DEBUG).then(|| Self {
            method: method.clone(),
            host: host.map(str::to_owned),
            path: path.to_owned(),
        })
    }

    pub(crate) fn log(&self, status: StatusCode) {
        let Self { method, host, path } = self;
        tracing::debug!(%method, host, path, status = status.as_u16(), "request");
    }
}
