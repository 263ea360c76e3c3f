//! A routing table that is updated incrementally, one Ingress at a time.

use crate::ingress::{self, Summary};
use crate::item::Item;
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::table::{Builder, Table};
use crate::warning::Warning;

/// Unreferenced Services stay in the table until it has this many more than twice its initial number.
const UNREFERENCED_MAX: usize = 1024;

/// A routing table that can be updated incrementally.
pub struct Draft {
    builder: Builder,
    summary: Summary,
    backends_max: usize,
}

impl std::fmt::Debug for Draft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Draft").finish_non_exhaustive()
    }
}

impl Draft {
    pub(crate) fn new(builder: Builder, summary: Summary) -> Self {
        let backends_max = builder.table.backends.len() * 2 + UNREFERENCED_MAX;
        Self { builder, summary, backends_max }
    }

    /// The table as it is now.
    #[must_use]
    pub fn table(&self) -> Table {
        let table = &self.builder.table;
        debug_assert!(
            table.tcp.keys().all(|port| !table.plain.contains_key(port) && !table.secure.contains_key(port)),
            "a port serves either TCP or HTTP and TLS"
        );
        table.clone()
    }

    /// Updates the table for an Ingress that changed from `old` to `new`, and returns its status and warnings. Reads
    /// the IngressClasses and addresses of `world`, which must be unchanged. `None` if a full
    /// [evaluation](crate::evaluate) is needed.
    pub fn change(
        &mut self,
        old: Option<Item<'_>>,
        new: Option<Item<'_>>,
        world: &ClusterObjects<'_>,
        lookup: &dyn Lookup,
    ) -> Option<(Vec<Status>, Vec<Warning>)> {
        if self.builder.table.backends.len() > self.backends_max {
            return None;
        }
        ingress::change((old, new), world, lookup, &mut self.builder, &mut self.summary)
    }
}
