//! StatefulSet rolling updates: replaces pods from the highest ordinal down to the partition.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::StatefulSetStatus;
use isopod_api::view::core::Pod;

use super::Pass;
use super::pod::revision_of;
use crate::int_or_percent::scaled;
use crate::plan::{Action, Plan, Write};

impl Pass<'_> {
    /// Deletes pods of older revisions: one, or with `several` as many as `maxUnavailable` allows.
    pub(super) fn update_pods(&mut self, several: bool, plan: &mut Plan) {
        // The partition counts slots, whatever the start ordinal is.
        let lowest = usize::try_from(self.partition().unwrap_or(0)).unwrap_or(0);
        let next =
            if several { self.outdated(lowest) } else { self.next_outdated(lowest).into_iter().collect() };
        for pod in next {
            // With the policy `Parallel`, the scaling of this pass deletes a finished pod too.
            let is_deletion = |action: &Action| matches!(&action.write, Write::Delete { uid, .. } if uid.as_deref() == Some(pod.uid()));
            if !plan.actions().any(is_deletion) {
                plan.push(self.delete(&pod));
            }
            // Without a partition, this count decides from which revision the pod is created again.
            if revision_of(&pod) == self.current.name {
                self.status
                    .set_or_omit(StatefulSetStatus::CURRENT_REPLICAS, self.status.current_replicas() - 1);
            }
        }
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        revision_of(pod) != self.update.name && !pod.deleting()
    }

    /// The highest outdated pod, once all pods above it are available.
    fn next_outdated(&self, lowest: usize) -> Option<Arc<Pod>> {
        for pod in self.replicas.iter().skip(lowest).rev() {
            let pod = pod.as_ref()?;
            if self.is_outdated(pod) {
                return Some(pod.clone());
            }
            if !self.serves(pod) {
                return None;
            }
        }
        None
    }

    /// Outdated pods that can be deleted without exceeding `maxUnavailable`.
    fn outdated(&self, lowest: usize) -> Vec<Arc<Pod>> {
        let most = self.spec.update_strategy().rolling_update().max_unavailable();
        let total = i64::try_from(self.replicas.len()).unwrap_or(i64::MAX);
        let most = usize::try_from(scaled(most, "1", total, false)).unwrap_or(0).max(1);
        let away =
            self.replicas.iter().filter(|pod| !pod.as_ref().is_some_and(|pod| self.serves(pod))).count();
        let room = most.saturating_sub(away);
        let outdated = self.replicas.iter().skip(lowest).rev().flatten().filter(|pod| self.is_outdated(pod));
        if self.is_ordered() {
            return outdated.take(room).cloned().collect();
        }
        // Unavailable pods are already counted: deleting them costs nothing, and waiting for them could take forever.
        let (serving, broken): (Vec<_>, Vec<_>) = outdated.cloned().partition(|pod| self.serves(pod));
        broken.into_iter().chain(serving.into_iter().take(room)).collect()
    }
}
