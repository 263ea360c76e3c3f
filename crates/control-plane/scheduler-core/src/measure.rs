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
    /// Plugins look at the pod.
    PreFilter,
    /// They refuse nodes.
    Filter,
    /// They look at the nodes that are left.
    PreScore,
    /// They score them.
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
    /// Time since some start.
    fn now(&self) -> Duration;
    /// Whether plugins are timed in the decision that begins.
    fn samples(&self) -> bool;
    /// A plugin had something to say about a pod.
    fn evaluated(&self, plugin: usize, point: Point);
    /// A plugin took so long, and refused or not.
    fn plugin(&self, plugin: usize, point: Point, refused: bool, took: Duration);
    /// All plugins took so long, and left no node or some.
    fn point(&self, point: Point, refused: bool, took: Duration);
}

/// How one decision is measured.
#[derive(Clone, Copy)]
pub(crate) struct Watch<'a> {
    meter: Option<&'a dyn Meter>,
    sampled: bool,
}

impl<'a> Watch<'a> {
    /// Not at all.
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
    /// Tells of an extension point that took so long.
    pub(crate) fn point(&self, point: Point, refused: bool, took: Duration) {
        if let Some(meter) = self.meter {
            meter.point(point, refused, took);
        }
    }
    /// Has a plugin do something, and tells how long it took if that is wanted.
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
    /// The same for each node that a check looks at.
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
