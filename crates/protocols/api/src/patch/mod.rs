//! Patches: JSON patch (RFC 6902), JSON merge patch (RFC 7386) and Kubernetes' strategic merge patch.

mod json;
mod merge;
mod strategic;

use crate::Value;

pub use json::{json_patch, json_patch_operations};
pub use merge::merge_patch;
pub use strategic::strategic_merge_patch;

/// Why a patch could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch itself is malformed; a client gets 400.
    #[error("{0}")]
    Malformed(String),
    /// The patch does not fit the document; a client gets 422.
    #[error("{0}")]
    Unprocessable(String),
    /// The `test` operation on this path found another value; a client gets 422.
    #[error(
        "the server rejected our request due to an error in our request: testing value {0} failed: test failed"
    )]
    TestFailed(String),
}

/// The part of a strategic merge patch that replaces a list, which would otherwise be merged by key.
pub fn replacing_list(list: &Value) -> Value {
    let mut items = vec![crate::json!({"$patch": "replace"})];
    items.extend(list.as_array().into_iter().flatten().cloned());
    Value::Array(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacing_list_begins_with_the_directive() {
        let want = crate::json!([{"$patch": "replace"}, {"ip": "::1"}]);
        assert_eq!(replacing_list(&crate::json!([{"ip": "::1"}])), want);
    }
}
