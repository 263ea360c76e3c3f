//! DaemonSet rolling updates: replace pods within `maxUnavailable`, or surge next to the old pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::view::View;
use isopod_api::view::apps::DaemonSetUpdateStrategyType;
use isopod_api::view::core::Pod;

use super::Pass;
use crate::int_or_percent::scaled;
use isopod_api::kind::ApiObject;

/// The pods of each node that has or should have one.
type PodsByNode<'a> = BTreeMap<&'a str, &'a [Arc<Pod>]>;

/// The new and the old pod of a node; `None` if there are more than one of either.
struct Pair {
    new: Option<Arc<Pod>>,
    old: Option<Arc<Pod>>,
}

impl Pass<'_> {
    pub(super) fn is_rolling(&self) -> bool {
        let kind = self.spec.update_strategy().type_();
        !kind.is_set() || kind == DaemonSetUpdateStrategyType::RollingUpdate
    }

    fn limits(&self, desired: i64) -> (i64, i64) {
        let rolling = self.spec.update_strategy().rolling_update();
        let surge = scaled(rolling.max_surge(), "0", desired, true);
        let mut unavailable = scaled(rolling.max_unavailable(), "1", desired, true);
        if desired > 0 && surge == 0 && unavailable == 0 {
            unavailable = 1;
        }
        (surge, unavailable)
    }

    /// Whether the strategy allows a new pod beside the old one.
    pub(super) fn max_surge_set(&self) -> bool {
        self.is_rolling() && self.limits(1).0 > 0
    }

    fn pair(&self, pods: &[Arc<Pod>]) -> Option<Pair> {
        let mut pair = Pair { new: None, old: None };
        for pod in pods.iter().filter(|pod| !pod.deleting()) {
            let place = if self.is_updated(pod) { &mut pair.new } else { &mut pair.old };
            if place.replace(pod.clone()).is_some() {
                return None;
            }
        }
        Some(pair)
    }

    /// Nodes to surge onto and old pods to delete.
    pub(super) fn roll(&self) -> (Vec<String>, Vec<Arc<Pod>>) {
        let wanted: BTreeSet<&str> =
            self.nodes.iter().filter(|node| self.wants(node).0).map(|node| node.name.as_str()).collect();
        let mut by_node: PodsByNode<'_> =
            self.by_node.iter().map(|(node, pods)| (node.as_str(), pods.as_slice())).collect();
        for node in &wanted {
            by_node.entry(*node).or_default();
        }
        let desired = i64::try_from(wanted.len()).unwrap_or(i64::MAX);
        let (surge, unavailable) = self.limits(desired);
        if surge == 0 {
            (Vec::new(), self.replace(&by_node, unavailable))
        } else {
            self.surge(&by_node, &wanted, surge)
        }
    }

    fn replace(&self, by_node: &PodsByNode<'_>, limit: i64) -> Vec<Arc<Pod>> {
        let (mut unavailable, mut at_once, mut candidates) = (0, Vec::new(), Vec::new());
        for pods in by_node.values() {
            match self.pair(pods) {
                Some(Pair { new: Some(new), old: None }) => {
                    unavailable += i64::from(!self.is_available(&new));
                }
                // An unavailable old pod costs nothing to replace, but uses up the budget.
                Some(Pair { new: None, old: Some(old) }) if !self.is_available(&old) => {
                    unavailable += 1;
                    at_once.push(old);
                }
                Some(Pair { new: None, old: Some(old) }) => candidates.push(old),
                _ => unavailable += 1,
            }
        }
        let room = usize::try_from(limit - unavailable).unwrap_or(0);
        at_once.extend(candidates.into_iter().take(room));
        at_once
    }

    fn surge(
        &self,
        by_node: &PodsByNode<'_>,
        wanted: &BTreeSet<&str>,
        limit: i64,
    ) -> (Vec<String>, Vec<Arc<Pod>>) {
        let (mut surging, mut create, mut candidates, mut delete) = (0, Vec::new(), Vec::new(), Vec::new());
        // Available old pods on nodes that get no new one.
        let (mut available, mut leaving) = (0, Vec::new());
        for (node, pods) in by_node {
            let Some(Pair { new, old }) = self.pair(pods) else {
                surging += 1;
                continue;
            };
            let serves = old.as_ref().or(new.as_ref()).is_some_and(|pod| self.is_available(pod));
            available += usize::from(serves);
            let Some(old) = old else { continue };
            match (new, wanted.contains(node), serves) {
                (Some(new), ..) if !self.is_available(&new) => surging += 1,
                (Some(_), ..) | (None, false, false) => delete.push(old),
                (None, false, true) => leaving.push(old),
                (None, true, false) => create.push((*node).to_owned()),
                (None, true, true) => candidates.push((*node).to_owned()),
            }
        }
        delete.extend(leaving.into_iter().take(available.saturating_sub(wanted.len())));
        let room = usize::try_from(limit - surging).unwrap_or(0);
        create.extend(candidates.into_iter().take(room));
        (create, delete)
    }
}
