//! A compiled expression.

use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use crate::check::Checked;
use crate::plan::Plan;
use crate::syntax::{Expr, Kind};
use crate::value::Fault;
use crate::work::Effort;
use crate::{CostRange, EvaluationError, Sizes, Type, Value, Variables, estimate, evaluate, limits};

/// A compiled expression; cheap to clone.
#[derive(Clone)]
pub struct Program {
    plan: Arc<Plan>,
    result: Type,
    height: u16,
    /// The syntax tree, needed only for cost estimates.
    checked: Option<Arc<Checked>>,
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an expression that gives {}", self.result)
    }
}

/// The remaining cost budget. Evaluations that share a budget also share its memory and time limits.
#[derive(Debug)]
pub struct Budget {
    left: u64,
    effort: Rc<Effort>,
}

impl Budget {
    /// A budget in upstream's units; see [`crate::limits`].
    pub fn new(limit: u64) -> Budget {
        Budget { left: limit, effort: Rc::default() }
    }

    /// A nested budget with its own cost limit, which shares this budget's memory and time limits.
    #[must_use]
    pub fn within(&self, limit: u64) -> Budget {
        Budget { left: limit, effort: Rc::clone(&self.effort) }
    }

    /// The remaining cost.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Deducts an external cost, and returns whether the budget covered it.
    pub fn spend(&mut self, cost: u64) -> bool {
        let enough = cost <= self.left;
        self.left = self.left.saturating_sub(cost);
        enough
    }
}

impl Program {
    pub(crate) fn new(plan: Plan, result: Type, checked: Checked) -> Program {
        Program { plan: plan.into(), result, height: checked.root.height, checked: Some(checked.into()) }
    }

    /// The depth of the expression tree, which determines the stack use of evaluation.
    pub fn height(&self) -> u16 {
        self.height
    }

    /// Whether the result can depend on a field of a variable. Conservatively true if unsure, or if the program is
    /// [settled](Program::settled).
    pub fn reads(&self, variable: &str, field: &str) -> bool {
        self.checked.as_ref().is_none_or(|checked| reads(&checked.root, variable, field))
    }

    /// Type of the result.
    pub fn result(&self) -> &Type {
        &self.result
    }

    /// Whether the expression references a variable.
    pub fn names(&self, variable: &str) -> bool {
        self.plan.variables.iter().any(|name| **name == *variable)
    }

    /// Upstream's estimate of the cost of one evaluation.
    pub fn cost(&self, sizes: &dyn Sizes) -> CostRange {
        self.checked.as_ref().map_or(CostRange::UNKNOWN, |checked| estimate::cost(checked, sizes))
    }

    /// Drops the data that only [`Program::cost`] needs, after which no estimate is available.
    #[must_use]
    pub fn settled(self) -> Program {
        Program { checked: None, ..self }
    }

    /// Evaluates the expression. One evaluation costs [`limits::PER_CALL`] at most, whatever the budget.
    ///
    /// # Errors
    /// See [`EvaluationError`].
    pub fn evaluate<'v>(
        &self,
        variables: &'v dyn Variables,
        budget: &mut Budget,
    ) -> Result<Value<'v>, EvaluationError> {
        let limit = budget.left().min(limits::PER_CALL);
        let (result, cost) = evaluate::evaluate(&self.plan, variables, limit, &budget.effort);
        budget.spend(cost);
        result.map_err(Fault::into_error)
    }
}

fn reads(of: &Expr, variable: &str, field: &str) -> bool {
    let is_variable =
        |of: &Expr| matches!(&of.kind, Kind::Ident(name) if name.trim_start_matches('.') == variable);
    match &of.kind {
        Kind::Select { of, field: read, .. } if is_variable(of) => **read == *field,
        _ if is_variable(of) => true,
        kind => {
            let mut found = false;
            kind.each(&mut |below| found = found || reads(below, variable, field));
            found
        }
    }
}
