//! `/metrics` and its three sub-paths, in the Prometheus text format.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode};
use isopod_cri::v1;
use prometheus::{Encoder, TextEncoder};

use super::{Body, answer, stats};
use crate::kubelet::Kubelet;
use crate::pods::runs;
use crate::volumes;

const KIND: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) fn text(body: String) -> Response<Body> {
    answer(StatusCode::OK, KIND, body.into())
}

/// The process's own metrics, and those of volumes.
pub(super) async fn own(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let mut out = Vec::new();
    let used = volumes::stats::of_claims(&kubelet.volume_stats, &kubelet.csi).await;
    let mut families: Vec<Family> =
        volumes::stats::METRICS.iter().map(|(n, h)| Family::new(n, "gauge", h)).collect();
    for (labels, values) in volumes::stats::metrics(&used) {
        for ((family, (name, _)), value) in families.iter_mut().zip(volumes::stats::METRICS).zip(values) {
            let Some(value) = value else { continue };
            #[allow(clippy::cast_precision_loss, reason = "metrics are floats by definition")]
            family.sample(name, &labels, value as f64, None);
        }
    }
    if !used.is_empty() {
        families.iter().for_each(|family| out.extend_from_slice(family.0.as_bytes()));
    }
    match TextEncoder::new().encode(&prometheus::gather(), &mut out) {
        Ok(()) => answer(StatusCode::OK, KIND, out.into()),
        Err(e) => super::plain(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}

/// A family of samples under construction.
pub(super) struct Family(pub(super) String);

impl Family {
    pub(super) fn new(name: &str, kind: &str, help: &str) -> Self {
        Self(format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"))
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64, millis: Option<i64>) {
        self.0.push_str(name);
        if !labels.is_empty() {
            let list: Vec<String> = labels.iter().map(|(k, v)| format!("{k}=\"{}\"", escape(v))).collect();
            let _ = write!(self.0, "{{{}}}", list.join(","));
        }
        let _ = write!(self.0, " {value}");
        if let Some(ms) = millis {
            let _ = write!(self.0, " {ms}");
        }
        self.0.push('\n');
    }
}

fn escape(v: &str) -> String {
    v.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[allow(clippy::cast_precision_loss, reason = "metrics are floats by definition")]
fn float(v: Option<&v1::UInt64Value>) -> Option<f64> {
    v.map(|v| v.value as f64)
}

fn seconds(v: Option<&v1::UInt64Value>) -> Option<f64> {
    float(v).map(|v| v / 1e9)
}

/// `/metrics/cadvisor`: the container metrics that dashboards use most.
pub(super) async fn cadvisor(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let stats = stats::by_pod(kubelet).await;
    let ms = Some(kubelet.now().as_millisecond());
    let names = [
        ("container_cpu_usage_seconds_total", "counter", "Cumulative cpu time consumed in seconds."),
        ("container_memory_working_set_bytes", "gauge", "Current working set in bytes."),
        ("container_memory_usage_bytes", "gauge", "Current memory usage in bytes."),
        ("container_memory_rss", "gauge", "Size of RSS in bytes."),
        (
            "container_fs_usage_bytes",
            "gauge",
            "Number of bytes that are consumed by the container on this filesystem.",
        ),
    ];
    let mut f: Vec<Family> = names.iter().map(|(n, k, h)| Family::new(n, k, h)).collect();
    let mut pressures = Vec::new();
    for resource in ["cpu", "memory", "io"] {
        let family = |kind: &str, who: &str| {
            let name = format!("container_pressure_{resource}_{kind}_seconds_total");
            (
                Family::new(&name, "counter", &format!("Time in which {who} tasks waited for {resource}.")),
                name,
            )
        };
        pressures.push((resource, [family("stalled", "all"), family("waiting", "some")]));
    }
    for p in kubelet.pods.list() {
        let Some((_, containers)) = stats.get(&p.uid) else { continue };
        let (pod, view) = (p.pod(), p.view());
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        for c in containers {
            let attributes = c.attributes.clone().unwrap_or_default();
            let container = attributes.metadata.unwrap_or_default().name;
            let labels = [
                ("container", container.as_str()),
                ("id", attributes.id.as_str()),
                ("image", view.observed.by_id(&attributes.id).map_or("", |o| o.image.as_str())),
                ("name", attributes.id.as_str()),
                ("namespace", namespace),
                ("pod", name),
            ];
            let runtime = &kubelet.runtime_version.0;
            let group = kubelet.cgroups.of_container(&kubelet.cgroups.name(&pod), runtime, &attributes.id);
            for (resource, families) in &mut pressures {
                let psi = kubelet.cgroups.pressure(&group, resource).unwrap_or_default();
                for ((family, name), data) in families.iter_mut().zip([psi.full, psi.some]) {
                    if let Some(data) = data {
                        family.sample(name, &labels, Duration::from_micros(data.total).as_secs_f64(), ms);
                    }
                }
            }
            let memory = c.memory.as_ref();
            let values = [
                c.cpu.as_ref().and_then(|c| seconds(c.usage_core_nano_seconds.as_ref())),
                memory.and_then(|m| float(m.working_set_bytes.as_ref())),
                memory.and_then(|m| float(m.usage_bytes.as_ref())),
                memory.and_then(|m| float(m.rss_bytes.as_ref())),
                c.writable_layer.as_ref().and_then(|w| float(w.used_bytes.as_ref())),
            ];
            for (i, v) in values.into_iter().enumerate() {
                if let Some(v) = v {
                    f[i].sample(names[i].0, &labels, v, ms);
                }
            }
        }
    }
    let pressures = pressures.into_iter().flat_map(|(_, families)| families).map(|(family, _)| family);
    text(f.into_iter().chain(pressures).map(|f| f.0).collect())
}

/// `/metrics/probes`: the probe runs and the readiness of each container.
pub(super) fn probes(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let name = "prober_container_ready";
    let mut f =
        Family::new(name, "gauge", "1 if the container's readiness probe (or the lack of one) says ready");
    let total = "prober_probe_total";
    let mut counts = Family::new(total, "counter", "Probe runs of a container by type and result");
    for p in kubelet.pods.list().iter().filter(|p| runs(p)) {
        let (pod, view) = (p.pod(), p.view());
        let who = pod.metadata.name.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        for ((container, kind, result), count) in p.probe_counts.lock().iter() {
            let labels = [
                ("container", container.as_str()),
                ("namespace", namespace),
                ("pod", who),
                ("pod_uid", p.uid.as_str()),
                ("probe_type", kind.name()),
                ("result", *result),
            ];
            counts.sample(total, &labels, f64::from(*count), None);
        }
        for s in view.status.container_statuses.iter().flatten() {
            let labels = [("container", s.name.as_str()), ("namespace", namespace), ("pod", who)];
            f.sample(name, &labels, f64::from(u8::from(s.ready)), None);
        }
    }
    text(f.0 + &counts.0)
}
