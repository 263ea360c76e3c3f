//! Interns topology domains as integers, so that thousands of nodes can be grouped without comparing labels.
//!
//! A domain is a value of a topology key; a node is in at most one domain of each key in use. The numbers of empty
//! domains are reused.

use crate::NodeInfo;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The number of a domain among those of its key.
pub type Domain = u32;

/// Stands for a node that lacks the label.
const NONE: Domain = Domain::MAX;

#[derive(Debug, Default)]
struct Key {
    label: String,
    /// The reference count; zero marks a free slot.
    users: usize,
    /// The domain of each node, by node index.
    domains: Vec<Domain>,
    numbers: HashMap<Arc<str>, Domain>,
    names: Vec<Arc<str>>,
    /// How many nodes are in each domain.
    nodes: Vec<u32>,
    free: Vec<Domain>,
}

impl Key {
    fn enter(&mut self, labels: &BTreeMap<String, String>) -> Domain {
        let Some(value) = labels.get(&self.label) else { return NONE };
        let domain = self.numbers.get(value.as_str()).copied().unwrap_or_else(|| {
            let name: Arc<str> = value.as_str().into();
            let domain = self.free.pop().unwrap_or_else(|| {
                self.nodes.push(0);
                self.names.push(name.clone());
                Domain::try_from(self.nodes.len() - 1).expect("fewer domains than nodes")
            });
            self.names[domain as usize] = name.clone();
            self.numbers.insert(name, domain);
            domain
        });
        self.nodes[domain as usize] += 1;
        domain
    }
    fn leave(&mut self, domain: Domain) {
        let Some(nodes) = self.nodes.get_mut(domain as usize) else { return };
        *nodes -= 1;
        if *nodes == 0 {
            self.numbers.remove(&self.names[domain as usize]);
            self.free.push(domain);
        }
    }
}

/// The keys by which pods are counted.
#[derive(Debug, Default)]
pub struct Topology(Vec<Key>);

impl Topology {
    /// Takes a reference to a key, and returns its number.
    pub(crate) fn acquire(&mut self, label: &str, nodes: &[NodeInfo]) -> usize {
        if let Some(at) = self.0.iter().position(|key| key.users > 0 && key.label == label) {
            self.0[at].users += 1;
            return at;
        }
        let at = self.0.iter().position(|key| key.users == 0).unwrap_or_else(|| {
            self.0.push(Key::default());
            self.0.len() - 1
        });
        let mut key = Key { label: label.to_owned(), users: 1, ..Key::default() };
        key.domains = nodes.iter().map(|node| key.enter(&node.labels)).collect();
        self.0[at] = key;
        at
    }
    /// Ends the use of a key.
    pub(crate) fn release(&mut self, key: usize) {
        self.0[key].users -= 1;
        if self.0[key].users == 0 {
            self.0[key] = Key::default();
        }
    }
    /// Domains of all nodes by a key.
    pub(crate) fn of(&self, key: usize) -> NodeDomains<'_> {
        NodeDomains(&self.0[key].domains)
    }
    /// Appends a node.
    pub(crate) fn add(&mut self, node: &NodeInfo) {
        for key in self.0.iter_mut().filter(|key| key.users > 0) {
            let domain = key.enter(&node.labels);
            key.domains.push(domain);
        }
    }
    /// Labels of a node changed.
    pub(crate) fn change(&mut self, node: &NodeInfo) {
        for key in self.0.iter_mut().filter(|key| key.users > 0) {
            // Enter the new domain first, so that an unchanged domain keeps its number.
            let domain = key.enter(&node.labels);
            let was = std::mem::replace(&mut key.domains[node.place], domain);
            key.leave(was);
        }
    }
    /// Removes a node. The last node takes its index.
    pub(crate) fn remove(&mut self, place: usize) {
        for key in self.0.iter_mut().filter(|key| key.users > 0) {
            let was = key.domains.swap_remove(place);
            key.leave(was);
        }
    }
    /// Names of a key's domains, by their numbers.
    pub fn names(&self, key: usize) -> impl Iterator<Item = (&str, Domain)> {
        self.0[key].numbers.iter().map(|(name, number)| (&**name, *number))
    }
}

/// Which domain each node is in.
#[derive(Clone, Copy, Debug)]
pub struct NodeDomains<'a>(&'a [Domain]);

impl NodeDomains<'_> {
    /// The domain of a node; `None` if it lacks the label.
    pub fn domain(&self, node: &NodeInfo) -> Option<Domain> {
        self.0.get(node.place).copied().filter(|domain| *domain != NONE)
    }
}
