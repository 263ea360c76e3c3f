//! DeviceTaintRules (KEP-5055): taints that an administrator puts on devices, besides those that drivers publish.
//!
//! They are applied to a slice when it or a rule changes, so the cost of an allocation does not depend on their number.

use k8s_openapi::api::resource::v1::{DeviceTaint, ResourceSlice};
use k8s_openapi::api::resource::v1beta2::DeviceTaintSelector;
use serde::Deserialize;
use std::collections::HashMap;

/// The `spec` of a DeviceTaintRule.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceTaintRuleSpec {
    /// An empty selector matches all devices, and a missing one none. It has the same fields in v1.
    device_selector: Option<DeviceTaintSelector>,
    taint: DeviceTaint,
}

fn matches(wanted: Option<&String>, name: &str) -> bool {
    wanted.is_none_or(|wanted| wanted == name)
}

impl DeviceTaintRuleSpec {
    /// The selector, if it matches the slice's driver and pool.
    fn selector_for(&self, slice: &ResourceSlice) -> Option<&DeviceTaintSelector> {
        self.device_selector.as_ref().filter(|selector| {
            matches(selector.driver.as_ref(), &slice.spec.driver)
                && matches(selector.pool.as_ref(), &slice.spec.pool.name)
        })
    }
}

/// The rules by name.
#[derive(Debug, Default)]
pub(super) struct TaintRules(HashMap<String, DeviceTaintRuleSpec>);

impl TaintRules {
    /// The taints for each device of a slice; empty if no rule matches any.
    pub(super) fn taints_of(&self, slice: &ResourceSlice) -> Vec<Vec<DeviceTaint>> {
        let devices = slice.spec.devices.as_deref().unwrap_or_default();
        let mut taints: Vec<Vec<DeviceTaint>> = Vec::new();
        for rule in self.0.values() {
            let Some(selector) = rule.selector_for(slice) else { continue };
            for (at, device) in devices.iter().enumerate() {
                if matches(selector.device.as_ref(), &device.name) {
                    taints.resize_with(devices.len(), Vec::new);
                    taints[at].push(rule.taint.clone());
                }
            }
        }
        taints
    }

    /// Adds, changes or removes a rule, and returns a test for the slices whose taints that may change.
    pub(super) fn set(
        &mut self,
        name: &str,
        spec: Option<&DeviceTaintRuleSpec>,
    ) -> impl Fn(&ResourceSlice) -> bool + use<> {
        let old = match spec {
            Some(spec) => self.0.insert(name.to_owned(), spec.clone()),
            None => self.0.remove(name),
        };
        let rules = [old, spec.cloned()];
        move |slice| rules.iter().flatten().any(|rule| rule.selector_for(slice).is_some())
    }
}
