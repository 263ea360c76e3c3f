//! Replica counts: `maxSurge`, `maxUnavailable`, scaling one ReplicaSet, and proportional scaling.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, DeploymentStrategyType, ReplicaSet, ReplicaSetSpec};

use super::Pass;
use crate::int_or_percent::scaled;
use crate::meta::{reference, set_annotation};
use crate::plan::Event;

pub(super) const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX: &str = "deployment.kubernetes.io/max-replicas";

fn is_rolling(deployment: &Deployment) -> bool {
    let kind = deployment.spec().strategy().type_();
    !kind.is_set() || kind == DeploymentStrategyType::RollingUpdate
}

/// The replica count in an annotation; `None` if it is missing or not a count.
fn annotated_count(set: &ReplicaSet, annotation: &str) -> Option<i64> {
    set.annotations().get(annotation)?.parse::<i32>().ok().filter(|count| *count >= 0).map(i64::from)
}

fn fenceposts(deployment: &Deployment) -> (i64, i64) {
    let wanted = deployment.spec().replicas().unwrap_or(1);
    let rolling = deployment.spec().strategy().rolling_update();
    let surge = scaled(rolling.max_surge(), "25%", wanted, true);
    let mut unavailable = scaled(rolling.max_unavailable(), "25%", wanted, false);
    if surge == 0 && unavailable == 0 {
        // Both percentages may round to zero, which would block the rollout.
        unavailable = 1;
    }
    (surge, unavailable)
}

/// The number of pods allowed above the desired count during a rolling update.
pub fn max_surge(deployment: &Deployment) -> i64 {
    if is_rolling(deployment) { fenceposts(deployment).0 } else { 0 }
}

/// The number of pods that may be unavailable during a rolling update.
pub fn max_unavailable(deployment: &Deployment) -> i64 {
    let wanted = deployment.spec().replicas().unwrap_or(1);
    if !is_rolling(deployment) || wanted == 0 { 0 } else { fenceposts(deployment).1.min(wanted) }
}

impl Pass {
    pub(super) fn is_rolling(&self) -> bool {
        is_rolling(&self.deployment)
    }

    pub(super) fn total_replicas(&self) -> i64 {
        self.sets.iter().map(super::Replica::replicas).sum()
    }

    /// Whether `spec.replicas` changed since the ReplicaSets were last scaled.
    pub(super) fn is_scaling(&self) -> bool {
        let wanted = self.wanted();
        self.sets.iter().filter(|set| set.replicas() > 0).any(|set| {
            let desired = annotated_count(&set.now, DESIRED);
            desired.is_some_and(|desired| desired != wanted)
        })
    }

    /// Sets a ReplicaSet's size and its annotations; true if the size changed.
    pub(super) fn scale_set(&mut self, index: usize, size: i64) -> bool {
        let wanted = self.wanted();
        let max = wanted + max_surge(&self.deployment);
        let about = reference(&self.deployment);
        let set = &mut self.sets[index];
        let old = set.replicas();
        set_annotation(set.now.metadata_mut(), DESIRED, wanted.to_string());
        set_annotation(set.now.metadata_mut(), MAX, max.to_string());
        if old == size {
            return false;
        }
        let direction = if old < size { "up" } else { "down" };
        set.now.spec_mut().set(ReplicaSetSpec::REPLICAS, size);
        let text = format!("Scaled {direction} replica set {} from {old} to {size}", set.now.name());
        set.events.push(Event::normal(about, "ScalingReplicaSet", text));
        true
    }

    /// Brings the ReplicaSets to the wanted number without rolling out: used when paused and when only the number
    /// changed, so that an unfinished rollout keeps its proportions.
    pub(super) fn scale(&mut self) {
        let wanted = self.wanted();
        if let Some(index) = self.active_or_latest() {
            // A pause must not let Recreate start one revision while another terminates.
            if !self.is_rolling() && self.sets[index].replicas() == 0 && self.pods_running_beside(Some(index))
            {
                return;
            }
            // Upstream also leaves an outdated `desired-replicas` annotation, which stalls the rollout.
            if self.sets[index].replicas() != wanted || self.is_scaling() {
                self.scale_set(index, wanted);
            }
            return;
        }
        if self.is_saturated() {
            for index in self.active_olds() {
                self.scale_set(index, 0);
            }
            return;
        }
        // Recreate has several active sets after an adoption or a change of strategy. Upstream does not scale them,
        // and so never gets past the scaling to the rollout.
        if self.is_rolling() || self.is_scaling() {
            self.scale_in_proportion();
        }
    }

    /// The only ReplicaSet with pods or, without any, the new one or else the latest.
    fn active_or_latest(&self) -> Option<usize> {
        let active: Vec<usize> = (0..self.sets.len()).filter(|i| self.sets[*i].replicas() > 0).collect();
        match active.as_slice() {
            [] => self.new.or_else(|| self.sets.len().checked_sub(1)),
            [only] => Some(*only),
            _ => None,
        }
    }

    fn is_saturated(&self) -> bool {
        let Some(index) = self.new else { return false };
        let set = &self.sets[index];
        let desired = annotated_count(&set.now, DESIRED);
        let wanted = self.wanted();
        desired == Some(wanted) && set.replicas() == wanted && set.available() == wanted
    }

    fn scale_in_proportion(&mut self) {
        let mut active: Vec<usize> = (0..self.sets.len()).filter(|i| self.sets[*i].replicas() > 0).collect();
        let wanted = self.wanted();
        let allowed = if wanted > 0 { wanted + max_surge(&self.deployment) } else { 0 };
        let to_add = allowed - self.total_replicas();
        // Sets are ordered oldest first. Scale larger sets first and, when scaling up, the newer of two equal ones.
        if to_add > 0 {
            active.reverse();
        }
        active.sort_by_key(|index| std::cmp::Reverse(self.sets[*index].replicas()));
        let mut added = 0;
        let mut sizes: Vec<(usize, i64)> = Vec::with_capacity(active.len());
        for index in active {
            let share = if to_add == 0 { 0 } else { self.share(index, to_add, added) };
            sizes.push((index, self.sets[index].replicas() + share));
            added += share;
        }
        // The first set gets what is left over. What it is too small to give comes from the next ones.
        for (_, size) in &mut sizes {
            let change = (to_add - added).max(-*size);
            *size += change;
            added += change;
        }
        self.spare_available(&mut sizes);
        for (index, size) in sizes {
            self.scale_set(index, size);
        }
    }

    /// Takes unavailable pods instead of available ones, as far as the proportions would break `maxUnavailable`.
    fn spare_available(&self, sizes: &mut [(usize, i64)]) {
        let available = |index: usize| self.sets[index].available().min(self.sets[index].replicas());
        let sum = |of: fn(i64, i64) -> i64| -> i64 {
            sizes.iter().map(|(index, size)| of(available(*index), *size)).sum()
        };
        let missing = self.wanted() - max_unavailable(&self.deployment) - sum(i64::min);
        let removed = sum(|available, size| (available - size).max(0));
        let unavailable = sum(|available, size| (size - available).max(0));
        let moved = missing.min(removed).min(unavailable).max(0);
        let (mut to_add, mut to_take) = (moved, moved);
        for (index, size) in sizes {
            let change = (available(*index) - *size).clamp(-to_take, to_add);
            *size += change;
            to_add -= change.max(0);
            to_take += change.min(0);
        }
    }

    /// A ReplicaSet's part of the change, in proportion to its size before the change.
    fn share(&self, index: usize, to_add: i64, added: i64) -> i64 {
        let set = &self.sets[index];
        if set.replicas() == 0 || to_add == added {
            return 0;
        }
        let allowed = to_add - added;
        let fraction = self.fraction(index);
        // An outdated `max-replicas` annotation must not make a set grow while there are too many pods.
        if to_add > 0 { fraction.min(allowed) } else { fraction.max(allowed).min(0) }
    }

    fn fraction(&self, index: usize) -> i64 {
        let set = &self.sets[index];
        if self.wanted() == 0 {
            return -set.replicas();
        }
        let max = self.wanted() + max_surge(&self.deployment);
        let before = annotated_count(&set.now, MAX).unwrap_or(0);
        let before = if before != 0 { before } else { self.deployment.status().replicas() };
        if before == 0 {
            return 0;
        }
        let size = set.replicas() as f64 * max as f64 / before as f64;
        #[allow(clippy::cast_possible_truncation, reason = "a replica count times a ratio of replica counts")]
        let rounded = size.round() as i64;
        rounded - set.replicas()
    }
}
