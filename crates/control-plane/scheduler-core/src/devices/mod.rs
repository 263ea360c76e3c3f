//! Dynamic Resource Allocation (DRA, KEP-4381): the devices, DeviceClasses and ResourceClaims that affect scheduling.
//!
//! Supports everything enabled by default up to 1.37: prioritized lists, allocation mode `All`, constraints, admin
//! access, device taints and their rules, partitionable devices, consumable capacity and binding conditions. Pods
//! without claims add no cost.

mod capacity;
mod constraint;
mod error;
mod extended;
mod in_use;
mod pool;
mod promises;
mod request;
mod result;
mod search;
mod selectors;
mod slice;
mod taint_rules;
#[cfg(test)]
mod tests;

pub use error::{AllocatorError, ClaimError, DeviceRequestError, DeviceSelectorError};

use crate::gangs::group_of;
use crate::{NodeInfo, PodInfo};
use extended::{ExtendedClaim, ExtendedRequests};
use in_use::DevicesInUse;
use isopod_api::kind::ApiObject;
use isopod_api::quantity::Quantity;
use isopod_api::release::{Gate, changes};
use isopod_api::view::core::ContainerExtendedResourceRequest;
use isopod_api::view::resource::{
    AllocationResult, DeviceClass, DeviceRequest, DeviceRequestAllocationResult, DeviceTaintRuleSpec,
    ResourceClaim, ResourceSlice,
};
use isopod_api::view::{QuantityString, View};
use isopod_cel::Budget;
use isopod_rules::devices::{
    EXTENDED, allocation as allocated, claim_name, claims_of, is_made_for, is_reserved_for,
};
use isopod_rules::node_affinity::Term;
use promises::Promises;
use selectors::Selectors;
use slice::Slice;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use taint_rules::TaintRules;

/// The maximum number of devices per claim.
const RESULTS_MAX: usize = 32;

/// The maximum number of alternatives in a prioritized list.
const ALTERNATIVES_MAX: i64 = 8;

/// Driver and name.
type PoolId = (String, String);

fn amount(quantity: &QuantityString) -> Quantity {
    quantity.get().unwrap_or(Quantity::ZERO)
}

/// `namespace/name`, for messages.
fn named(claim: &ResourceClaim) -> String {
    format!("{}/{}", claim.namespace(), claim.name())
}

fn key(claim: &ResourceClaim) -> (String, String) {
    (claim.namespace().to_owned(), claim.name().to_owned())
}

/// The update to a claim that must be written before its pod is bound.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The claim before the update.
    pub claim: Arc<ResourceClaim>,
    /// Its new allocation; `None` if it is already allocated.
    pub allocation: Option<AllocationResult>,
    /// The mapping of containers to requests, if the claim is for extended resources and has yet to be created.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

/// The gates and changes that are consulted for each node.
#[derive(Debug)]
struct Features {
    extended_resources: bool,
    skips_unusable_pools: bool,
}

impl Default for Features {
    fn default() -> Self {
        Features {
            extended_resources: Gate::DRAExtendedResource.is_on(),
            skips_unusable_pools: changes::scheduler::SKIPS_UNUSABLE_POOLS.is_on(),
        }
    }
}

/// The scheduler's view of DRA objects.
#[derive(Debug, Default)]
pub struct Devices {
    claims: HashMap<(String, String), Arc<ResourceClaim>>,
    classes: HashMap<String, Arc<DeviceClass>>,
    /// Names of classes by the extended resource that they offer.
    offered: HashMap<String, String>,
    /// Claims for extended resources, by the uid of their pod.
    special: HashMap<String, (String, String)>,
    slices: HashMap<String, Slice>,
    /// Names of slices by their pool.
    pools: BTreeMap<PoolId, HashSet<String>>,
    /// Pools by the node that has a local slice of them. The empty name holds the pools that are not node-local.
    near: HashMap<String, BTreeMap<PoolId, usize>>,
    taken: DevicesInUse,
    promised: Promises,
    /// Claims for pods that are about to be bound, by the pod's uid.
    grants: HashMap<String, Vec<Grant>>,
    /// The claims of the pod being scheduled whose devices will never meet their binding conditions, by UID.
    failed: HashSet<String>,
    selectors: Selectors,
    taint_rules: TaintRules,
    features: Features,
}

impl Devices {
    /// Adds or changes a DeviceTaintRule, or removes it if there is no `spec`.
    pub fn set_taint_rule(&mut self, name: &str, spec: Option<&DeviceTaintRuleSpec>) {
        let is_affected = self.taint_rules.set(name, spec);
        for slice in self.slices.values_mut().filter(|slice| is_affected(&slice.object)) {
            slice.rule_taints = self.taint_rules.taints_of(&slice.object);
        }
    }

    /// Adds or changes a claim.
    pub fn set_claim(&mut self, claim: Arc<ResourceClaim>) {
        if let Some(allocation) = allocated(&claim) {
            self.taken.count(allocation, true);
        }
        self.promised.observe(&claim, &mut self.taken);
        if let Some(pod) = extended_claim_owner(&claim) {
            self.special.insert(pod.to_owned(), key(&claim));
        }
        let was = self.claims.insert(key(&claim), claim);
        if let Some(allocation) = was.as_deref().and_then(allocated) {
            self.taken.count(allocation, false);
        }
    }
    /// Removes a claim.
    pub fn remove_claim(&mut self, claim: &ResourceClaim) {
        if let Some(pod) =
            extended_claim_owner(claim).filter(|pod| self.special.get(*pod) == Some(&key(claim)))
        {
            self.special.remove(pod);
        }
        self.promised.remove(claim, &mut self.taken);
        let was = self.claims.remove(&key(claim));
        if let Some(allocation) = was.as_deref().and_then(allocated) {
            self.taken.count(allocation, false);
        }
    }
    pub(crate) fn set_class(&mut self, class: Arc<DeviceClass>) {
        self.classes.insert(class.name().to_owned(), class);
        self.offered = extended::offered(self.classes.values());
    }
    pub(crate) fn remove_class(&mut self, name: &str) {
        self.classes.remove(name);
        self.offered = extended::offered(self.classes.values());
    }
    /// Adds or changes a slice.
    pub fn set_slice(&mut self, slice: Arc<ResourceSlice>) {
        let name = slice.name().to_owned();
        self.remove_slice(&name);
        let mut slice = Slice::new(slice);
        slice.rule_taints = self.taint_rules.taints_of(&slice.object);
        let id = slice.pool();
        if let Some(place) = slice.place() {
            *self.near.entry(place.to_owned()).or_default().entry(id.clone()).or_default() += 1;
        }
        self.pools.entry(id).or_default().insert(name.clone());
        self.slices.insert(name, slice);
    }
    /// Removes a slice.
    pub fn remove_slice(&mut self, name: &str) {
        let Some(slice) = self.slices.remove(name) else { return };
        let id = slice.pool();
        if let Some(place) = slice.place()
            && let Some(near) = self.near.get_mut(place)
            && let Some(count) = near.get_mut(&id)
        {
            *count -= 1;
            if *count == 0 {
                near.remove(&id);
            }
            if near.is_empty() {
                self.near.remove(place);
            }
        }
        if let Some(names) = self.pools.get_mut(&id) {
            names.remove(name);
            if names.is_empty() {
                self.pools.remove(&id);
            }
        }
    }

    /// The pools with devices that a node may be able to access.
    fn pools_of(&self, node: &str) -> impl Iterator<Item = &PoolId> {
        [node, ""].into_iter().filter_map(|name| self.near.get(name)).flat_map(BTreeMap::keys)
    }
    fn slices_of(&self, pool: &PoolId) -> Vec<&Slice> {
        let names = self.pools.get(pool).into_iter().flatten();
        names.filter_map(|name| self.slices.get(name)).collect()
    }

    /// The requirements that a pod's claims place on its node.
    ///
    /// # Errors
    /// When no node can satisfy them.
    pub fn needs<'a>(&'a self, pod: &'a PodInfo) -> Result<DeviceRequirements<'a>, ClaimError> {
        let budget = Budget::new(selectors::COST_MAX).into();
        let extended = self.extended(pod);
        if extended.is_some() && self.special.contains_key(&pod.uid) {
            // It is left over from a failed attempt, and its allocation may be stale.
            return Err(ClaimError::StaleExtendedClaim);
        }
        let mut needs =
            DeviceRequirements { devices: self, bound: Vec::new(), open: Vec::new(), extended, budget };
        for wanted in claims_of(&pod.pod) {
            let Some(name) = claim_name(&pod.pod, wanted)? else { continue };
            let claim = self.claims.get(&(pod.namespace().to_owned(), name.to_owned()));
            let claim = claim.ok_or_else(|| ClaimError::NotFound(name.to_owned()))?;
            if claim.metadata().is_deleting() {
                return Err(ClaimError::Deleting(name.to_owned()));
            }
            if wanted.resource_claim_name().is_none() && !is_made_for(claim, &pod.uid) {
                let pod = format!("{}/{}", pod.namespace(), pod.name());
                return Err(ClaimError::NotOwner { claim: named(claim), pod });
            }
            let promised = self.promised.get(claim);
            if promised.is_some_and(|(_, group)| group.is_none() || group != group_of(&pod.pod)) {
                return Err(ClaimError::BeingAllocated(named(claim)));
            }
            if let Some(allocation) = allocated(claim).or(promised.map(|(allocation, _)| allocation)) {
                let terms = allocation.node_selector().if_set().map(crate::node::terms);
                // Without terms it reaches no node, which gets it deallocated.
                let has_failed = self.failed.contains(claim.uid());
                needs.bound.push((claim, if has_failed { Some(Vec::new()) } else { terms }));
                continue;
            }
            self.check_classes(claim)?;
            needs.open.push(claim);
        }
        Ok(needs)
    }
    fn check_classes(&self, claim: &ResourceClaim) -> Result<(), ClaimError> {
        for request in requests(claim) {
            let exactly =
                request.exactly().if_set().map(|of| (request.name().to_owned(), of.device_class_name()));
            let first = request.first_available().iter();
            let first =
                first.map(|sub| (format!("{}/{}", request.name(), sub.name()), sub.device_class_name()));
            if let Some((name, class)) =
                exactly.into_iter().chain(first).find(|(_, class)| !self.classes.contains_key(*class))
            {
                return Err(ClaimError::UnknownClass { request: name, class: class.to_owned() });
            }
        }
        Ok(())
    }

    /// Records, before a pod is scheduled, which of its claims have allocations that will never become ready.
    pub fn find_failed(&mut self, pod: &PodInfo, failed: impl Fn(&ResourceClaim) -> bool) {
        if !claims_of(&pod.pod).is_empty() {
            let claims = self.claims(pod).into_iter().filter(|claim| failed(claim));
            self.failed = claims.map(|claim| claim.uid().to_owned()).collect();
        }
    }

    /// Whether a pod needs any ResourceClaims.
    pub fn concerns(&self, pod: &PodInfo) -> bool {
        !claims_of(&pod.pod).is_empty() || self.extended(pod).is_some()
    }

    /// Reserves devices for an assumed pod, until the allocations appear in its claims.
    pub fn promise(&mut self, pod: &PodInfo, node: &NodeInfo, random: &mut dyn FnMut(usize) -> usize) {
        if !self.concerns(pod) {
            return;
        }
        let Ok(needs) = self.needs(pod) else { return };
        let Ok(found) = needs.on(node) else { return };
        let kept = needs.bound.iter().filter(|(claim, _)| !is_reserved_for(claim, &pod.uid));
        let kept = kept.map(|(claim, _)| {
            let allocation = self.promised.get(claim).map(|(allocation, _)| allocation.clone());
            Grant { claim: (*claim).clone(), allocation, mappings: Vec::new() }
        });
        let mut grants: Vec<Grant> = kept.collect();
        for mut grant in found {
            grant.allocation.iter_mut().for_each(|allocation| name_shares(allocation, random));
            grants.push(grant);
        }
        for grant in &grants {
            if let Some(allocation) = &grant.allocation {
                let user = (pod.uid.as_str(), group_of(&pod.pod));
                self.promised.add(&grant.claim, allocation, user, &mut self.taken);
            }
        }
        self.grants.insert(pod.uid.clone(), grants);
    }
    /// Whether the pod's claims have pending updates.
    pub fn has_grants(&self, pod: &str) -> bool {
        self.grants.contains_key(pod)
    }
    /// Moves an in-flight allocation to the UID that its claim got on creation.
    pub fn record_created(&mut self, claim: &str, uid: &str) {
        self.promised.rename(claim, uid);
    }
    /// Records the response to writing an allocation. Its devices stay in use until that version is observed, even if
    /// the pod is not bound.
    pub fn written(&mut self, claim: &ResourceClaim) {
        self.promised.set_written(claim);
        if let Some(known) = self.claims.get(&key(claim)) {
            self.promised.observe(known, &mut self.taken);
        }
    }
    /// Takes the pending updates of a pod's claims.
    pub fn take_grants(&mut self, pod: &str) -> Vec<Grant> {
        self.grants.remove(pod).unwrap_or_default()
    }
    /// Releases everything that was reserved for the pod.
    pub fn break_promises(&mut self, pod: &str) {
        self.grants.remove(pod);
        self.promised.remove_pod(pod, &mut self.taken);
    }

    /// The cached claims of a pod.
    pub fn claims(&self, pod: &PodInfo) -> Vec<Arc<ResourceClaim>> {
        let names = claims_of(&pod.pod).iter().filter_map(|claim| claim_name(&pod.pod, claim).ok().flatten());
        let of = |name: &str| self.claims.get(&(pod.namespace().to_owned(), name.to_owned())).cloned();
        names.filter_map(of).chain(self.special(&pod.uid)).collect()
    }
    /// The claim that was created for a pod's extended resources.
    pub fn special(&self, pod: &str) -> Option<Arc<ResourceClaim>> {
        self.claims.get(self.special.get(pod)?).cloned()
    }
    /// A claim to deallocate: no other pod uses it, and its devices keep an unschedulable pod off some nodes.
    pub fn idle(&self, pod: &PodInfo, nodes: &[NodeInfo]) -> Option<Arc<ResourceClaim>> {
        let needs = self.needs(pod).ok()?;
        let mut bound = needs.bound.iter();
        let hinders = |(claim, terms): &&(&Arc<ResourceClaim>, Option<Vec<Term>>)| {
            allocated(claim).is_some()
                && claim.status().reserved_for().iter().all(|user| user.uid() == pod.uid)
                && nodes.iter().any(|node| node.known && !reaches(terms.as_deref(), node))
        };
        bound.find(hinders).map(|(claim, _)| (*claim).clone())
    }
}

/// The UID of the owning pod, if the claim is for extended resources.
fn extended_claim_owner(claim: &ResourceClaim) -> Option<&str> {
    claim.metadata().annotations().get(EXTENDED).filter(|value| *value == "true")?;
    claim.controller_uid()
}

fn requests(claim: &ResourceClaim) -> impl Iterator<Item = &DeviceRequest> {
    claim.spec().devices().requests().iter()
}

/// Counts [`ALTERNATIVES_MAX`] for each request that got its first alternative, and one less for each later one.
fn preference(claim: &ResourceClaim, allocation: &AllocationResult) -> i64 {
    let results = || allocation.devices().results().iter();
    let of_request = |request: &DeviceRequest| {
        let is_chosen =
            |name: &str| results().any(|r| r.request().split_once('/') == Some((request.name(), name)));
        let mut ranked = request.first_available().iter().zip((1..=ALTERNATIVES_MAX).rev());
        ranked.find(|(alternative, _)| is_chosen(alternative.name())).map_or(0, |(_, rank)| rank)
    };
    requests(claim).map(of_request).sum()
}

fn reaches(terms: Option<&[Term]>, node: &NodeInfo) -> bool {
    terms.is_none_or(|terms| terms.iter().any(|term| term.matches(&node.name, &*node.labels)))
}

/// Gives every share of a device a unique ID, a version 4 UUID.
fn name_shares(allocation: &mut AllocationResult, random: &mut dyn FnMut(usize) -> usize) {
    for result in
        allocation.devices_mut().results_mut().iter_mut().filter(|result| result.share_id().is_some())
    {
        let mut word = |bits: u32| random(1 << bits);
        let (a, b, c) = (word(16), word(16), word(16));
        let (d, e, f, g, h) = (word(12), word(14), word(16), word(16), word(16));
        let id = format!("{a:04x}{b:04x}-{c:04x}-4{d:03x}-{:04x}-{f:04x}{g:04x}{h:04x}", 0x8000 | e);
        result.set(DeviceRequestAllocationResult::SHARE_ID, id);
    }
}

/// The requirements that a pod's claims place on its node.
#[derive(Debug)]
pub struct DeviceRequirements<'a> {
    devices: &'a Devices,
    /// Allocated claims, with the node selectors of their allocations.
    bound: Vec<(&'a Arc<ResourceClaim>, Option<Vec<Term>>)>,
    open: Vec<&'a Arc<ResourceClaim>>,
    extended: Option<ExtendedRequests<'a>>,
    /// The remaining cost budget of the allocator, shared by all nodes.
    budget: RefCell<Budget>,
}

impl DeviceRequirements<'_> {
    /// Whether every node satisfies them.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.extended.is_none() && self.bound.iter().all(|(_, terms)| terms.is_none())
    }
    /// Whether an unallocated claim has a prioritized list, so that nodes may differ in their scores.
    pub fn has_alternatives(&self) -> bool {
        self.open.iter().flat_map(|claim| requests(claim)).any(|request| request.first_available().is_set())
    }
    /// The sum over all prioritized lists of how early the alternative comes that the pod gets on a node.
    pub fn score(&self, node: &NodeInfo) -> i64 {
        let grants = self.on(node).unwrap_or_default();
        let new =
            grants.iter().filter_map(|grant| Some(preference(&grant.claim, grant.allocation.as_ref()?)));
        let old = self.bound.iter().filter_map(|(claim, _)| Some(preference(claim, allocated(claim)?)));
        new.chain(old).sum()
    }
    /// Allocates the unallocated claims on a node.
    ///
    /// # Errors
    /// When the node cannot satisfy the claims.
    pub fn on(&self, node: &NodeInfo) -> Result<Vec<Grant>, ClaimError> {
        let is_near = self.bound.iter().all(|(_, terms)| reaches(terms.as_deref(), node));
        let special = self.extended.as_ref().and_then(|extended| extended.on(node));
        let open = self.open.iter().copied().chain(special.as_ref().map(|special| &special.claim));
        let open: Vec<&Arc<ResourceClaim>> = open.collect();
        if open.is_empty() {
            return if is_near { Ok(Vec::new()) } else { Err(ClaimError::NotAvailableOnNode) };
        }
        let claims: Vec<&ResourceClaim> = open.iter().map(|claim| claim.as_ref()).collect();
        let solutions = search::search(self.devices, &claims, node, &mut self.budget.borrow_mut());
        let solutions = solutions?.ok_or(ClaimError::InsufficientDevices)?;
        if !is_near {
            return Err(ClaimError::NotAvailableOnNode);
        }
        let granted = open.iter().zip(&solutions).map(|(claim, solution)| Grant {
            claim: (*claim).clone(),
            allocation: Some(result::allocation(claim, solution, &node.name)),
            mappings: Vec::new(),
        });
        let mut granted: Vec<Grant> = granted.collect();
        // The extended resource claim is the last one.
        if let (Some(ExtendedClaim { mappings, .. }), Some(last)) = (&special, granted.last_mut()) {
            last.mappings.clone_from(mappings);
        }
        Ok(granted)
    }
}
