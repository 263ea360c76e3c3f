//! An atomic change of kube-proxy's tables.

use crate::TABLE;
use crate::input::{Family, Protocol};
use crate::model::{Key, Value};
use isopod_nftables::{Element, Script};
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

    fn element(&self) -> Element {
        match self {
            Self::Add(key, value) => Element { key: key.fields(), data: value.data() },
            Self::Delete(key) => Element::member(key.fields()),
        }
    }
}

/// Changes that are applied together or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transaction {
    /// Commands that make tables, sets, chains and rules. They come before the elements.
    pub structure: Script,
    /// Changes of elements, in order.
    pub elements: Vec<Change>,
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

    /// All its commands.
    #[must_use]
    pub fn script(&self) -> Script {
        let mut script = self.structure.clone();
        write_elements(&mut script, &self.elements);
        script
    }
}

/// Writes changes of elements, one command for each run that concerns one set.
pub fn write_elements(script: &mut Script, changes: &[Change]) {
    let place =
        |change: &Change| (matches!(change, Change::Add(..)), change.key().family(), change.key().set());
    for run in changes.chunk_by(|a, b| place(a) == place(b)) {
        let (is_add, family, set) = place(&run[0]);
        let (mut table, elements) = (script.table(family, TABLE), run.iter().map(Change::element).collect());
        if is_add { table.add_elements(set, elements) } else { table.delete_elements(set, elements) }
    }
}
