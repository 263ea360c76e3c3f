//! An immutable table of the served resources. A change replaces the table, so each request sees one consistent API.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use isopod_api::facts::{self, Name};

use super::{Resource, Stored};
use crate::version::priority;

type NameMap<T> = HashMap<Name, T>;

/// All served resources.
#[derive(Debug, Default)]
pub struct Served {
    resources: NameMap<NameMap<NameMap<Arc<Resource>>>>,
    stored: NameMap<NameMap<Arc<Stored>>>,
    ordered: Vec<Arc<Resource>>,
    /// Storage versions of CRDs that only the server itself uses.
    pub(super) unserved: Vec<Arc<Resource>>,
    groups: Vec<Group>,
    edition: u64,
}

/// A served API group.
#[derive(Debug, Clone)]
pub struct Group {
    /// Its name; empty for the core group.
    pub name: Name,
    /// Its served versions, the preferred one first.
    pub versions: Vec<Name>,
}

impl Served {
    /// A table of these resources. `edition` is greater than that of the table before.
    pub(super) fn new(edition: u64, resources: Vec<Arc<Resource>>) -> Served {
        let is_served =
            |resource: &Arc<Resource>| resource.form.definition().is_none_or(|version| version.served);
        let (mut ordered, unserved): (Vec<_>, Vec<_>) = resources.into_iter().partition(is_served);
        let mut groups: Vec<Group> = Vec::new();
        let mut places: HashMap<Name, usize> = HashMap::new();
        for resource in &ordered {
            let (name, version) = (&resource.facts.group, &resource.facts.version);
            let place = *places.entry(name.clone()).or_insert_with(|| {
                groups.push(Group { name: name.clone(), versions: Vec::new() });
                groups.len() - 1
            });
            if !groups[place].versions.contains(version) {
                groups[place].versions.push(version.clone());
            }
        }
        for group in &mut groups {
            let known = facts::builtin().groups().iter().find(|known| known.name == group.name);
            let rank = |version: &str| {
                known
                    .and_then(|known| known.versions.iter().position(|v| *v == version))
                    .unwrap_or(usize::MAX)
            };
            group.versions.sort_by_cached_key(|version| (rank(version), Reverse(priority(version))));
        }
        // Built-in groups first, as upstream ranks them; then those that users add, by name.
        let rank = |name: &str| {
            let groups = facts::builtin().groups();
            groups.iter().position(|known| known.name == name).unwrap_or(groups.len())
        };
        groups.sort_by_cached_key(|group| (rank(&group.name), group.name.clone()));
        let order: HashMap<&Name, usize> = groups.iter().enumerate().map(|(at, g)| (&g.name, at)).collect();
        ordered.sort_by_key(|resource| order[&resource.facts.group]);
        let mut served = Served { groups, edition, unserved, ..Served::default() };
        for resource in &ordered {
            let facts = &resource.facts;
            let versions = served.resources.entry(facts.group.clone()).or_default();
            // What is built in cannot be replaced.
            let plurals = versions.entry(facts.version.clone()).or_default();
            plurals.entry(facts.plural.clone()).or_insert_with(|| Arc::clone(resource));
            for group in [&facts.group, &facts.storage_group] {
                let stored = served.stored.entry(group.clone()).or_default();
                stored.entry(facts.plural.clone()).or_insert_with(|| Arc::clone(&resource.stored));
            }
        }
        served.ordered = ordered;
        served
    }

    /// Looks up a resource by group, version and plural.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.resources.get(group)?.get(version)?.get(plural)
    }

    /// All resources, in the order of discovery.
    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.ordered
    }

    /// The storage of a resource, whatever the version.
    pub fn stored(&self, group: &str, plural: &str) -> Option<&Arc<Stored>> {
        self.stored.get(group)?.get(plural)
    }

    /// The table's generation, for invalidating derived data.
    pub fn edition(&self) -> u64 {
        self.edition
    }

    /// All groups, in the order of discovery.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// A group.
    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }
}

/// Whether a resource is part of Kubernetes itself.
pub(super) fn is_built_in(resource: &Resource) -> bool {
    let facts = &resource.facts;
    resource.form.definition().is_none()
        && facts::builtin().resource(&facts.group, &facts.version, &facts.plural).is_some()
}
