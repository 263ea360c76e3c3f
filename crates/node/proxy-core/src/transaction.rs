//! An atomic nftables transaction, rendered as `nft` text or as netlink messages.

use crate::chains::AffinityChain;
use crate::input::{Family, Protocol};
use crate::model::{Key, Value};
use crate::{TABLE, netlink, render};
use std::collections::BTreeSet;

/// A change of one element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Adds an element that does not exist yet.
    Add(Key, Value),
    /// Deletes an existing element.
    Delete(Key),
}

impl Change {
    /// The element.
    #[must_use]
    pub fn key(&self) -> &Key {
        let (Self::Add(key, _) | Self::Delete(key)) = self;
        key
    }
}

/// Changes that are applied together or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transaction {
    /// Commands that make tables, sets, chains and rules. They come before the elements.
    pub structure: String,
    /// Changes of elements, in order.
    pub elements: Vec<Change>,
    /// New IPv6 affinity chains, whose rules [`crate::learning::rules`] adds after everything else.
    pub learning: Vec<AffinityChain>,
    /// Whether it replaces the whole ruleset.
    pub full: bool,
    /// The affinity maps that may have entries for removed endpoints.
    pub stale_affinity: BTreeSet<(Family, Protocol)>,
}

impl Transaction {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.structure.is_empty() && self.elements.is_empty()
    }

    /// All of it as a script for `nft -f -`.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = self.structure.clone();
        write_elements(&mut out, &self.elements);
        out
    }

    /// The transaction as one netlink batch. `None` if it changes more than elements.
    #[must_use]
    pub fn messages(&self) -> Option<Vec<u8>> {
        self.structure.is_empty().then(|| netlink::batch(&self.elements))
    }
}

/// Writes changes of elements, one command for each run that concerns one set.
pub(crate) fn write_elements(out: &mut String, changes: &[Change]) {
    let place =
        |change: &Change| (matches!(change, Change::Add(..)), change.key().family(), change.key().set());
    for run in changes.chunk_by(|a, b| place(a) == place(b)) {
        let (add, family, set) = place(&run[0]);
        let verb = if add { "add" } else { "delete" };
        out.extend([verb, " element ", family.word(), " ", TABLE, " ", set]);
        let mut before = " { ";
        for change in run {
            out.push_str(before);
            match change {
                Change::Add(key, value) => render::element(out, key, Some(value)),
                Change::Delete(key) => render::element(out, key, None),
            }
            before = ", ";
        }
        out.push_str(" }\n");
    }
}
