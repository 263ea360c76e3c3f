//! Client request metrics, by gRPC method.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use isopod_kv::Code;
use isopod_metrics::{Histogram, IntCounter};
use parking_lot::RwLock;

isopod_metrics::metrics! {
    target = Etcd;
    STARTED: IntCounterVec = Unrated("grpc_server_started_total", "Calls begun.", LABELS);
    HANDLED: IntCounterVec = Unrated(
        "grpc_server_handled_total", "Calls ended, by outcome.", [&LABELS[..], &["grpc_code"]].concat());
    /// etcd exports it only with `--metrics extensive`, but its alerts use it.
    HANDLING: HistogramVec = Unrated("grpc_server_handling_seconds", "Latency of gRPC calls.", LABELS);
}

const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];

/// Keyed by path. Only existing methods are added, so clients cannot make it grow.
static CALLS: LazyLock<RwLock<HashMap<String, Arc<Calls>>>> = LazyLock::new(RwLock::default);

/// The metrics of one gRPC method. They are looked up once, since a lookup costs more than an increment.
#[derive(Debug)]
pub(crate) struct Calls {
    labels: [String; 3],
    started: IntCounter,
    succeeded: IntCounter,
    handling: Histogram,
}

impl Calls {
    /// Returns the metrics of the method at `path`. `kind` is `unary`, `server_stream` or `bidi_stream`.
    pub(crate) fn of(kind: &str, path: &str) -> Arc<Calls> {
        if let Some(calls) = CALLS.read().get(path) {
            return calls.clone();
        }
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
        let labels = [kind, service, method];
        let calls = Arc::new(Calls {
            started: STARTED.with_label_values(&labels),
            succeeded: HANDLED.with_label_values(&[kind, service, method, "OK"]),
            handling: HANDLING.with_label_values(&labels),
            labels: labels.map(str::to_owned),
        });
        CALLS.write().entry(path.to_owned()).or_insert(calls).clone()
    }

    /// Counts a started call.
    pub(crate) fn begin(&self) {
        self.started.inc();
    }

    /// Counts a completed call.
    pub(crate) fn end(&self, code: Code, took: Duration) {
        let [kind, service, method] = self.labels.each_ref().map(String::as_str);
        let code = match code {
            Code::Ok => {
                self.succeeded.inc();
                return self.handling.observe(took.as_secs_f64());
            }
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        HANDLED.with_label_values(&[kind, service, method, &code]).inc();
        self.handling.observe(took.as_secs_f64());
    }
}
