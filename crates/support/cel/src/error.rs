//! Why an evaluation produces no value.

use crate::authorization::Check;

/// An error from evaluating an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// It failed; the text is upstream's.
    #[error("{0}")]
    Failed(String),
    /// It would cost more than it may.
    #[error("operation cancelled: actual cost limit exceeded")]
    OverBudget,
    /// The expression asks the authorisers: the caller asks them, remembers the answer for [`Variables::authorized`],
    /// and evaluates again, with the budget as it was before.
    #[error("the authorisers are to be asked")]
    Asks(Box<Check>),
}
