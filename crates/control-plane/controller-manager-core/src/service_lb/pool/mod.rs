//! Gives a Service addresses from `--load-balancer-pool`, one for each of its IP families that the pool has.
//!
//! The Services' statuses say who has an address. A Service keeps its address. Otherwise it gets the one that it had last,
//! or one that it may share, or the lowest that nobody has had, or else the one that has been free for longest. An address
//! that no Service has is probed first.

mod history;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{IPFamily, Node, Service};
use isopod_rules::load_balancer::addresses;

use super::range::PoolRange;
use super::wishes::{Requested, SharingTerms, may_share, requested, tenant};
use super::{has_family, is_wanted, node_addresses};
use crate::meta::key;
pub use history::History;

/// Ends the search on a link whose router answers for every address.
const PROBES_MAX: usize = 256;

/// The addresses that were probed for one Service, each with the machine that answered.
pub type Probes = BTreeMap<IpAddr, Option<String>>;

/// The addresses of a Service, and why it lacks one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    /// In the order of the Service's IP families.
    pub addresses: Vec<IpAddr>,
    pub(super) shortfall: Option<String>,
}

/// What follows from [`Pool::assign`].
#[derive(Debug)]
pub enum Step {
    /// The caller probes the address, and asks again.
    Probe {
        /// It is reserved for the Service meanwhile.
        address: IpAddr,
        /// A Service has had it, so one of the cluster's nodes may not have stopped answering yet.
        was_assigned: bool,
    },
    /// The Service gets these addresses.
    Done(Assignment),
}

/// Addresses that a Service's status may not show yet.
#[derive(Debug)]
struct Promise {
    addresses: Vec<IpAddr>,
    is_probed: bool,
    /// Those under which it got them.
    terms: SharingTerms,
}

/// The pool, and what the Services' statuses do not say about it.
#[derive(Debug, Default)]
pub struct Pool {
    ranges: Vec<PoolRange>,
    /// By the key of the Service.
    promised: BTreeMap<String, Promise>,
    /// The caller loads and stores it.
    pub history: History,
}

/// The addresses in use, from the view of one Service.
#[derive(Default)]
struct Holdings {
    /// Those of its tenant.
    own: Vec<IpAddr>,
    /// Those of tenants with which it may share.
    shared: Vec<(IpAddr, String)>,
    /// Those that it cannot have, each with its owner.
    taken: BTreeMap<IpAddr, String>,
    /// Those for which the cluster's own nodes may answer.
    announced: BTreeSet<IpAddr>,
}

impl Pool {
    /// A pool of these ranges.
    pub fn new(ranges: Vec<PoolRange>) -> Self {
        Self { ranges, ..Self::default() }
    }

    fn contains(&self, ip: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(ip))
    }

    /// Whether the Service gets its addresses here. One that asks for a node's address does not.
    pub fn serves(&self, service: &Service, nodes: &[Arc<Node>]) -> bool {
        let is_of_node = |ip: IpAddr| nodes.iter().any(|node| node_addresses(node).any(|own| own == ip));
        is_wanted(service)
            && self.ranges.iter().any(|range| has_family(service, range.first()))
            && !requested(service).into_iter().any(is_of_node)
    }

    /// Frees what was promised to a Service that is gone, or is no longer served.
    pub fn forget(&mut self, key: &str) {
        if self.promised.remove(key).is_some() {
            self.history.release(key);
        }
    }

    /// Chooses a Service's addresses. `all` are the Services that have or want any.
    pub fn assign(
        &mut self,
        service: &Service,
        all: &[Arc<Service>],
        nodes: &[Arc<Node>],
        probes: &Probes,
    ) -> Step {
        let mut all: Vec<&Service> = all.iter().map(Arc::as_ref).collect();
        all.sort_by_cached_key(|other| rank(other));
        let mut holdings = self.holdings(service, &all);
        for node in nodes {
            holdings.taken.extend(node_addresses(node).map(|ip| (ip, format!("node {}", node.name()))));
        }
        let answered = probes.iter().filter(|(ip, _)| !holdings.announced.contains(*ip));
        holdings.taken.extend(answered.filter_map(|(ip, machine)| Some((*ip, machine.clone()?))));
        let assignment = self.choose(service, &all, &holdings, probes);
        let is_new = |ip: &IpAddr| !holdings.announced.contains(ip) && !probes.contains_key(ip);
        let unprobed = assignment.addresses.iter().copied().find(is_new);
        let promise = Promise {
            addresses: assignment.addresses.clone(),
            is_probed: unprobed.is_none(),
            terms: SharingTerms::of(service),
        };
        self.promised.insert(key(service), promise);
        if let Some(address) = unprobed {
            return Step::Probe { address, was_assigned: self.history.addresses().any(|ip| ip == address) };
        }
        for ip in &assignment.addresses {
            let sharers =
                holdings.shared.iter().filter(|(shared, _)| shared == ip).map(|(_, other)| other.clone());
            self.history.assign(&tenant(service), *ip, &Vec::from_iter(sharers));
        }
        Step::Done(assignment)
    }

    /// Whether a Service gives up an address that it can no longer share: it was edited, or has got another already.
    fn yields(&self, service: &Service, ip: IpAddr) -> bool {
        let promise = self.promised.get(&key(service));
        promise.is_some_and(|promise| {
            promise.terms != SharingTerms::of(service) || !promise.addresses.contains(&ip)
        })
    }

    fn holdings(&self, service: &Service, all: &[&Service]) -> Holdings {
        let (mut holdings, own_tenant, has) = (Holdings::default(), tenant(service), addresses(service));
        holdings.announced.extend(&has);
        for other in all {
            let (promise, in_status) = (self.promised.get(&key(*other)), addresses(other));
            let probed =
                promise.iter().filter(|promise| promise.is_probed).flat_map(|promise| &promise.addresses);
            holdings.announced.extend(probed.chain(&in_status));
            for ip in promise.iter().flat_map(|promise| &promise.addresses).chain(&in_status).copied() {
                if tenant(other) == own_tenant {
                    holdings.own.push(ip);
                } else if may_share(service, other, all) {
                    holdings.shared.push((ip, tenant(other)));
                // Both have it after an edit, or if two leaders in a row have assigned it.
                } else if !has.contains(&ip)
                    || (self.yields(other, ip), rank(other)) < (self.yields(service, ip), rank(service))
                {
                    holdings.taken.insert(ip, format!("Service {}", key(*other)));
                }
            }
        }
        holdings.own.extend(has);
        holdings
    }

    fn fixed(
        &self,
        service: &Service,
        request: Requested<'_>,
        holdings: &Holdings,
    ) -> Result<Vec<IpAddr>, String> {
        let check = |ip: IpAddr| match holdings.taken.get(&ip) {
            _ if !has_family(service, ip) => Err(request.refusal("the Service does not have its IP family")),
            _ if !self.contains(ip) => Err(request.refusal("it is not in --load-balancer-pool")),
            Some(owner) => Err(request.refusal(format!("{owner} has it"))),
            None => Ok(ip),
        };
        request.addresses().map_err(|why| request.refusal(why))?.into_iter().map(check).collect()
    }

    fn choose(
        &self,
        service: &Service,
        all: &[&Service],
        holdings: &Holdings,
        probes: &Probes,
    ) -> Assignment {
        let (own_tenant, mut assignment) = (tenant(service), Assignment::default());
        let siblings = all.iter().copied().filter(|other| tenant(other) == own_tenant);
        let request = std::iter::once(service).chain(siblings).find_map(Requested::of);
        let fixed = request.map_or(Ok(Vec::new()), |request| self.fixed(service, request, holdings));
        let fixed = fixed.map_err(|why| assignment.shortfall = Some(why)).unwrap_or_default();
        // A mistake in the field does not take a Service off the addresses that it has.
        let takes_new = assignment.shortfall.is_none();
        let wanted: BTreeSet<IpAddr> = all.iter().flat_map(|other| requested(other)).collect();
        let used: BTreeSet<IpAddr> = self.history.addresses().collect();
        for family in service.spec().ip_families().iter() {
            let is_of_family = |ip: &IpAddr| ip.is_ipv4() == (family == IPFamily::IPv4);
            let is_usable =
                |ip: &IpAddr| is_of_family(ip) && self.contains(*ip) && !holdings.taken.contains_key(ip);
            let is_shared = |ip: &IpAddr| holdings.shared.iter().any(|(shared, _)| shared == ip);
            let ranges = || self.ranges.iter().filter(|range| is_of_family(&range.first()));
            let unused = ranges().flat_map(PoolRange::iter).filter(|ip| !used.contains(ip));
            let last = self.history.of(&own_tenant).chain(holdings.shared.iter().map(|(ip, _)| *ip));
            let mut new = last.chain(unused).chain(self.history.addresses());
            let is_open = |ip: &IpAddr| is_usable(ip) && (!wanted.contains(ip) || is_shared(ip));
            let kept = fixed.iter().chain(&holdings.own).copied().find(is_usable);
            let may_search = takes_new && probes.len() < PROBES_MAX;
            match kept.or_else(|| may_search.then(|| new.find(is_open)).flatten()) {
                Some(ip) => assignment.addresses.push(ip),
                None if takes_new && ranges().next().is_some() => {
                    let mut text = format!("--load-balancer-pool has no free {family} address");
                    if let Some((ip, machine)) =
                        probes.iter().find_map(|(ip, machine)| Some((ip, machine.as_ref()?)))
                    {
                        text += &format!("; {machine} answers for {ip}");
                    }
                    assignment.shortfall = Some(text);
                }
                None => {}
            }
        }
        assignment
    }
}

/// Of two Services, the older one comes first.
fn rank(service: &Service) -> impl Ord + use<> {
    (service.created(), key(service))
}
