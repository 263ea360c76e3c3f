//! Plugin and extension point metrics, with upstream's names, labels and buckets.

use crate::metrics::{ONCE, buckets};
use isopod_scheduler_core::Profile;
use isopod_scheduler_core::measure::{Meter, Point};
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, register_histogram_vec, register_int_counter_vec,
};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The percentage of scheduling cycles in which individual plugins are timed (upstream's `pluginMetricsSamplePercent`).
const SAMPLED_PERCENT: usize = 10;

static POINTS: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "scheduler_framework_extension_point_duration_seconds",
        "Time of all plugins of an extension point",
        &["extension_point", "status", "profile"],
        buckets(0.0001, 2.0, 12)
    )
    .expect(ONCE)
});
static PLUGINS: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "scheduler_plugin_execution_duration_seconds",
        "Time of a plugin at an extension point, in some of the decisions",
        &["plugin", "extension_point", "status"],
        buckets(0.00001, 1.5, 20)
    )
    .expect(ONCE)
});
static EVALUATED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "scheduler_plugin_evaluation_total",
        "Attempts to schedule pods in which a plugin had a say, by extension point",
        &["plugin", "extension_point", "profile"]
    )
    .expect(ONCE)
});

fn status(refused: bool) -> &'static str {
    if refused { "Unschedulable" } else { "Success" }
}

/// One metric per extension point, created on first use.
type ByPoint<T> = [OnceLock<T>; Point::ALL.len()];

struct PluginMeter {
    name: &'static str,
    evaluated: ByPoint<IntCounter>,
    /// For successful calls, and for rejections.
    took: [ByPoint<Histogram>; 2],
}

struct ProfileMeter {
    start: Instant,
    profile: String,
    took: [ByPoint<Histogram>; 2],
    plugins: Vec<PluginMeter>,
}

/// Attaches a meter to a profile.
pub(crate) fn measure(profile: &mut Profile) {
    let plugins = profile.plugins.iter().map(|part| PluginMeter {
        name: part.plugin.name(),
        evaluated: ByPoint::default(),
        took: Default::default(),
    });
    let meter = ProfileMeter {
        start: Instant::now(),
        profile: profile.scheduler_name.clone(),
        took: Default::default(),
        plugins: plugins.collect(),
    };
    profile.meter = Some(Box::new(meter));
}

impl Meter for ProfileMeter {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }
    fn samples(&self) -> bool {
        crate::random(100) < SAMPLED_PERCENT
    }
    fn evaluated(&self, plugin: usize, point: Point) {
        let plugin = &self.plugins[plugin];
        let made = || EVALUATED.with_label_values(&[plugin.name, point.name(), &self.profile]);
        plugin.evaluated[point as usize].get_or_init(made).inc();
    }
    fn plugin(&self, plugin: usize, point: Point, refused: bool, took: Duration) {
        let plugin = &self.plugins[plugin];
        let made = || PLUGINS.with_label_values(&[plugin.name, point.name(), status(refused)]);
        plugin.took[usize::from(refused)][point as usize].get_or_init(made).observe(took.as_secs_f64());
    }
    fn point(&self, point: Point, refused: bool, took: Duration) {
        let made = || POINTS.with_label_values(&[point.name(), status(refused), &self.profile]);
        self.took[usize::from(refused)][point as usize].get_or_init(made).observe(took.as_secs_f64());
    }
}

/// Records an extension point after node selection that consists of a single plugin.
pub(crate) fn ran(plugin: &str, point: &str, profile: &str, failed: bool, took: Duration) {
    let status = match (failed, point) {
        (false, _) => "Success",
        (true, "PostFilter") => "Unschedulable",
        (true, _) => "Error",
    };
    POINTS.with_label_values(&[point, status, profile]).observe(took.as_secs_f64());
    if crate::random(100) < SAMPLED_PERCENT {
        PLUGINS.with_label_values(&[plugin, point, status]).observe(took.as_secs_f64());
    }
}
