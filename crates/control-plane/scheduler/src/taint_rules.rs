//! Feeds DeviceTaintRules into the scheduler cache.

use crate::state::State;
use isopod_api::release::{Gate, Selection};
use isopod_client::{Change, Informer, Informers};
use isopod_scheduler_core::arrivals::Trigger;
use isopod_scheduler_core::devices::DeviceTaintRuleSpec;
use isopod_scheduler_core::framework::ClusterEvent;
use kube::api::ObjectMeta;
use serde::Deserialize;
use std::time::Duration;

/// A DeviceTaintRule of `resource.k8s.io/v1`, without its status.
#[derive(Debug, Deserialize)]
pub(crate) struct DeviceTaintRule {
    metadata: ObjectMeta,
    spec: DeviceTaintRuleSpec,
}

impl k8s_openapi::Resource for DeviceTaintRule {
    const API_VERSION: &'static str = "resource.k8s.io/v1";
    const GROUP: &'static str = "resource.k8s.io";
    const KIND: &'static str = "DeviceTaintRule";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "devicetaintrules";
    type Scope = k8s_openapi::ClusterResourceScope;
}

impl k8s_openapi::Metadata for DeviceTaintRule {
    type Ty = ObjectMeta;
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The informer, if the gate is on in a release that serves v1. In another it would never sync.
pub(crate) fn informer(informers: &Informers) -> Option<Informer<DeviceTaintRule>> {
    let gate = Gate::DRADeviceTaintRules;
    (gate.is_on() && gate.is_implemented_in(Selection::current().emulated)).then(|| informers.get())
}

impl State {
    pub(crate) fn taint_rule_changed(&mut self, change: &Change<DeviceTaintRule>, now: Duration) {
        let rule = change.object();
        let spec = match change {
            Change::Updated { old, new } if old.spec == new.spec => return,
            Change::Deleted(_) => None,
            _ => Some(&rule.spec),
        };
        self.cache.devices.set_taint_rule(rule.metadata.name.as_deref().unwrap_or_default(), spec);
        // Upstream's metrics count it as a change of the slices that the rule applies to.
        self.wake(
            &ClusterEvent::StorageChanged,
            Trigger::new("resource.k8s.io/ResourceSlice", "Update"),
            now,
        );
    }
}
