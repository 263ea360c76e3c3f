//! Ruleset state: which Service owns each element, what the kernel has, and the transactions that sync the two.
//!
//! Invariant: after [`Ruleset::render_full`] or every [`Ruleset::take_changes`] has been applied in order, the kernel's
//! elements equal the effective claims. A failed transaction must be followed by `render_full`.
//!
//! Two Services may claim the same address and port, since users choose external IPs. The one whose name sorts first
//! owns all related elements, and the next takes over when it is removed. So no input can make the kernel reject a
//! whole transaction, and no client reaches another Service's endpoints.

use crate::chains::{AffinityChain, Chain, DnatChain};
use crate::claims::Claims;
use crate::frontends::Frontend;
use crate::input::{Family, NodeView, Protocol};
use crate::model::{Key, Port, Tuple, Value};
use crate::plan::{Elements, node_elements};
use crate::transaction::{Change, Transaction};
use crate::{TABLE, render};
use isopod_nftables::Script;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

/// The number of unused balancing chains tolerated before a full resync removes them. They are never deleted
/// individually, since the kernel refuses to delete a chain in the transaction that deletes its last reference.
const IDLE_CHAINS_MAX: usize = 512;

/// Chains are created ahead of need up to this many idle ones: half the limit above, so that one cleanup does not
/// trigger the next.
const AHEAD_CHAINS_MAX: usize = IDLE_CHAINS_MAX / 2;

/// Owner of the elements that belong to the node: sorts before every Service.
const NODE_OWNER: &str = "";

/// Edits the claims on one key.
fn edit<K: Ord, V>(all: &mut BTreeMap<K, Claims<V>>, key: K, edit: impl FnOnce(&mut Option<Claims<V>>)) {
    let mut claims = all.remove(&key);
    edit(&mut claims);
    if let Some(claims) = claims {
        all.insert(key, claims);
    }
}

/// A chain made on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OnDemand {
    // Sorts before the chains that jump to it.
    DnatChain(DnatChain),
    Balance(Chain),
    AffinityChain(AffinityChain),
}

impl OnDemand {
    fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Chain(chain) => Some(Self::Balance(*chain)),
            Value::AffinityChain(learn) => Some(Self::AffinityChain(*learn)),
            _ => None,
        }
    }

    /// The chains that this one jumps to.
    fn leads_to(&self) -> impl Iterator<Item = Self> + use<> {
        let chain = if let Self::Balance(chain) = self { Some(*chain) } else { None };
        chain.into_iter().flat_map(Chain::draws).map(Self::DnatChain)
    }

    fn render(&self, script: &mut Script, view: &NodeView) {
        let (family, name, rules) = match self {
            Self::DnatChain(draw) => (draw.family, draw.to_string(), draw.rules(view)),
            Self::Balance(chain) => (chain.family, chain.to_string(), chain.rules(view)),
            Self::AffinityChain(learn) => (learn.family, learn.to_string(), learn.rules()),
        };
        script.table(family, TABLE).chain(&name, rules);
    }
}

/// The desired ruleset of a node. See the module's page for the invariant.
#[derive(Debug)]
pub struct Ruleset {
    view: NodeView,
    owners: HashMap<Arc<str>, Elements>,
    claims: BTreeMap<Key, Claims<Value>>,
    /// The Services that claim each frontend.
    frontends: BTreeMap<Frontend, Claims<()>>,
    /// Elements changed since the last transaction, with the value the kernel holds.
    touched: BTreeMap<Key, Option<Value>>,
    installed: BTreeSet<OnDemand>,
    /// Number of effective elements that refer to each chain.
    used: BTreeMap<OnDemand, usize>,
}

impl Ruleset {
    /// A ruleset without Services.
    #[must_use]
    pub fn new(view: NodeView) -> Self {
        let mut new = Self {
            owners: HashMap::new(),
            claims: BTreeMap::new(),
            frontends: BTreeMap::new(),
            touched: BTreeMap::new(),
            installed: BTreeSet::new(),
            used: BTreeMap::new(),
            view,
        };
        let node = node_elements(&new.view);
        new.set_owner(NODE_OWNER, node);
        new
    }

    /// What the ruleset knows of the node.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.view
    }

    /// Replaces the elements of a Service. `name` is `namespace/name`.
    pub fn set_service(&mut self, name: &str, elements: Elements) {
        self.set_owner(name, elements);
    }

    /// Removes a Service.
    pub fn remove_service(&mut self, name: &str) {
        self.set_owner(name, Elements::new());
    }

    /// The elements of a Service as last set.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Elements> {
        self.owners.get(name)
    }

    /// Effective elements: what the kernel is to hold.
    pub fn elements(&self) -> impl Iterator<Item = (Key, Value)> + '_ {
        self.claims.iter().filter_map(|(key, claims)| Some((*key, self.in_force(key, claims)?)))
    }

    /// The effective value of an element.
    #[must_use]
    pub fn effective(&self, key: &Key) -> Option<Value> {
        self.claims.get(key).and_then(|claims| self.in_force(key, claims))
    }

    fn in_force(&self, key: &Key, claims: &Claims<Value>) -> Option<Value> {
        let Some(frontend) = key.frontend() else { return claims.effective().map(|(_, value)| *value) };
        let (owner, ()) = self.frontends.get(&frontend)?.effective()?;
        claims.of(owner).copied()
    }

    fn set_owner(&mut self, name: &str, elements: Elements) {
        let (owner, old) = match self.owners.remove_entry(name) {
            Some(entry) => entry,
            None if elements.is_empty() => return,
            None => (Arc::from(name), Elements::new()),
        };
        let frontends =
            |elements: &Elements| elements.keys().filter_map(Key::frontend).collect::<BTreeSet<_>>();
        let (had, has) = (frontends(&old), frontends(&elements));
        // The elements that may change, with their old values: this owner's, and those of other claimants of its
        // frontends.
        let own = old.iter().filter(|(key, value)| elements.get(key) != Some(value)).map(|(key, _)| *key);
        let new = elements.keys().filter(|key| !old.contains_key(key)).copied();
        let mut concerned: BTreeSet<Key> = own.chain(new).collect();
        for frontend in had.symmetric_difference(&has) {
            let rivals = self.frontends.get(frontend).into_iter().flat_map(Claims::owners);
            for rival in rivals.filter_map(|rival| self.owners.get(rival)) {
                concerned.extend(rival.keys().filter(|key| key.frontend() == Some(*frontend)));
            }
        }
        let before: Vec<_> = concerned.into_iter().map(|key| (key, self.effective(&key))).collect();

        for frontend in had.difference(&has) {
            edit(&mut self.frontends, *frontend, |claims| Claims::take(claims, &owner));
        }
        for frontend in has.difference(&had) {
            edit(&mut self.frontends, *frontend, |claims| Claims::put(claims, &owner, ()));
        }
        for (key, _) in &before {
            match elements.get(key) {
                Some(value) => edit(&mut self.claims, *key, |claims| Claims::put(claims, &owner, *value)),
                None => edit(&mut self.claims, *key, |claims| Claims::take(claims, &owner)),
            }
        }
        for (key, before) in before {
            let after = self.effective(&key);
            debug_assert!(
                self.claims.get(&key).and_then(|claims| claims.of(&owner)) == elements.get(&key),
                "a Service claims exactly its own elements"
            );
            if before != after {
                self.note(key, before, after);
            }
        }
        if !elements.is_empty() {
            self.owners.insert(owner, elements);
        }
    }

    /// Records a change of an effective element.
    fn note(&mut self, key: Key, before: Option<Value>, after: Option<Value>) {
        self.touched.entry(key).or_insert(before);
        if let Some(chain) = before.as_ref().and_then(OnDemand::of) {
            let count = self.used.entry(chain).or_default();
            debug_assert!(*count > 0, "an effective element was counted as a user of its chain");
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.used.remove(&chain);
            }
        }
        if let Some(chain) = after.as_ref().and_then(OnDemand::of) {
            *self.used.entry(chain).or_default() += 1;
        }
    }

    /// Creates a chain and those it jumps to, unless they exist. Returns whether it was created.
    fn install(&mut self, chain: OnDemand, structure: &mut Script) -> bool {
        let is_new = self.installed.insert(chain);
        if is_new {
            for next in chain.leads_to() {
                self.install(next, structure);
            }
            chain.render(structure, &self.view);
        }
        is_new
    }

    /// Takes the pending changes as a transaction.
    pub fn take_changes(&mut self) -> Transaction {
        if self.installed.len() > self.used.len() + IDLE_CHAINS_MAX {
            return self.render_full();
        }
        let mut stale_affinity = BTreeSet::new();
        let mut elements = Vec::new();
        let mut adds = Vec::new();
        let mut structure = Script::default();
        for (key, before) in std::mem::take(&mut self.touched) {
            let after = self.effective(&key);
            if before == after {
                continue;
            }
            if before.is_some() {
                elements.push(Change::Delete(key));
                stale_affinity.extend(self.remembering(&key));
            }
            if let Some(after) = after {
                adds.push(Change::Add(key, after));
                if let Some(chain) = OnDemand::of(&after) {
                    self.install(chain, &mut structure);
                }
            }
        }
        debug_assert!(
            self.used.keys().all(|chain| self.installed.contains(chain)),
            "every chain that an element refers to exists"
        );
        elements.extend(adds);
        Transaction { structure, elements, full: false, stale_affinity }
    }

    /// The whole ruleset, replacing whatever is there under our table names.
    pub fn render_full(&mut self) -> Transaction {
        self.touched.clear();
        let used = self.used.keys();
        self.installed = used.flat_map(|chain| chain.leads_to().chain([*chain])).collect();
        let mut structure = Script::default();
        for family in &self.view.families {
            render::skeleton(&mut structure, *family, &self.view);
        }
        for chain in &self.installed {
            chain.render(&mut structure, &self.view);
        }
        let elements = self.elements().map(|(key, value)| Change::Add(key, value)).collect();
        Transaction { structure, elements, full: true, stale_affinity: BTreeSet::new() }
    }

    /// Extends a transaction that creates chains with those that its Services will need next. Later changes then
    /// consist only of elements, which are applied many times faster.
    pub fn make_ahead(&mut self, change: &mut Transaction) {
        if change.structure.is_empty() {
            return;
        }
        let mut room = (self.used.len() + AHEAD_CHAINS_MAX).saturating_sub(self.installed.len());
        let balancing = self.used.keys().filter_map(|chain| match chain {
            OnDemand::Balance(chain) => Some(*chain),
            _ => None,
        });
        for chain in balancing.flat_map(Chain::near).map(OnDemand::Balance).collect::<Vec<_>>() {
            if room > 0 && self.install(chain, &mut change.structure) {
                room -= 1;
            }
        }
    }

    /// The affinity map that may refer to an endpoint, if any.
    fn remembering(&self, key: &Key) -> Option<(Family, Protocol)> {
        let (learns, protocol) = match key {
            Key::Endpoint(tuple, _) => (Key::AffinityIp(*tuple), tuple.protocol),
            Key::NodePortEndpoint(port, _) => (Key::AffinityNodePort(*port), port.protocol),
            _ => return None,
        };
        self.claims.contains_key(&learns).then(|| (key.family(), protocol))
    }

    /// The effective endpoints of a frontend.
    #[must_use]
    pub fn endpoints_at(&self, frontend: &Frontend) -> BTreeSet<SocketAddr> {
        let range = match *frontend {
            Frontend::Ip(tuple) => Key::Endpoint(tuple, 0)..=Key::Endpoint(tuple, u32::MAX),
            Frontend::NodePort(port) => {
                Key::NodePortEndpoint(port, 0)..=Key::NodePortEndpoint(port, u32::MAX)
            }
        };
        let values = self.claims.range(range).filter_map(|(key, claims)| self.in_force(key, claims));
        values
            .filter_map(|value| match value {
                Value::Endpoint(endpoint) => Some(endpoint),
                _ => None,
            })
            .collect()
    }

    /// The frontend that a packet to `tuple` was for: the address itself, else the node port.
    #[must_use]
    pub fn frontend(&self, tuple: Tuple) -> Frontend {
        if self.claims.contains_key(&Key::ServiceIp(tuple)) {
            return Frontend::Ip(tuple);
        }
        Frontend::NodePort(Port { family: Family::of(tuple.ip), protocol: tuple.protocol, port: tuple.port })
    }
}
