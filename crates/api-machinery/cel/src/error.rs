//! Why an evaluation produces no value.

use crate::authorization::Check;

/// An error from evaluating an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// A runtime error, with upstream's message.
    #[error("{0}")]
    Failed(String),
    /// The cost limit is exceeded.
    #[error("operation cancelled: actual cost limit exceeded")]
    OverBudget,
    /// The expression needs an authorization decision. The caller obtains it, stores it for
    /// [`Variables::authorized`](crate::Variables::authorized), and evaluates again with the original budget.
    #[error("an authorization decision is required")]
    NeedsAuthorization(Box<Check>),
}
