//! Latency measurement for scheduling cycles and plugins.
//!
//! The caller supplies the clock as a [`Meter`]. As upstream, extension points are timed in every cycle but individual
//! plugins only in a sample, because reading the clock costs as much as many plugins do.

use crate::framework::{Check, Profile, Rejection};
use crate::{NodeInfo, PodInfo};
use std::time::Duration;

/// An extension point of the scheduling cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// Plugins inspect the pod.
    PreFilter,
    /// Plugins reject nodes.
    Filter,
    /// Plugins inspect the feasible nodes.
    PreScore,
    /// Plugins score the feasible nodes.
    Score,
}

impl Point {
    /// All of them, in order.
    pub const ALL: [Point; 4] = [Point::PreFilter, Point::Filter, Point::PreScore, Point::Score];

    /// Upstream's name.
    pub fn name(self) -> &'static str {
        match self {
            Point::PreFilter => "PreFilter",
            Point::Filter => "Filter",
            Point::PreScore => "PreScore",
            Point::Score => "Score",
        }
    }
}

/// Receives the latency measurements of one profile. Plugins are identified by their index in it.
pub trait Meter: Send + Sync {
    /// The time since an arbitrary start.
    fn now(&self) -> Duration;
    /// Whether to time individual plugins in this scheduling cycle.
    fn samples(&self) -> bool;
    /// Records that a plugin applied to a pod.
    fn evaluated(&self, plugin: usize, point: Point);
    /// Records a plugin's latency, and whether it rejected.
    fn plugin(&self, plugin: usize, point: Point, refused: bool, took: Duration);
    /// Records an extension point's latency, and whether it rejected all nodes.
    fn point(&self, point: Point, refused: bool, took: Duration);
}

/// Measures one scheduling cycle.
#[derive(Clone, Copy)]
pub(crate) struct Watch<'a> {
    meter: Option<&'a dyn Meter>,
    sampled: bool,
}

impl<'a> Watch<'a> {
    /// Measures nothing.
    pub(crate) const NONE: Watch<'static> = Watch { meter: None, sampled: false };

    pub(crate) fn new(profile: &'a Profile) -> Self {
        let meter = profile.meter.as_deref();
        Watch { meter, sampled: meter.is_some_and(Meter::samples) }
    }
    pub(crate) fn now(&self) -> Duration {
        self.meter.map_or(Duration::ZERO, Meter::now)
    }
    pub(crate) fn evaluated(&self, plugin: usize, point: Point) {
        if let Some(meter) = self.meter {
            meter.evaluated(plugin, point);
        }
    }
    /// Records an extension point's latency.
    pub(crate) fn point(&self, point: Point, refused: bool, took: Duration) {
        if let Some(meter) = self.meter {
            meter.point(point, refused, took);
        }
    }
    /// Calls a plugin, and records its latency if this cycle is sampled.
    pub(crate) fn plugin<T, E>(
        &self,
        plugin: usize,
        point: Point,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(meter) = self.meter.filter(|_| self.sampled) else { return work() };
        let began = meter.now();
        let done = work();
        meter.plugin(plugin, point, done.is_err(), meter.now().saturating_sub(began));
        done
    }
    /// Wraps a filter so that its latency is recorded for each node.
    pub(crate) fn check(&self, plugin: usize, check: Box<dyn Check + 'a>) -> Box<dyn Check + 'a> {
        if self.sampled { Box::new(MeasuredCheck { watch: *self, plugin, check }) } else { check }
    }
}

struct MeasuredCheck<'a> {
    watch: Watch<'a>,
    plugin: usize,
    check: Box<dyn Check + 'a>,
}

impl Check for MeasuredCheck<'_> {
    fn node(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.watch.plugin(self.plugin, Point::Filter, || self.check.node(node))
    }
    fn shift(&mut self, pod: &PodInfo, node: &NodeInfo, by: i64) {
        self.check.shift(pod, node, by);
    }
}
