//! A node's ruleset state: the API objects, what the kernel has, and the transactions that sync the two.
//!
//! Invariant: once every [`Changes`] has been applied in order, the kernel has a chain for each address of each
//! isolated local pod, and no other. After a failure, [`Ruleset::forget`] forces a full resync, which replaces
//! the whole table, so an isolated pod is never exposed in between.

use crate::TABLE;
use crate::group::{Group, Kind, Labels, NamespacedPod};
use crate::input::Pod;
use crate::policy::{Direction, Policy};
use crate::script::{self, Chain, ITSELF, Removal, Rules};
use isopod_api::view::networking::NetworkPolicy;
use isopod_nftables::Family;
use isopod_nftables::{Script, Statement};
use std::collections::{BTreeMap, BTreeSet};

/// Namespace and name.
pub type Key = (String, String);

/// The transactions to apply, in order. Each may be empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Applies set members and everything except changed policies, whose new rules it only creates.
    pub script: Script,
    /// Switches the changed policies to their new rules.
    pub switch: Script,
    /// Removes what is no longer referenced.
    pub sweep: Script,
}

/// The rules for the pods of a node. See the module's page for the invariant.
pub struct Ruleset {
    families: Vec<Family>,
    namespaces: BTreeMap<String, Labels>,
    pods: BTreeMap<Key, Pod>,
    /// Those of `pods` that run on this node.
    local: BTreeSet<Key>,
    policies: BTreeMap<Key, Policy>,
    /// What the rules of isolated pods refer to.
    groups: BTreeMap<Kind, Group>,
    /// Whether anything was set since the last changes.
    changed: bool,
    /// What the kernel holds, if that is known.
    held: Option<Rules>,
    /// The last number assigned to a policy or group.
    number: u32,
}

/// Everything of one namespace.
fn within<'a, T>(map: &'a BTreeMap<Key, T>, namespace: &str) -> impl Iterator<Item = (&'a Key, &'a T)> {
    let namespace = namespace.to_owned();
    map.range((namespace.clone(), String::new())..).take_while(move |(key, _)| key.0 == namespace)
}

impl Ruleset {
    /// A ruleset for these IP families, and for any other in which a local pod gets an address, as from a CNI plugin.
    #[must_use]
    pub fn new(families: Vec<Family>) -> Self {
        Self {
            families,
            namespaces: BTreeMap::new(),
            pods: BTreeMap::new(),
            local: BTreeSet::new(),
            policies: BTreeMap::new(),
            groups: BTreeMap::new(),
            changed: true,
            held: None,
            number: 0,
        }
    }

    /// Adds, updates or (with `None`) removes a policy.
    pub fn set_policy(&mut self, key: Key, policy: Option<&NetworkPolicy>) {
        self.changed = true;
        match policy {
            None => drop(self.policies.remove(&key)),
            Some(policy) => {
                let number = match self.policies.get(&key) {
                    Some(known) => known.number,
                    None => next(&mut self.number),
                };
                let mut policy = Policy::new(&key.0, policy, number);
                if let Some(known) = self.policies.get(&key) {
                    policy.version =
                        if known.is_equivalent(&policy) { known.version } else { next(&mut self.number) };
                }
                self.policies.insert(key, policy);
            }
        }
    }

    /// Sets the labels of a namespace, or removes it with `None`.
    pub fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        let old = self.namespaces.remove(name);
        if old == labels {
            self.namespaces.extend(labels.map(|labels| (name.to_owned(), labels)));
            return;
        }
        self.changed = true;
        for (_, pod) in within(&self.pods, name) {
            let placed = |labels| NamespacedPod { namespace: name, labels, pod };
            for group in self.groups.values_mut() {
                group.replace(Some(&placed(old.as_ref())), Some(&placed(labels.as_ref())));
            }
        }
        self.namespaces.extend(labels.map(|labels| (name.to_owned(), labels)));
    }

    /// Adds or updates a pod. `None` if it was deleted or policies do not apply to it.
    pub fn set_pod(&mut self, key: Key, pod: Option<Pod>) {
        let old = self.pods.remove(&key);
        if old != pod {
            self.changed = true;
            let labels = self.namespaces.get(&key.0);
            let placed = |pod| NamespacedPod { namespace: &key.0, labels, pod };
            let (before, after) = (old.as_ref().map(placed), pod.as_ref().map(placed));
            for group in self.groups.values_mut() {
                group.replace(before.as_ref(), after.as_ref());
            }
        }
        if let Some(pod) = pod.as_ref().filter(|pod| pod.local) {
            self.local.insert(key.clone());
            for family in pod.ips.iter().map(|ip| Family::of(*ip)) {
                if !self.families.contains(&family) {
                    self.families.push(family);
                    self.forget();
                }
            }
        } else {
            self.local.remove(&key);
        }
        self.pods.extend(pod.map(|pod| (key, pod)));
    }

    /// The pods of this node that a policy isolates.
    #[must_use]
    pub fn isolated(&self) -> BTreeSet<&Key> {
        isolation(&self.local, &self.pods, &self.policies).into_iter().map(|one| one.key).collect()
    }

    /// Discards the known kernel state, so that the next changes are a full resync.
    pub fn forget(&mut self) {
        self.held = None;
    }

    /// Whether the kernel should have a table, as of the last [`take_changes`](Self::take_changes).
    #[must_use]
    pub fn has_table(&self) -> bool {
        self.held.as_ref().is_some_and(|held| !held.chains.is_empty())
    }

    /// Takes the pending changes for the kernel.
    pub fn take_changes(&mut self) -> Changes {
        if !std::mem::take(&mut self.changed) && self.held.is_some() {
            return Changes::default();
        }
        let isolated = isolation(&self.local, &self.pods, &self.policies);
        let mut needed: BTreeSet<&Kind> = BTreeSet::new();
        let mut active: BTreeMap<(Direction, u32), (&Key, &Policy)> = BTreeMap::new();
        for one in &isolated {
            for (key, policy) in &one.policies {
                if active.insert((one.direction, policy.number), (*key, *policy)).is_none() {
                    needed.extend(policy.groups(one.direction));
                }
            }
        }
        let unused: Vec<Group> =
            self.groups.extract_if(.., |kind, _| !needed.contains(kind)).map(|(_, g)| g).collect();
        for kind in needed {
            if !self.groups.contains_key(kind) {
                let mut group = Group::new(kind, next(&mut self.number));
                for ((namespace, _), pod) in &self.pods {
                    group.replace(
                        None,
                        Some(&NamespacedPod { namespace, labels: self.namespaces.get(namespace), pod }),
                    );
                }
                self.groups.insert(kind.clone(), group);
            }
        }
        let rules = rules(&self.families, &isolated, &active, &self.groups);
        let mut changes = Changes::default();
        let old = self.held.take();
        match old {
            Some(old) if !old.chains.is_empty() && !rules.chains.is_empty() => {
                for group in self.groups.values_mut() {
                    change_group(&mut changes.script, &self.families, group);
                }
                let mut gone = script::difference(&mut changes, &old, &rules);
                for group in unused {
                    gone.extend(self.families.iter().map(|f| (*f, Removal::Set(group.name()))));
                }
                changes.sweep = script::sweep(&gone);
            }
            Some(old) if old.chains.is_empty() && rules.chains.is_empty() => {}
            // No pod is isolated: remove the table, so that a node without policies has no overhead.
            _ if rules.chains.is_empty() => {
                self.families.iter().for_each(|f| changes.script.table(*f, TABLE).remove());
            }
            _ => {
                self.families.iter().for_each(|f| script::skeleton(&mut changes.script, *f));
                for group in self.groups.values_mut() {
                    self.families.iter().for_each(|f| script::group(&mut changes.script, *f, group));
                    group.take_changes();
                }
                script::difference(&mut changes, &Rules::default(), &rules);
            }
        }
        self.held = Some(rules);
        changes
    }
}

fn next(number: &mut u32) -> u32 {
    *number += 1;
    *number
}

/// Writes what changed in a group, or all of it if it is new to the kernel.
fn change_group(out: &mut Script, families: &[Family], group: &mut Group) {
    let Some((deleted, added)) = group.take_changes() else {
        return families.iter().for_each(|f| script::group(out, *f, group));
    };
    for family in families {
        let mut table = out.table(*family, TABLE);
        table.delete_elements(&group.name(), script::members(*family, &deleted));
        table.add_elements(&group.name(), script::members(*family, &added));
    }
}

/// A pod of this node that policies isolate in one direction.
struct IsolatedPod<'a> {
    key: &'a Key,
    pod: &'a Pod,
    direction: Direction,
    policies: Vec<(&'a Key, &'a Policy)>,
}

fn isolation<'a>(
    local: &'a BTreeSet<Key>,
    pods: &'a BTreeMap<Key, Pod>,
    policies: &'a BTreeMap<Key, Policy>,
) -> Vec<IsolatedPod<'a>> {
    let mut out = Vec::new();
    for key in local {
        debug_assert!(pods.get(key).is_some_and(|pod| pod.local), "the index has only this node's pods");
        let Some(pod) = pods.get(key) else { continue };
        for direction in Direction::ALL {
            let selecting = within(policies, &key.0).filter(|(_, p)| p.isolates(&pod.labels, direction));
            let policies: Vec<_> = selecting.collect();
            if !policies.is_empty() {
                out.push(IsolatedPod { key, pod, direction, policies });
            }
        }
    }
    out
}

fn rules(
    families: &[Family],
    isolated: &[IsolatedPod<'_>],
    active: &BTreeMap<(Direction, u32), (&Key, &Policy)>,
    groups: &BTreeMap<Kind, Group>,
) -> Rules {
    let mut rules = Rules::default();
    for one in isolated {
        for ip in &one.pod.ips {
            let family = Family::of(*ip);
            let to = if one.direction == Direction::Ingress { "to" } else { "from" };
            // Colons cannot be in a name.
            let name = format!("{to}-{ip}").replace(':', "_");
            let mut lines: Vec<_> =
                one.policies.iter().map(|(_, p)| vec![Statement::jump(&p.chain(one.direction))]).collect();
            lines.push(vec![Statement::DROP]);
            rules.elements.insert((script::map(one.direction), *ip), Some(name.clone()));
            rules.elements.insert((ITSELF, *ip), None);
            let comment = format!("{}/{}", one.key.0, one.key.1);
            rules.chains.insert((family, name), Chain { comment, lines });
        }
    }
    if rules.chains.is_empty() {
        return rules;
    }
    let name = |kind: &Kind| {
        debug_assert!(groups.contains_key(kind), "every set that a rule refers to exists");
        groups.get(kind).map(Group::name).unwrap_or_default()
    };
    for ((direction, _), (key, policy)) in active {
        for family in families {
            let (chain, body) = (policy.chain(*direction), policy.body(*direction));
            let leads = vec![vec![Statement::jump(&body)]];
            for (name, lines) in [(chain, leads), (body, policy.lines(*direction, *family, &name))] {
                let comment = format!("{}/{}", key.0, key.1);
                rules.chains.insert((*family, name), Chain { comment, lines });
            }
        }
    }
    rules
}
