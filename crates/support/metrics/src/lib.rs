//! Prometheus metrics, kept apart by component, so that components in one process are separate scrape targets.
//!
//! A crate declares its metrics with [`metrics!`], and an endpoint serves [`Target::render`].
//!
//! Invariant: nothing runs between scrapes. Events update counters and histograms; state is sampled during a scrape.

mod declare;
mod exposition;
mod process;
mod process_info;
mod slis;
mod target;

pub use declare::{Description, Kind, Shared, Stability, exponential, linear};
pub use exposition::{CONTENT_TYPE, Exposition, Labels, Type};
pub use process::start_time;
pub use process_info::{Feature, ProcessInfo};
pub use prometheus::{
    Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec,
};
pub use target::{Sampler, Target};
