//! The variables that a policy's expressions see, and the results of evaluating them.
//!
//! Policy variables are evaluated on first use and cached for the lifetime of the scope. Their cost is charged to the
//! budget of the expression that first used them.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;

use isopod_api::Value;
use isopod_cel::{
    Budget, Check, CheckTarget, Decision, EvaluationError, Fields, Value as Cel, Variables, limits,
};

use super::compiler::Expression;
use super::error::PolicyError;

/// Decisions for the authorization checks that expressions have made so far.
pub type AuthorizationDecisions = HashMap<Check, Decision>;

/// A request as expressions see it.
#[derive(Debug, Clone, Copy)]
pub struct PolicyInput<'a> {
    /// `object`, in the version that the policy matched; null for a delete.
    pub object: &'a Value,
    /// `oldObject`; null for a create.
    pub old: &'a Value,
    /// `request`: an AdmissionRequest without the objects.
    pub request: &'a Value,
    /// `namespaceObject`; null for cluster-scoped objects.
    pub namespace: &'a Value,
    /// `params`; null if there are none.
    pub params: &'a Value,
    /// The target of `authorizer.requestResource`.
    pub resource: &'a CheckTarget,
    /// The authorization decisions obtained so far.
    pub answers: &'a AuthorizationDecisions,
}

/// Why the evaluation of a policy stopped early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stop {
    /// The cost budget is exhausted.
    OverBudget,
    /// This authorization check must be answered first.
    NeedsAuthorization(Box<Check>),
}

/// Maximum total tree height of nested evaluations, as when variables reference variables. It fits a thread's stack
/// even in unoptimized builds.
const HEIGHT_MAX: u32 = 600;
/// The overhead of one nested evaluation, in the same unit.
const HEIGHT_OF_CALL: u32 = 5;

/// A variable of a policy.
#[derive(Debug, Clone)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) expression: Expression,
}

/// The variables of a policy for one request.
pub(super) struct Scope<'s> {
    seen: PolicyInput<'s>,
    variables: &'s [Variable],
    values: Vec<OnceCell<Result<Cel<'s>, PolicyError>>>,
    /// A reference to the scope itself, so that a variable's value can borrow for as long as the scope lives.
    whole: Cell<Option<&'s Scope<'s>>>,
    /// The budget of variables, and their cost since it was last charged.
    budget: RefCell<Budget>,
    spent: Cell<u64>,
    /// The total tree height of the expressions being evaluated.
    height: Cell<u32>,
}

impl<'s> Scope<'s> {
    pub(super) fn new(seen: PolicyInput<'s>, variables: &'s [Variable]) -> Scope<'s> {
        let values = variables.iter().map(|_| OnceCell::new()).collect();
        let (whole, spent, height) = Default::default();
        Scope { seen, variables, values, whole, budget: Budget::new(0).into(), spent, height }
    }

    /// Evaluates an expression. The inner error is subject to the failure policy.
    pub(super) fn evaluate(
        &'s self,
        expression: &'s Expression,
        budget: &mut Budget,
    ) -> Result<Result<Cel<'s>, PolicyError>, Stop> {
        self.whole.set(Some(self));
        let program = match &expression.program {
            Ok(program) => program,
            Err(error) => return Ok(Err(PolicyError::Compile(error.clone()))),
        };
        let before = budget.left();
        self.budget.replace(budget.within(before));
        self.height.set(u32::from(program.height()));
        let result = program.evaluate(self, budget);
        if let Err(EvaluationError::NeedsAuthorization(check)) = result {
            return Err(Stop::NeedsAuthorization(check));
        }
        let is_spent = matches!(result, Err(EvaluationError::OverBudget)) && before <= limits::PER_CALL;
        if is_spent || !budget.spend(self.spent.take()) {
            return Err(Stop::OverBudget);
        }
        let failed = |source| PolicyError::Evaluation { expression: expression.source.clone(), source };
        Ok(result.map_err(failed))
    }

    /// The value of a variable.
    fn variable(&'s self, at: usize) -> Result<Cel<'s>, EvaluationError> {
        let failed = |error: PolicyError| EvaluationError::Failed(error.to_string());
        if let Some(kept) = self.values[at].get() {
            return kept.clone().map_err(failed);
        }
        let Variable { name, expression } = &self.variables[at];
        let result = match &expression.program {
            Err(error) => Err(PolicyError::VariableCompile { name: name.clone(), source: error.clone() }),
            Ok(program) => {
                let around = self.height.get();
                let height = around + u32::from(program.height()) + HEIGHT_OF_CALL;
                if height > HEIGHT_MAX {
                    return Err(EvaluationError::OverBudget);
                }
                let whole = self.budget.borrow();
                let before = whole.left().saturating_sub(self.spent.get());
                let mut budget = whole.within(before);
                drop(whole);
                self.height.set(height);
                let result = program.evaluate(self, &mut budget);
                self.height.set(around);
                if let Err(EvaluationError::NeedsAuthorization(check)) = result {
                    return Err(EvaluationError::NeedsAuthorization(check));
                }
                self.spent.set(self.spent.get() + before - budget.left());
                result.map_err(|source| PolicyError::VariableEvaluation { name: name.clone(), source })
            }
        };
        self.values[at].get_or_init(|| result).clone().map_err(failed)
    }
}

impl Variables for Scope<'_> {
    fn get(&self, name: &str) -> Option<Cel<'_>> {
        Some(match name {
            "object" => self.seen.object.into(),
            "oldObject" => self.seen.old.into(),
            "request" => self.seen.request.into(),
            "namespaceObject" => self.seen.namespace.into(),
            "params" => self.seen.params.into(),
            "variables" => Cel::Lazy(self),
            "authorizer" => Cel::authorizer(),
            "authorizer.requestResource" => Cel::resource_check(self.seen.resource.clone()),
            _ => return None,
        })
    }

    fn authorized(&self, check: &Check) -> Option<Decision> {
        self.seen.answers.get(check).cloned()
    }
}

impl Fields for Scope<'_> {
    fn field(&self, name: &str) -> Option<Result<Cel<'_>, EvaluationError>> {
        let at = self.variables.iter().position(|variable| variable.name == name)?;
        Some(self.whole.get()?.variable(at))
    }
}
