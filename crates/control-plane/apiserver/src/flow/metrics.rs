//! The `apiserver_flowcontrol_*` metrics, with upstream's names. A series is removed with its FlowSchema or priority
//! level.
//!
//! The metrics of upstream's periodic adjustment (`demand_seats…`, `target_seats`, `seat_fair_frac`) do not exist here,
//! since seats are lent on demand.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_apiserver_core::flowcontrol::level::Seats;
use isopod_metrics::{Exposition, Type};
use parking_lot::Mutex;

use crate::metrics::buckets::Buckets;

const BOUNDS: [f64; 13] = [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

/// The metrics of one FlowSchema at one priority level.
#[derive(Default)]
pub(super) struct SchemaMetrics(Mutex<Counts>);

#[derive(Clone, Default)]
struct Counts {
    dispatched: u64,
    rejected: BTreeMap<&'static str, u64>,
    cancelled: u64,
    waiting: u32,
    running: u32,
    seats: u32,
    /// Of rejected and of executed requests.
    wait: [Buckets<13>; 2],
    /// Of regular requests and of watches.
    execution: [Buckets<13>; 2],
}

/// The reason for rejecting a request that has waited too long.
pub(super) const TIME_OUT: &str = "time-out";

/// The requests of a priority level.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) waiting: u32,
    pub(super) running: u32,
    pub(super) dispatched: u64,
    /// Includes the next two.
    pub(super) rejected: u64,
    pub(super) timed_out: u64,
    pub(super) cancelled: u64,
}

impl SchemaMetrics {
    pub(super) fn rejected(&self, reason: &'static str) {
        *self.0.lock().rejected.entry(reason).or_default() += 1;
    }

    pub(super) fn entered_queue(&self) {
        self.0.lock().waiting += 1;
    }

    pub(super) fn left_queue(&self, is_cancelled: bool) {
        let mut counts = self.0.lock();
        counts.waiting -= 1;
        counts.cancelled += u64::from(is_cancelled);
    }

    /// Adds its requests to those of its level.
    pub(super) fn add_to(&self, totals: &mut Totals) {
        let counts = self.0.lock();
        totals.waiting += counts.waiting;
        totals.running += counts.running;
        totals.dispatched += counts.dispatched;
        totals.rejected += counts.rejected.values().sum::<u64>() + counts.cancelled;
        totals.timed_out += counts.rejected.get(TIME_OUT).copied().unwrap_or(0);
        totals.cancelled += counts.cancelled;
    }

    pub(super) fn waited(&self, time: Duration, executed: bool) {
        self.0.lock().wait[usize::from(executed)].observe(&BOUNDS, time.as_secs_f64());
    }

    pub(super) fn started(&self, seats: u32) {
        let mut counts = self.0.lock();
        counts.dispatched += 1;
        counts.running += 1;
        counts.seats += seats;
    }

    pub(super) fn ended(&self, seats: u32, took: Duration, watch: bool) {
        let mut counts = self.0.lock();
        counts.running -= 1;
        counts.seats -= seats;
        counts.execution[usize::from(watch)].observe(&BOUNDS, took.as_secs_f64());
    }
}

/// Writes the metrics of FlowSchemas, each given with its name and that of its level.
pub(super) fn write_schemas<'a>(
    out: &mut Exposition,
    schemas: impl Iterator<Item = (&'a str, &'a str, &'a SchemaMetrics)>,
) {
    let rows: Vec<_> = schemas
        .map(|(name, level, metrics)| {
            ([("flow_schema", name), ("priority_level", level)], metrics.0.lock().clone())
        })
        .collect();
    let mut family = |name: &str, kind, help, value: fn(&Counts) -> f64| {
        out.family(&format!("apiserver_flowcontrol_{name}"), kind, help);
        rows.iter().for_each(|(labels, counts)| out.sample(labels, value(counts)));
    };
    family("dispatched_requests_total", Type::Counter, "[BETA] Started requests.", |c| c.dispatched as f64);
    family("current_inqueue_requests", Type::Gauge, "[BETA] Queued requests.", |c| c.waiting.into());
    family("current_executing_requests", Type::Gauge, "[BETA] Running requests.", |c| c.running.into());
    family("current_executing_seats", Type::Gauge, "[BETA] Seats of running requests.", |c| c.seats.into());
    out.family("apiserver_flowcontrol_rejected_requests_total", Type::Counter, "[BETA] Rejected requests.");
    for ([schema, level], counts) in &rows {
        for (reason, count) in &counts.rejected {
            out.sample(&[*schema, *level, ("reason", reason)], *count as f64);
        }
    }
    let help = "[BETA] Time that requests waited in queues.";
    out.histograms("apiserver_flowcontrol_request_wait_duration_seconds", help, &BOUNDS);
    for ([schema, level], counts) in &rows {
        for (executed, wait) in ["false", "true"].into_iter().zip(&counts.wait) {
            wait.write(out, &[("execute", executed), *schema, *level]);
        }
    }
    let help = "[ALPHA] Time that requests held their seats.";
    out.histograms("apiserver_flowcontrol_request_execution_seconds", help, &BOUNDS);
    for ([schema, level], counts) in &rows {
        for (kind, execution) in ["regular", "watch"].into_iter().zip(&counts.execution) {
            execution.write(out, &[*schema, *level, ("type", kind)]);
        }
    }
}

/// Writes the limits of priority levels.
pub(super) fn write_levels(out: &mut Exposition, levels: &BTreeMap<&str, Seats>) {
    let mut family = |limit: &str, help, value: fn(&Seats) -> u32| {
        out.family(&format!("apiserver_flowcontrol_{limit}_limit_seats"), Type::Gauge, help);
        levels.iter().for_each(|(name, seats)| out.sample(&[("priority_level", name)], value(seats).into()));
    };
    family("nominal", "[BETA] Seats of a priority level.", |seats| seats.nominal);
    family("lower", "[ALPHA] Seats that a priority level does not lend.", |seats| seats.reserved);
    family("upper", "[ALPHA] Seats that a priority level may have by borrowing.", |seats| seats.upper);
}
