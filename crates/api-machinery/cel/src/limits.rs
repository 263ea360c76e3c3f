//! Upstream's limits, in its cost units.

/// Cost limit of one evaluation of an expression.
pub const PER_CALL: u64 = 1_000_000;
/// Total cost limit of all rules of an object, or all expressions of a policy binding.
pub const PER_OBJECT: u64 = 10_000_000;
/// Total cost limit of all `matchConditions` of a webhook or policy binding.
pub const MATCH_CONDITIONS: u64 = 2_500_000;
/// Maximum length of the result of a `messageExpression`, in bytes.
pub const MESSAGE_BYTES: usize = 5 * 1024;
