//! Node IPAM: allocates pod CIDRs to nodes.
//!
//! Invariant: pod CIDRs overlap neither each other nor a Service CIDR. A CIDR is reserved in memory before it is
//! written, and released if the write is refused or the node is deleted. After a write that may have been applied,
//! such as one that timed out, the same CIDR is written again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Node;

use crate::meta::reference;
use crate::plan::{Action, ApiError, Event, PatchKind, Plan, Target};

/// A CIDR: its first address as a number, and its prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    base: u128,
    prefix: u8,
    v6: bool,
}

impl Range {
    /// The CIDR of a prefix, with the host bits cleared.
    pub fn new(address: IpAddr, prefix: u8) -> Self {
        let (number, v6) = match address {
            IpAddr::V4(ip) => (u128::from(u32::from(ip)), false),
            IpAddr::V6(ip) => (u128::from(ip), true),
        };
        let mut range = Self { base: number, prefix, v6 };
        range.base &= !(range.size() - 1);
        range
    }

    /// Reads `address/prefix`.
    pub fn parse(text: &str) -> Option<Self> {
        isopod_api::ip::parse_cidr(text).map(|net| Self::new(net.addr(), net.prefix_len()))
    }

    /// Whether all of `other` is within this CIDR.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.v6 == other.v6 && self.prefix <= other.prefix && Self::new(other.address(), self.prefix) == self
    }

    /// Whether an address is within this CIDR, and neither its network address nor its IPv4 broadcast address.
    pub(crate) fn has_host(self, address: IpAddr) -> bool {
        let host = Self::new(address, if address.is_ipv6() { 128 } else { 32 });
        self.covers(host) && host.base != self.base && (self.v6 || host.base - self.base != self.size() - 1)
    }

    fn bits(self) -> u8 {
        if self.v6 { 128 } else { 32 }
    }
    fn size(self) -> u128 {
        1u128.checked_shl(u32::from(self.bits() - self.prefix)).unwrap_or(0).max(1)
    }
    fn address(self) -> IpAddr {
        if self.v6 {
            IpAddr::V6(self.base.into())
        } else {
            IpAddr::V4(u32::try_from(self.base).unwrap_or(u32::MAX).into())
        }
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address(), self.prefix)
    }
}

/// Node CIDRs of one size within one cluster CIDR.
#[derive(Debug)]
struct Pool {
    cluster: Range,
    mask: u8,
    used: BTreeSet<u128>,
    /// Where the next search starts, so that a freed CIDR is not reused immediately.
    next: u128,
}

impl Pool {
    fn count(&self) -> u128 {
        1u128.checked_shl(u32::from(self.mask - self.cluster.prefix)).unwrap_or(u128::MAX)
    }
    fn step(&self) -> u128 {
        1u128.checked_shl(u32::from(self.cluster.bits() - self.mask)).unwrap_or(1)
    }
    fn nth(&self, index: u128) -> Range {
        Range { base: self.cluster.base + index * self.step(), prefix: self.mask, v6: self.cluster.v6 }
    }
    /// Indices of the pool that a range overlaps.
    fn overlapped(&self, range: Range) -> Option<(u128, u128)> {
        if range.v6 != self.cluster.v6 {
            return None;
        }
        let (first, last) = (range.base, range.base + (range.size() - 1));
        let end = self.cluster.base + (self.cluster.size() - 1);
        if last < self.cluster.base || first > end {
            return None;
        }
        let low = (first.max(self.cluster.base) - self.cluster.base) / self.step();
        let high = (last.min(end) - self.cluster.base) / self.step();
        Some((low, high))
    }
    fn occupy(&mut self, range: Range, taken: bool) {
        if let Some((low, high)) = self.overlapped(range) {
            // Only CIDRs that exist in the API get here, so the loop is bounded by the cluster CIDR.
            for index in low..=high {
                if taken {
                    self.used.insert(index);
                } else {
                    self.used.remove(&index);
                }
            }
        }
    }
    fn take(&mut self) -> Option<Range> {
        let count = self.count();
        let free = (self.next..count).chain(0..self.next).find(|index| !self.used.contains(index))?;
        self.used.insert(free);
        self.next = (free + 1) % count;
        debug_assert!(self.cluster.covers(self.nth(free)), "a pod CIDR is part of the cluster CIDR");
        Some(self.nth(free))
    }
}

/// Tracks the available and allocated pod CIDRs.
#[derive(Debug, Default)]
pub struct Allocator {
    pools: Vec<Pool>,
    /// CIDRs that are never allocated to a node.
    reserved: Vec<Range>,
    /// CIDRs that are being written, by node UID; the cache does not show them yet.
    under_way: BTreeMap<String, Reservation>,
}

/// The CIDRs that are set aside for one node.
#[derive(Debug, Default)]
struct Reservation {
    ranges: Vec<Range>,
    /// The last write failed, and is to be repeated.
    is_due: bool,
    /// A write failed in a way that leaves open whether it was applied.
    may_be_written: bool,
}

impl Allocator {
    /// Takes each cluster CIDR with the prefix length of the node CIDRs to allocate from it.
    pub fn new(clusters: &[(Range, u8)], reserved: &[Range]) -> Self {
        let pools = clusters
            .iter()
            .map(|(cluster, mask)| Pool { cluster: *cluster, mask: *mask, used: BTreeSet::new(), next: 0 })
            .collect();
        let mut allocator = Self { pools, reserved: reserved.to_vec(), under_way: BTreeMap::new() };
        for range in reserved {
            allocator.mark(*range, true);
        }
        allocator
    }

    fn mark(&mut self, range: Range, taken: bool) {
        for pool in &mut self.pools {
            pool.occupy(range, taken);
        }
    }

    /// The node's valid CIDRs. One that is larger than the cluster CIDR is ignored, so that it cannot exhaust the pool.
    fn counted(&self, node: &Node) -> Vec<Range> {
        let mut ranges = ranges(node);
        ranges.retain(|range| {
            let mut same_family = self.pools.iter().filter(|pool| pool.cluster.v6 == range.v6);
            same_family.all(|pool| pool.cluster.prefix <= range.prefix)
        });
        ranges
    }

    /// Marks a node's pod CIDRs as allocated.
    pub fn occupy(&mut self, node: &Node) {
        for range in self.counted(node) {
            self.mark(range, true);
        }
    }

    /// Releases the pod CIDRs of a deleted node.
    pub fn release(&mut self, node: &Node) {
        let unseen = self.under_way.remove(node.uid()).unwrap_or_default().ranges;
        for range in self.counted(node).into_iter().chain(unseen) {
            self.mark(range, false);
        }
        for range in self.reserved.clone() {
            self.mark(range, true);
        }
    }

    /// Allocates pod CIDRs to a node that has none. If the write fails, [`Self::failed`] must be called.
    pub fn reconcile(&mut self, node: &Node) -> Plan {
        let mut plan = Plan::nothing();
        if node.deleting() {
            return plan;
        }
        if !ranges(node).is_empty() {
            self.release_reservation(node.uid());
            self.occupy(node);
            return plan;
        }
        if let Some(reservation) = self.under_way.get_mut(node.uid()) {
            if std::mem::take(&mut reservation.is_due) {
                plan.push(assign(node, &reservation.ranges));
            }
            return plan;
        }
        let mut taken = Vec::new();
        for index in 0..self.pools.len() {
            match self.pools[index].take() {
                Some(range) => taken.push(range),
                None => {
                    for range in taken {
                        self.mark(range, false);
                    }
                    let text = format!("Node {} status is now: CIDRNotAvailable", node.name());
                    plan.note(Event::normal(reference(node), "CIDRNotAvailable", text));
                    plan.retry = true;
                    return plan;
                }
            }
        }
        plan.push(assign(node, &taken));
        self.under_way.insert(node.uid().to_owned(), Reservation { ranges: taken, ..Reservation::default() });
        plan
    }

    /// Records a failed write to the node with this UID. Its CIDRs are released only if no write can have set them.
    pub fn failed(&mut self, uid: &str, error: &ApiError) {
        let Some(reservation) = self.under_way.get_mut(uid) else { return };
        reservation.is_due = true;
        reservation.may_be_written |= !(400..500).contains(&error.code);
        if !reservation.may_be_written {
            self.release_reservation(uid);
        }
    }

    fn release_reservation(&mut self, uid: &str) {
        for range in self.under_way.remove(uid).unwrap_or_default().ranges {
            self.mark(range, false);
        }
    }
}

fn assign(node: &Node, ranges: &[Range]) -> Action {
    let texts: Vec<String> = ranges.iter().map(Range::to_string).collect();
    let patch = json!({ "spec": { "podCIDR": texts[0], "podCIDRs": texts } });
    let text = format!("Node {} status is now: CIDRAssignmentFailed", node.name());
    Action::patch(Target::of(node), PatchKind::Strategic, patch).err_event(Event::normal(
        reference(node),
        "CIDRAssignmentFailed",
        text,
    ))
}

fn ranges(node: &Node) -> Vec<Range> {
    let spec = node.spec();
    let listed = spec.pod_cidrs().iter().filter_map(Range::parse);
    let found: Vec<_> = listed.collect();
    if found.is_empty() { Range::parse(spec.pod_cidr()).into_iter().collect() } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::view::View;

    fn node(name: &str, cidr: Option<&str>) -> Node {
        Node::from_json(json!({"metadata": {"name": name, "uid": name}, "spec": {"podCIDR": cidr}}))
    }

    fn error(code: u16) -> ApiError {
        ApiError { code, reason: "".into(), message: String::new(), namespace_terminating: false }
    }

    fn range(text: &str) -> Range {
        Range::parse(text).unwrap()
    }

    #[test]
    fn allocator_skips_used_cidrs_and_reports_exhaustion() {
        let mut all = Allocator::new(&[(range("10.42.0.0/22"), 24)], &[range("10.42.2.0/25")]);
        all.occupy(&node("old", Some("10.42.0.0/24")));
        let mut plans = Vec::new();
        for name in ["a", "b", "c"] {
            plans.push(describe(&all.reconcile(&node(name, None))));
        }
        assert_eq!(
            plans[0],
            "patch nodes/a {\"spec\":{\"podCIDR\":\"10.42.1.0/24\",\"podCIDRs\":[\"10.42.1.0/24\"]}}\n"
        );
        assert!(plans[1].contains("10.42.3.0/24"));
        assert_eq!(plans[2], "event CIDRNotAvailable Node c status is now: CIDRNotAvailable\nretry\n");
        all.release(&node("old", Some("10.42.0.0/24")));
        assert!(describe(&all.reconcile(&node("c", None))).contains("10.42.0.0/24"));
        assert!(all.reconcile(&node("c", None)).is_idle(), "the write is under way");
        all.failed("c", &error(403));
        assert!(describe(&all.reconcile(&node("d", None))).contains("10.42.0.0/24"));
    }

    #[test]
    fn node_cidr_larger_than_the_cluster_cidr_occupies_nothing() {
        let mut all = Allocator::new(&[(range("10.42.0.0/16"), 24)], &[]);
        all.occupy(&node("a", Some("10.42.0.0/24")));
        let greedy = node("greedy", Some("0.0.0.0/1"));
        assert!(all.reconcile(&greedy).is_idle());
        assert!(describe(&all.reconcile(&node("b", None))).contains("10.42.1.0/24"));
        all.release(&greedy);
        assert!(
            describe(&all.reconcile(&node("c", None))).contains("10.42.2.0/24"),
            "what others have stays theirs"
        );
    }

    #[test]
    fn dual_stack_nodes_get_a_cidr_of_each_family() {
        let mut all = Allocator::new(&[(range("10.42.0.0/16"), 24), (range("fd00::/48"), 64)], &[]);
        let first = describe(&all.reconcile(&node("a", None)));
        assert!(first.contains(r#""podCIDRs":["10.42.0.0/24","fd00::/64"]"#), "{first}");
        assert!(describe(&all.reconcile(&node("b", None))).contains(r#""fd00:0:0:1::/64""#));
    }

    #[test]
    fn a_cidr_that_may_have_been_written_goes_to_no_other_node() {
        let mut all = Allocator::new(&[(range("10.42.0.0/24"), 24)], &[]);
        let first = describe(&all.reconcile(&node("a", None)));
        for code in [504, 429] {
            all.failed("a", &error(code));
            assert!(describe(&all.reconcile(&node("b", None))).contains("CIDRNotAvailable"));
            assert_eq!(describe(&all.reconcile(&node("a", None))), first);
        }
        assert!(all.reconcile(&node("a", Some("10.42.0.0/24"))).is_idle());
        assert!(describe(&all.reconcile(&node("b", None))).contains("CIDRNotAvailable"));
    }
}
