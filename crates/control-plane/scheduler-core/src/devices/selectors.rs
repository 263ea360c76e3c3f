//! Compiled CEL device selectors, and the cost budget of an allocation.
//!
//! Anyone who can create a claim chooses its expressions, and other pods wait while they are evaluated. All work for a
//! pod's claims, across all nodes, is therefore charged to one budget.

use super::error::{AllocatorError, DeviceSelectorError};
use isopod_cel::device::Selector;
use isopod_cel::{Budget, CompileError, limits};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// What the search for one pod may cost, in units of CEL: less than a second. What selectors say of devices is
/// remembered, so that a cluster for which that is too little is looked through in several attempts.
pub(super) const COST_MAX: u64 = 10 * limits::PER_CALL;
/// What compiling costs for each byte of an expression.
const COMPILE: u64 = 10;
/// Bytes of an expression that are compared for one unit.
const COMPARED: u64 = 64;
/// Compiled selectors that are kept; there are as many as classes and templates that differ.
const SELECTORS_MAX: usize = 1000;

/// Pays for a step of the search, or ends it.
pub(super) fn spend(budget: &mut Budget, cost: u64) -> Result<(), AllocatorError> {
    budget.spend(cost);
    if budget.left() == 0 { Err(AllocatorError::TimedOut) } else { Ok(()) }
}

/// A compiled selector.
#[derive(Clone, Debug)]
pub(super) struct CompiledSelector {
    /// Stands for the expression, which may be long.
    pub(super) id: u64,
    pub(super) selector: Selector,
}

#[derive(Debug, Default)]
struct SelectorCache {
    by_text: HashMap<Box<str>, Result<CompiledSelector, Arc<CompileError>>>,
    next: u64,
}

/// The selectors that were asked for last.
#[derive(Debug, Default)]
pub(super) struct Selectors(Mutex<SelectorCache>);

impl Selectors {
    /// The selector of an expression, or what is wrong with it. May overdraw the budget once.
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
