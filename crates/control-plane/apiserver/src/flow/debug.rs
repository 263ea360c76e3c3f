//! The tables below `/debug/api_priority_and_fairness`, with upstream's columns and layout.
//!
//! Unlike upstream, `dump_requests` lists only waiting requests, since nothing is copied of one that runs at once.

use std::sync::Arc;

use super::level::{Level, QueuedRequest};
use super::metrics::Totals;
use super::{Flow, State, subject};

const LEVEL_COLUMNS: &str = "PriorityLevelName ActiveQueues IsIdle IsQuiescing WaitingRequests ExecutingRequests \
    DispatchedRequests RejectedRequests TimedoutRequests CancelledRequests";
const QUEUE_COLUMNS: &str = "PriorityLevelName Index PendingRequests ExecutingRequests SeatsInUse NextDispatchR \
    InitialSeatsSum MaxSeatsSum TotalWorkSum";
/// The misspelling is upstream's.
const REQUEST_COLUMNS: &str = "PriorityLevelName FlowSchemaName QueueIndex RequestIndexInQueue FlowDistingsher \
    ArriveTime InitialSeats FinalSeats AdditionalLatency StartTime";
const DETAIL_COLUMNS: &str = "UserName Verb APIPath Namespace Name APIVersion Resource SubResource";
/// Go's zero time, the start of a request that still waits.
const NOT_STARTED: &str = "0001-01-01T00:00:00Z";
/// The narrowest column, with its comma and space.
const WIDTH_MIN: usize = 8;
/// Clients choose paths and names, and every row is padded to the longest.
const CELL_CHARS_MAX: usize = 512;

type Row = Vec<String>;

/// Formats each value as a cell.
macro_rules! row {
    ($($value:expr),* $(,)?) => { vec![$($value.to_string()),*] };
}

impl Flow {
    /// The table of an endpoint; `None` if there is none of this name.
    pub(crate) fn dump(&self, name: &str, with_details: bool) -> Option<String> {
        let state = Arc::clone(&self.state.read());
        let mut sorted: Vec<_> = state.levels.iter().collect();
        sorted.sort_by_key(|(name, _)| *name);
        let levels = sorted.into_iter();
        Some(match name {
            "dump_priority_levels" => {
                table(LEVEL_COLUMNS, levels.map(|(name, level)| level_row(&state, name, level)).collect())
            }
            "dump_queues" => {
                table(QUEUE_COLUMNS, levels.flat_map(|(name, level)| queue_rows(name, level)).collect())
            }
            "dump_requests" => {
                let columns = format!("{REQUEST_COLUMNS} {}", if with_details { DETAIL_COLUMNS } else { "" });
                table(
                    &columns,
                    levels.flat_map(|(name, level)| request_rows(name, level, with_details)).collect(),
                )
            }
            _ => return None,
        })
    }
}

fn level_row(state: &State, name: &str, level: &Level) -> Row {
    let mut totals = Totals::default();
    for schema in state.schemas.iter().filter(|schema| schema.rule.level == name) {
        schema.metrics.add_to(&mut totals);
    }
    let Totals { waiting, running, dispatched, rejected, timed_out, cancelled } = totals;
    let active = level.inspect(|queues| queues.iter().filter(|queue| !queue.waiting.is_empty()).count());
    // A deleted level is not listed while it drains.
    let (is_idle, is_quiescing) = (waiting + running == 0, false);
    row![name, active, is_idle, is_quiescing, waiting, running, dispatched, rejected, timed_out, cancelled]
}

fn queue_rows(name: &str, level: &Level) -> Vec<Row> {
    let seat_seconds = |work: f64| format!("{work:.8}ss");
    level.inspect(|queues| {
        let rows = queues.iter().enumerate().map(|(index, queue)| {
            let (next, work) = (seat_seconds(queue.next_start), seat_seconds(queue.work_waiting));
            let (pending, seats) = (queue.waiting.len(), queue.seats_waiting);
            row![name, index, pending, queue.running, queue.seats_in_use, next, seats, seats, work]
        });
        rows.collect()
    })
}

fn request_rows(name: &str, level: &Level, with_details: bool) -> Vec<Row> {
    level.inspect(|queues| {
        let mut rows = Vec::new();
        for (index, queue) in queues.iter().enumerate() {
            for (position, QueuedRequest { schema, details, width, .. }) in
                queue.waiting.iter().copied().enumerate()
            {
                let (user, info) = (&details.user, &details.info);
                let flow = schema.rule.flow(&subject(user, info));
                // No seats are held after a response.
                let mut cells = row![
                    name,
                    schema.rule.name,
                    index,
                    position,
                    flow,
                    details.arrived,
                    width,
                    0,
                    "0s",
                    NOT_STARTED
                ];
                if with_details {
                    let version = isopod_api::object::api_version(&info.group, &info.version);
                    cells.extend(row![user.name, info.verb.as_str(), info.path, info.namespace, info.name]);
                    cells.extend(row![version, info.resource, info.subresource]);
                }
                rows.push(cells);
            }
        }
        rows
    })
}

/// Aligns comma-separated cells below their headings.
fn table(columns: &str, mut rows: Vec<Row>) -> String {
    for cell in rows.iter_mut().flatten() {
        *cell = cell.chars().take(CELL_CHARS_MAX).map(|c| if c.is_control() { '?' } else { c }).collect();
    }
    rows.insert(0, columns.split_whitespace().map(str::to_owned).collect());
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count() + 2).fold(WIDTH_MIN, usize::max);
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();
    let mut out = String::new();
    for (last, others) in rows.iter().filter_map(|row| row.split_last()) {
        for (cell, width) in others.iter().zip(&widths) {
            out.push_str(cell);
            out.push(',');
            out.push_str(&" ".repeat(width - cell.chars().count() - 1));
        }
        out.push_str(last);
        out.push('\n');
    }
    out
}
