//! A sandbox that the node cannot create.

use crate::Step;
use crate::workloads::case::Case;
use crate::workloads::text::quote;

pub(super) fn explain(case: &Case, reported: &str) -> Step {
    case.problem(
        "SandboxFailed",
        format!("the pod's sandbox cannot be created: {}", quote(reported)),
        "if the error names no field of the pod, run `isopod status` on the node",
    )
}
