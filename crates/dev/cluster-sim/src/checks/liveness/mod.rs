//! What workloads must reach.

use super::Check;

pub(super) fn all() -> Vec<Box<dyn Check>> {
    Vec::new()
}
