//! Until when an owner may wait before it replaces pods that ended at once.
//!
//! The delay at most doubles with each such pod, up to five minutes. After it the owner must try again, so it recovers
//! once the cause is gone.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_rules::pod::condition;
use jiff::Timestamp;

use super::owner::is_active;
use super::report::{Finding, Urgency};
use crate::world::{Write, kind_of};

const DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A pod that ends later than this has not ended at once.
const AGE_MAX: Duration = Duration::from_secs(125);

/// The number of pods that ended at once and the time of the last, by the UID of their owner.
#[derive(Default)]
pub(super) struct Setbacks(BTreeMap<String, (u32, Timestamp)>);

impl Setbacks {
    pub(super) fn observe(&mut self, write: &Write, now: Timestamp) {
        let Some((Some(old), Some(new))) = write.of::<Pod>() else { return };
        if !is_active(old) || is_active(new) {
            return;
        }
        let is_removed =
            condition(new, "DisruptionTarget").is_some_and(|it| it.reason().starts_with("DeletionBy"));
        let is_young = new.metadata().creation_timestamp().get().is_some_and(|at| now < at + AGE_MAX);
        if let Some(owner) = new.controller_uid()
            && is_young
            && (is_removed || !new.metadata().is_deleting())
        {
            let (count, last) = self.0.entry(owner.to_owned()).or_default();
            (*count, *last) = (*count + 1, now);
        }
    }

    /// Lets the steps of an owner wait for its back-off. Its status must stay true, but it may not learn of a refusal.
    pub(super) fn excuse(&self, finding: &mut Finding, now: Timestamp) {
        let Some((count, last)) = self.0.get(finding.object.metadata().uid()) else { return };
        let delay = Duration::from_secs(1 << (*count).min(9)).min(DELAY_MAX);
        let rule = &finding.violation.rule;
        let is_step = !rule.contains("-status-") || rule.ends_with("ReplicaFailure");
        // A Job has a back-off and rules of its own.
        if is_step && now < *last + delay && kind_of(&finding.object) != "Job" {
            finding.urgency = Urgency::Timer(*last + delay);
        }
    }
}
