//! Nodes, volumes, addresses, quotas and garbage collection.

use super::Check;

pub(super) fn all() -> Vec<Box<dyn Check>> {
    Vec::new()
}
