//! Safety of workloads, judged at the write or the container start that breaks it.
//!
//! A controller acts on caches, so its write is right if any state that it could have seen justifies it: see
//! [`sight`]. What a kubelet or an API server knows at first hand is judged against the truth.

mod rules;
mod sight;
mod terms;

mod cascade;
mod cronjob;
mod daemonset;
mod deployment;
mod disruption;
mod generation;
mod job;
mod job_counts;
pub(super) mod job_terms;
mod ownership;
mod pod;
mod pod_removal;
mod replicaset;
mod statefulset;
mod statefulset_claims;
mod statefulset_identity;
#[cfg(test)]
mod trial;

use self::rules::check;
use super::Check;

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![
        check::<pod::Lifecycle>(),
        check::<pod_removal::Removals>(),
        check::<generation::Generations>(),
        check::<ownership::Ownership>(),
        check::<cascade::Cascade>(),
        check::<replicaset::Sizes>(),
        check::<deployment::Rollouts>(),
        check::<statefulset::Order>(),
        check::<statefulset_claims::Retention>(),
        check::<statefulset_identity::Identity>(),
        check::<daemonset::Daemons>(),
        check::<job::Jobs>(),
        check::<job_counts::Ledger>(),
        check::<cronjob::Schedules>(),
        check::<disruption::Budgets>(),
    ]
}
