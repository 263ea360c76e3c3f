//! Evaluation failures that are subject to a policy's `failurePolicy`.

use isopod_api::patch::PatchError;
use isopod_cel::{CompileError, EvaluationError, TypeNameMismatch};

use crate::managedfields::OverlayError;

/// Prefix of the error that a client gets when its own patch fails.
const PATCH_ERROR_PREFIX: &str = "the server rejected our request due to an error in our request: ";

/// Why an expression, a match condition or a mutation failed, with upstream's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PolicyError {
    #[error("compilation error: {0}")]
    Compile(CompileError),
    #[error("expression '{expression}' resulted in error: {source}")]
    Evaluation { expression: String, source: EvaluationError },
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OverBudget,
    #[error("composited variable {name:?} fails to compile: {source}")]
    VariableCompile { name: String, source: CompileError },
    #[error("composited variable {name:?} fails to evaluate: {source}")]
    VariableEvaluation { name: String, source: EvaluationError },
    #[error("[{}]", joined(.0))]
    Conditions(Vec<PolicyError>),
    #[error(transparent)]
    MutationCompile(CompileError),
    #[error("the expression evaluated to a value that has no form in JSON")]
    NotJson,
    #[error("type mismatch: {0}")]
    TypeName(TypeNameMismatch),
    #[error("JSON Patch: {}", .0.to_string().trim_start_matches(PATCH_ERROR_PREFIX))]
    JsonPatch(PatchError),
    #[error("error applying patch: {0}")]
    Apply(OverlayError),
}

fn joined(errors: &[PolicyError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
