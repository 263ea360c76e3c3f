//! The components that are scraped, and each one's registry.

use std::sync::{Arc, LazyLock, Weak};

use parking_lot::Mutex;
use prometheus::core::Collector;

use crate::{Exposition, ProcessInfo, Stability, Type, process};

/// A component with a `/metrics` endpoint of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// kube-apiserver.
    ApiServer,
    /// kube-controller-manager.
    ControllerManager,
    /// kube-scheduler.
    Scheduler,
    /// The kubelet.
    Kubelet,
    /// kube-proxy.
    Proxy,
    /// Cluster DNS.
    Dns,
    /// The ingress controller.
    Ingress,
    /// etcd, and its snapshots.
    Etcd,
}

type Sample = dyn Fn() + Send + Sync;

/// Keeps a function of [`Target::on_scrape`] in use until it is dropped.
#[must_use = "dropping it ends the sampling"]
pub struct Sampler {
    _sample: Arc<Sample>,
}

#[derive(Default)]
struct Registry {
    metrics: prometheus::Registry,
    stabilities: Mutex<Vec<Stability>>,
    samplers: Mutex<Vec<Weak<Sample>>>,
}

static REGISTRIES: LazyLock<[Registry; Target::COUNT]> = LazyLock::new(Default::default);

impl Target {
    pub(crate) const COUNT: usize = Self::Etcd as usize + 1;

    fn registry(self) -> &'static Registry {
        &REGISTRIES[self as usize]
    }

    pub(crate) fn register(self, metric: Box<dyn Collector>, stability: Stability) {
        self.registry().metrics.register(metric).expect("a metric is declared once");
        self.registry().stabilities.lock().push(stability);
    }

    /// Calls `sample` at the start of each scrape, to set gauges from the component's state.
    pub fn on_scrape(self, sample: impl Fn() + Send + Sync + 'static) -> Sampler {
        let sample: Arc<Sample> = Arc::new(sample);
        let mut samplers = self.registry().samplers.lock();
        samplers.retain(|sampler| sampler.strong_count() > 0);
        samplers.push(Arc::downgrade(&sample));
        Sampler { _sample: sample }
    }

    /// The body of the component's `/metrics`.
    pub fn render(self) -> String {
        self.scrape().finish()
    }

    /// The component's metrics and those that every component has, for an endpoint that adds more.
    pub fn scrape(self) -> Exposition {
        let mut out = Exposition::default();
        self.write_own(&mut out);
        process::write(&mut out);
        if !matches!(self, Self::Dns | Self::Ingress | Self::Etcd) {
            self.write_registered(&mut out);
            ProcessInfo::get().into_iter().for_each(|info| info.write(&mut out));
        }
        out
    }

    /// Writes only the metrics that are declared for the component.
    pub fn write_own(self, out: &mut Exposition) {
        let samplers: Vec<_> = self.registry().samplers.lock().iter().filter_map(Weak::upgrade).collect();
        samplers.iter().for_each(|sample| sample());
        self.registry().metrics.gather().iter().for_each(|family| out.gathered(family));
    }

    fn write_registered(self, out: &mut Exposition) {
        let stabilities = self.registry().stabilities.lock();
        out.family(
            "registered_metrics_total",
            Type::Counter,
            "[BETA] Registered metrics, by stability level.",
        );
        for level in [Stability::Alpha, Stability::Beta, Stability::Stable] {
            let count = stabilities.iter().filter(|stability| **stability == level).count();
            out.sample(&[("deprecated_version", ""), ("stability_level", level.as_str())], count as f64);
        }
        // No metric can be disabled, and none is hidden.
        out.family("disabled_metrics_total", Type::Counter, "[BETA] Disabled metrics.").sample(&[], 0.0);
        out.family("hidden_metrics_total", Type::Counter, "[BETA] Hidden metrics.").sample(&[], 0.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    crate::metrics! {
        target = Proxy;
        SAMPLED: IntGauge = Alpha("test_sampled", "Scrapes seen.");
    }

    crate::metrics! {
        shared;
        CALLS: IntCounter = Beta("test_calls_total", "Calls.");
    }

    #[test]
    fn each_component_serves_its_own_series_and_those_of_the_process() {
        CALLS.of(Target::Scheduler).inc_by(2);
        CALLS.of(Target::Kubelet).inc();
        let scheduler = Target::Scheduler.render();
        assert!(scheduler.contains("# HELP test_calls_total [BETA] Calls.\n"), "{scheduler}");
        assert!(scheduler.contains("\ntest_calls_total 2\n"), "{scheduler}");
        assert!(scheduler.contains("stability_level=\"BETA\"} 1\n"), "{scheduler}");
        assert!(Target::Kubelet.render().contains("\ntest_calls_total 1\n"));
        let dns = Target::Dns.render();
        assert!(!dns.contains("test_calls_total") && dns.contains("\nprocess_cpu_seconds_total "), "{dns}");
    }

    #[test]
    fn a_sampler_runs_once_per_scrape_until_it_is_dropped() {
        let sampler = Target::Proxy.on_scrape(|| SAMPLED.inc());
        assert!(Target::Proxy.render().contains("\ntest_sampled 1\n"));
        drop(sampler);
        assert!(Target::Proxy.render().contains("\ntest_sampled 1\n"));
    }
}
