//! Declares metrics as statics that register themselves with their component.

use std::sync::OnceLock;

use prometheus::core::Collector;
use prometheus::{
    Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec,
    IntGauge, IntGaugeVec, Opts,
};

use crate::Target;

/// Declares statics for the metrics of one component, and a function `register` that makes those without labels appear
/// before their first use.
///
/// ```
/// isopod_metrics::metrics! {
///     target = Scheduler;
///     ATTEMPTS: IntCounterVec = Stable("attempts_total", "Attempts, by result.", ["result"]);
///     WAIT: Histogram = Alpha("wait_seconds", "Time waited.", [], isopod_metrics::exponential(0.001, 2.0, 15));
/// }
/// # fn main() {
/// register();
/// ATTEMPTS.with_label_values(&["error"]).inc();
/// let text = isopod_metrics::Target::Scheduler.render();
/// assert!(text.contains("attempts_total{result=\"error\"} 1\n") && text.contains("wait_seconds_count 0\n"));
/// # }
/// ```
///
/// With `shared;` instead of a target, each static is a [`Shared`].
#[macro_export]
macro_rules! metrics {
    (target = $target:ident; $($(#[$doc:meta])* $name:ident: $kind:ident = $stability:ident $arguments:tt;)*) => {
        $($(#[$doc])* pub(crate) static $name: ::std::sync::LazyLock<$crate::$kind> = ::std::sync::LazyLock::new(|| {
            $crate::metrics!(@describe $stability $arguments).register($crate::Target::$target)
        });)*

        #[allow(dead_code, reason = "only metrics without labels need it")]
        pub(crate) fn register() {
            $(::std::sync::LazyLock::force(&$name);)*
        }
    };
    (shared; $($(#[$doc:meta])* $name:ident: $kind:ident = $stability:ident $arguments:tt;)*) => {
        $($(#[$doc])* pub(crate) static $name: $crate::Shared<$crate::$kind> =
            $crate::Shared::new(|| $crate::metrics!(@describe $stability $arguments));)*
    };
    (@describe $stability:ident($name:expr, $help:expr $(, $labels:expr $(, $buckets:expr)?)? $(,)?)) => {
        $crate::Description::new($crate::Stability::$stability, $name, $help)
            $(.labels(&$labels) $(.buckets(&$buckets))?)?
    };
}

/// Upstream's promise about a metric, which starts its help text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stability {
    /// May change in any release.
    Alpha,
    /// Keeps its labels.
    Beta,
    /// Does not change.
    Stable,
    /// Outside upstream's scheme: a metric of etcd, CoreDNS or isopod.
    Unrated,
}

impl Stability {
    /// The name in help texts and labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
            Self::Stable => "STABLE",
            Self::Unrated => "",
        }
    }
}

/// What defines a metric.
#[derive(Debug)]
pub struct Description {
    stability: Stability,
    options: Opts,
    labels: Vec<&'static str>,
    buckets: Vec<f64>,
}

impl Description {
    /// A metric without labels; a histogram has Prometheus's default buckets.
    pub fn new(stability: Stability, name: &str, help: &str) -> Self {
        let help = match stability {
            Stability::Unrated => help.to_owned(),
            rated => format!("[{}] {help}", rated.as_str()),
        };
        let buckets = prometheus::DEFAULT_BUCKETS.to_vec();
        Self { stability, options: Opts::new(name, help), labels: Vec::new(), buckets }
    }

    /// Sets the names of the labels, in the order in which their values are passed.
    pub fn labels(self, labels: &[&'static str]) -> Self {
        Self { labels: labels.to_vec(), ..self }
    }

    /// Sets the upper bounds of a histogram's buckets.
    pub fn buckets(self, buckets: &[f64]) -> Self {
        Self { buckets: buckets.to_vec(), ..self }
    }

    /// Creates the metric, which `target` serves from now on.
    ///
    /// # Panics
    /// If the description is invalid, or the target has a metric of that name.
    pub fn register<M: Kind>(self, target: Target) -> M {
        let stability = self.stability;
        let metric = M::create(self).expect("a metric's description is valid");
        target.register(Box::new(metric.clone()), stability);
        metric
    }
}

/// A type of metric.
pub trait Kind: Collector + Clone + 'static {
    /// Creates a metric that is not registered.
    fn create(description: Description) -> prometheus::Result<Self>;
}

macro_rules! kinds {
    ($($single:ty, $vector:ty, $options:expr;)*) => {$(
        impl Kind for $single {
            fn create(description: Description) -> prometheus::Result<Self> {
                Self::with_opts($options(description.options, description.buckets))
            }
        }

        impl Kind for $vector {
            fn create(description: Description) -> prometheus::Result<Self> {
                Self::new($options(description.options, description.buckets), &description.labels)
            }
        }
    )*};
}

kinds! {
    Counter, CounterVec, |options, _| options;
    IntCounter, IntCounterVec, |options, _| options;
    Gauge, GaugeVec, |options, _| options;
    IntGauge, IntGaugeVec, |options, _| options;
    Histogram, HistogramVec, |common_opts, buckets| HistogramOpts { common_opts, buckets };
}

/// A library's metric, of which each component that uses the library has its own instance.
pub struct Shared<M> {
    describe: fn() -> Description,
    instances: [OnceLock<M>; Target::COUNT],
}

impl<M: Kind> Shared<M> {
    /// A metric that no component has yet.
    pub const fn new(describe: fn() -> Description) -> Self {
        Self { describe, instances: [const { OnceLock::new() }; Target::COUNT] }
    }

    /// The component's instance.
    pub fn of(&self, target: Target) -> &M {
        self.instances[target as usize].get_or_init(|| (self.describe)().register(target))
    }
}

/// `count` bucket bounds, each `factor` times the previous one. The rounding is that of Go's client.
pub fn exponential(start: f64, factor: f64, count: usize) -> Vec<f64> {
    std::iter::successors(Some(start), |bound| Some(bound * factor)).take(count).collect()
}

/// `count` bucket bounds, `width` apart.
pub fn linear(start: f64, width: f64, count: usize) -> Vec<f64> {
    std::iter::successors(Some(start), |bound| Some(bound + width)).take(count).collect()
}
