//! Compiled CEL device selectors, and the cost budget of an allocation.
//!
//! Anyone who can create a claim chooses its expressions, and other pods wait while they are evaluated. All work for a
//! pod's claims, across all nodes, is therefore charged to one budget. That takes the place of upstream's
//! `filterTimeout`.

use super::error::{AllocatorError, DeviceSelectorError};
use isopod_cel::device::Selector;
use isopod_cel::{Budget, CompileError, limits};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The cost budget for one pod, in CEL cost units: less than a second. Selector results are cached, so a cluster that
/// needs more is searched over several attempts.
pub(super) const COST_MAX: u64 = 10 * limits::PER_CALL;
/// The compilation cost per byte of an expression.
const COMPILE: u64 = 10;
/// The bytes of an expression that a cache lookup compares per cost unit.
const COMPARED: u64 = 64;
/// The size of the selector cache. One entry is needed per distinct expression in classes and templates.
const SELECTORS_MAX: usize = 1000;

/// Charges a step of the search, and fails if the budget is exhausted.
pub(super) fn spend(budget: &mut Budget, cost: u64) -> Result<(), AllocatorError> {
    budget.spend(cost);
    if budget.left() == 0 { Err(AllocatorError::TimedOut) } else { Ok(()) }
}

/// A compiled selector.
#[derive(Clone, Debug)]
pub(super) struct CompiledSelector {
    /// A short key for the expression, which may be long.
    pub(super) id: u64,
    pub(super) selector: Selector,
}

#[derive(Debug, Default)]
struct SelectorCache {
    by_text: HashMap<Box<str>, Result<CompiledSelector, Arc<CompileError>>>,
    next: u64,
}

/// A cache of recently used selectors.
#[derive(Debug, Default)]
pub(super) struct Selectors(Mutex<SelectorCache>);

impl Selectors {
    /// Compiles an expression, or returns the cached result. May exceed the budget once.
    pub(super) fn get(
        &self,
        expression: &str,
        budget: &mut Budget,
    ) -> Result<CompiledSelector, DeviceSelectorError> {
        let bytes = expression.len() as u64;
        budget.spend(1 + bytes / COMPARED);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(compiled) = known.by_text.get(expression) {
            return compiled.clone().map_err(DeviceSelectorError::Compile);
        }
        budget.spend(bytes * COMPILE);
        if known.by_text.len() >= SELECTORS_MAX {
            known.by_text.clear();
        }
        let id = known.next;
        known.next += 1;
        let compiled = Selector::new(expression).map(|selector| CompiledSelector { id, selector });
        let compiled = compiled.map_err(Arc::new);
        known.by_text.insert(expression.into(), compiled.clone());
        compiled.map_err(DeviceSelectorError::Compile)
    }
}
