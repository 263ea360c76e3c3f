//! Defaults of the apps group.

use super::Hook;
use crate::release::Gate;
use crate::view::View;
use crate::view::apps::{
    DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, DaemonSetUpdateStrategyType, Deployment,
    DeploymentSpec, DeploymentStrategy, DeploymentStrategyType, PodManagementPolicyType, ReplicaSet,
    ReplicaSetSpec, RollingUpdateDaemonSet, RollingUpdateDeployment, RollingUpdateStatefulSetStrategy,
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy as RetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy, StatefulSetUpdateStrategyType,
};
use crate::view::core::PersistentVolumeClaim;

pub(super) fn hook(name: &str) -> Option<Hook> {
    hooks! { name, |view|
        Deployment => deployment(view.spec_mut()),
        DaemonSet => daemon_set(view.spec_mut()),
        StatefulSet => stateful_set(view.spec_mut()),
        ReplicaSet => view.spec_mut().set_default(ReplicaSetSpec::REPLICAS, 1),
    }
}

fn deployment(spec: &mut DeploymentSpec) {
    spec.set_default(DeploymentSpec::REPLICAS, 1)
        .set_default(DeploymentSpec::REVISION_HISTORY_LIMIT, 10)
        .set_default(DeploymentSpec::PROGRESS_DEADLINE_SECONDS, 600);
    let strategy = spec.strategy_mut();
    strategy.set_default(DeploymentStrategy::TYPE, DeploymentStrategyType::RollingUpdate);
    if strategy.type_() == DeploymentStrategyType::RollingUpdate {
        strategy
            .rolling_update_mut()
            .set_default(RollingUpdateDeployment::MAX_UNAVAILABLE, "25%")
            .set_default(RollingUpdateDeployment::MAX_SURGE, "25%");
    }
}

fn daemon_set(spec: &mut DaemonSetSpec) {
    spec.set_default(DaemonSetSpec::REVISION_HISTORY_LIMIT, 10);
    let strategy = spec.update_strategy_mut();
    strategy.set_default(DaemonSetUpdateStrategy::TYPE, DaemonSetUpdateStrategyType::RollingUpdate);
    if strategy.type_() == DaemonSetUpdateStrategyType::RollingUpdate {
        strategy
            .rolling_update_mut()
            .set_default(RollingUpdateDaemonSet::MAX_UNAVAILABLE, 1)
            .set_default(RollingUpdateDaemonSet::MAX_SURGE, 0);
    }
}

fn stateful_set(spec: &mut StatefulSetSpec) {
    spec.set_default(StatefulSetSpec::POD_MANAGEMENT_POLICY, PodManagementPolicyType::OrderedReady)
        .set_default(StatefulSetSpec::REPLICAS, 1)
        .set_default(StatefulSetSpec::REVISION_HISTORY_LIMIT, 10);
    let strategy = spec.update_strategy_mut();
    if !strategy.type_().is_set() {
        strategy
            .set(StatefulSetUpdateStrategy::TYPE, StatefulSetUpdateStrategyType::RollingUpdate)
            .set_default(
                StatefulSetUpdateStrategy::ROLLING_UPDATE,
                RollingUpdateStatefulSetStrategy::default(),
            );
    }
    if strategy.type_() == StatefulSetUpdateStrategyType::RollingUpdate
        && let Some(rolling) = strategy.field_mut(StatefulSetUpdateStrategy::ROLLING_UPDATE)
    {
        rolling.set_default(RollingUpdateStatefulSetStrategy::PARTITION, 0);
        if Gate::MaxUnavailableStatefulSet.is_on() {
            rolling.set_default(RollingUpdateStatefulSetStrategy::MAX_UNAVAILABLE, 1);
        }
    }
    spec.persistent_volume_claim_retention_policy_mut()
        .set_default(RetentionPolicy::WHEN_DELETED, "Retain")
        .set_default(RetentionPolicy::WHEN_SCALED, "Retain");
    name_claims(spec);
}

/// Sets the kind of a StatefulSet's volume claim templates, as upstream does on every read, since protobuf omits it.
pub(crate) fn name_claims(spec: &mut StatefulSetSpec) {
    for claim in spec.volume_claim_templates_mut() {
        claim
            .set(PersistentVolumeClaim::API_VERSION, "v1")
            .set(PersistentVolumeClaim::KIND, "PersistentVolumeClaim");
    }
}
