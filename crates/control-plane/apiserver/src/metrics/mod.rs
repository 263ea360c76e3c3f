//! Prometheus metrics with upstream's names, in the process-wide default registry.

mod endpoint;
mod requests;
pub(crate) mod slis;

pub(crate) use endpoint::render;
pub(crate) use requests::{Label, observe};

/// Adds a metric to the default registry and returns it.
pub(crate) fn register<C: prometheus::core::Collector + Clone + 'static>(made: prometheus::Result<C>) -> C {
    let metric = made.expect("the metric is described correctly");
    // A second server in one process (tests) shares the first one's registration.
    let _ = prometheus::default_registry().register(Box::new(metric.clone()));
    metric
}
