//! Syncs the ruleset to the kernel. On a node without nftables, records events on the pods whose policies are
//! unenforced.

use crate::NotEnforced;
use crate::kernel::Kernel;
use isopod_api::view::core::Pod;
use isopod_client::{EventRecorder, EventType, Store, object_reference};
use isopod_netfilter::NftablesError;
use isopod_netfilter::monitor::OwnTables;
use isopod_netpolicy_core::{Key, Ruleset, TABLE};
use std::collections::BTreeSet;

/// How policies are enforced on this node.
pub(crate) enum Enforcer {
    Nftables(Kernel, OwnTables),
    /// Policies are not enforced. Holds the reason, and the pods that already got an event.
    Nobody {
        why: String,
        reported: BTreeSet<Key>,
    },
}

impl Enforcer {
    pub(crate) async fn find() -> Self {
        let Err(error) = isopod_netfilter::probe().await else {
            return Self::Nftables(Kernel::default(), OwnTables::new(TABLE));
        };
        tracing::warn!(%error, "nftables is unavailable, pods that a network policy selects do not start on this node");
        // If only some nftables features are missing, the rules of an earlier run would otherwise stay forever.
        if let Err(error) = crate::purge().await {
            tracing::warn!(%error, "failed to remove network policy rules of a previous run");
        }
        Self::Nobody { why: error.to_string(), reported: BTreeSet::new() }
    }

    /// Applies pending changes. After an error, the next call does a full resync.
    pub(crate) async fn sync(
        &mut self,
        rules: &mut Ruleset,
        pods: Option<&Store<Pod>>,
        recorder: &EventRecorder,
    ) -> Result<(), NftablesError> {
        match self {
            Self::Nftables(kernel, tables) => {
                if kernel.apply(rules).await? && rules.has_table() {
                    tables.record(kernel.netlink()).await;
                }
                Ok(())
            }
            Self::Nobody { why, reported } => {
                let isolated: BTreeSet<Key> = rules.isolated().into_iter().cloned().collect();
                for key in isolated.difference(reported) {
                    if let Some(pod) = pods.and_then(|pods| pods.find(&key.0, &key.1)) {
                        let message = format!(
                            "this node cannot use nftables, so the network policies that select the pod are not enforced: {why}"
                        );
                        recorder.event(
                            object_reference(&*pod),
                            EventType::Warning,
                            "PolicyNotEnforced",
                            message,
                        );
                    }
                }
                *reported = isolated;
                Ok(())
            }
        }
    }

    /// Why no policy can be enforced on this node, if so.
    pub(crate) fn obstacle(&self) -> Option<NotEnforced> {
        match self {
            Self::Nftables(..) => None,
            Self::Nobody { why, .. } => Some(NotEnforced::NoNftables(why.clone())),
        }
    }

    /// Tells the next [`check`](Self::check) of a change in the kernel.
    pub(crate) fn note(&mut self, change: isopod_netfilter::monitor::Change) {
        if let Self::Nftables(_, tables) = self {
            tables.note(change);
        }
    }

    /// Whether the rules still exist. If not, the next [`sync`](Self::sync) does a full resync.
    pub(crate) async fn check(&mut self, rules: &mut Ruleset) -> bool {
        let Self::Nftables(kernel, tables) = self else { return true };
        let there = !rules.has_table() || tables.are_intact(kernel.netlink()).await;
        if !there {
            rules.forget();
        }
        there
    }
}
