//! Resource accounting for an evaluation: its cost, and the data it has traversed and retained.
//!
//! Upstream limits only the cost. Here an evaluation that traverses more than a few hundred megabytes exceeds its
//! budget too, which bounds CPU time and memory.

use std::cell::Cell;
use std::rc::Rc;

use crate::value::{Fault, ITEM, Value};

/// Maximum number of bytes that all evaluations of a budget may traverse. Upstream's cost units barely reflect
/// comparing or concatenating large strings.
const EFFORT_MAX: u64 = 400_000_000;
/// Maximum number of bytes that they may allocate in total, including values that were freed. The longest list that one
/// expression can build item by item within its cost limit takes a sixth of it.
pub(crate) const HELD_MAX: u64 = 64 << 20;

/// The bytes that the evaluations of a budget have traversed and allocated.
#[derive(Debug, Default)]
pub(crate) struct Effort {
    walked: Cell<u64>,
    held: Cell<u64>,
}

/// The resource counters of one evaluation.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) cost: u64,
    pub(crate) limit: u64,
    pub(crate) effort: Rc<Effort>,
}

impl Work {
    pub(crate) fn charge(&mut self, cost: u64) -> Result<(), Fault> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit { Err(Fault::over_budget()) } else { Ok(()) }
    }

    /// Records the approximate number of bytes traversed.
    pub(crate) fn effort(&mut self, bytes: u64) -> Result<(), Fault> {
        let walked = self.effort.walked.get().saturating_add(bytes);
        self.effort.walked.set(walked);
        if walked > EFFORT_MAX { Err(Fault::over_budget()) } else { Ok(()) }
    }

    /// Records the approximate size of a new value.
    pub(crate) fn hold(&mut self, bytes: u64) -> Result<(), Fault> {
        let held = self.effort.held.get().saturating_add(bytes);
        self.effort.held.set(held);
        if held > HELD_MAX { Err(Fault::over_budget()) } else { Ok(()) }
    }

    /// Checks that `bytes` more would fit. The caller records them after allocating.
    pub(crate) fn room(&self, bytes: u64) -> Result<(), Fault> {
        let held = self.effort.held.get().saturating_add(bytes);
        if held > HELD_MAX { Err(Fault::over_budget()) } else { Ok(()) }
    }

    /// Records an item of a new list.
    pub(crate) fn item(&mut self, item: &Value<'_>) -> Result<(), Fault> {
        self.hold(ITEM + item.own_bytes())
    }

    /// Records a new list.
    pub(crate) fn list(&mut self, items: &[Value<'_>]) -> Result<(), Fault> {
        let own = items.iter().map(Value::own_bytes).sum::<u64>();
        self.hold((items.len() as u64 + 1) * ITEM + own)
    }
}
