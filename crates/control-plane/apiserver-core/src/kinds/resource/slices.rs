//! Validation of ResourceSlices and DeviceTaintRules.

use std::collections::BTreeSet;

use isopod_api::field::ErrorList;
use isopod_api::release::changes::kinds as changes;
use isopod_api::view::resource::{
    Counter, CounterSet, Device, DeviceCounterConsumption, DeviceTaint, DeviceTaintRule, ResourceSlice,
    ResourceSliceSpec,
};
use isopod_api::view::{Any, At, Field, List, Str, StringMap, View, check, check_update};
use isopod_api::{Value, names};

use super::validate::{effects, pool_name};
use super::{attributes, capacity};
use crate::kinds::Context;
use crate::kinds::bounds::driver_name;
use crate::kinds::conditions::conditions;
use crate::kinds::podspec::node_selector;

// Upstream's limits.
const DEVICES_MAX: usize = 128;
/// The limit on devices if any has taints or consumes counters.
const LARGE_DEVICES_MAX: usize = 64;
const TAINTS_MAX: usize = 16;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;
const RULE_CONDITIONS_MAX: usize = 8;

pub(super) fn slice(object: &Value, _: &Context<'_>) -> ErrorList {
    check(ResourceSlice::of(object), |slice| {
        let spec = slice.spec();
        driver_name(&spec.driver());
        let pool = spec.pool();
        pool_name(&pool.name());
        if pool.view().generation() < 0 {
            pool.generation().invalid("must be greater than or equal to zero");
        }
        let count = pool.view().resource_slice_count();
        if count <= 0 {
            pool.resource_slice_count().invalid_as(count, "must be greater than zero");
        }
        node_selection(&spec);
        if !spec.shared_counters().is_empty()
            && !spec.devices().is_empty()
            && changes::COUNTERS_IN_SEPARATE_SLICES.is_on()
        {
            spec.invalid_as("", "only one of `sharedCounters` or `devices` is allowed");
        }
        devices(&spec.devices(), spec.per_device_node_selection().is_true());
        counter_sets(&spec.shared_counters(), CounterSet::NAME, CounterSet::COUNTERS, COUNTER_SETS_MAX);
    })
}

/// Exactly one field must select the nodes of a ResourceSlice.
fn node_selection(spec: &At<'_, ResourceSliceSpec>) {
    let (node, selector) = (spec.node_name(), spec.node_selector());
    let mut selectors = Vec::new();
    if !node.is_empty() {
        selectors.push("`nodeName`");
        node.must_follow(names::is_dns1123_subdomain);
    } else if node.is_set() {
        node.invalid("must be either unset or set to a non-empty string");
    }
    if selector.is_set() {
        selectors.push("`nodeSelector`");
        node_selector(&selector);
        let terms = selector.node_selector_terms();
        if terms.len() != 1 {
            terms.invalid("must have exactly one node selector term");
        }
    }
    for (flag, shown) in
        [(spec.all_nodes(), "`allNodes`"), (spec.per_device_node_selection(), "`perDeviceNodeSelection`")]
    {
        if flag.is_true() {
            selectors.push(shown);
        } else if flag.is_set() {
            flag.invalid("must be either unset or set to true");
        }
    }
    let one = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match selectors.len() {
        0 => spec.required(one),
        1 => {}
        _ => spec.invalid_as(
            format!("{{{}}}", selectors.join(", ")),
            format!("{one}, but multiple fields are set"),
        ),
    }
}

fn devices(devices: &At<'_, List<Device>>, select_nodes: bool) {
    let is_large = |device: &Device| !device.taints().is_empty() || !device.consumes_counters().is_empty();
    devices.at_most(if devices.view().iter().any(is_large) { LARGE_DEVICES_MAX } else { DEVICES_MAX });
    let mut seen = BTreeSet::new();
    for device in devices.items() {
        device.name().must_follow(names::is_dns1123_label);
        device.unique_by(Device::NAME, &mut seen);
        attributes::of_device(&device);
        capacity::request_policies(&device);
        device.taints().at_most(TAINTS_MAX);
        device.taints().items().for_each(|one| taint(&one));
        counter_sets(
            &device.consumes_counters(),
            DeviceCounterConsumption::COUNTER_SET,
            DeviceCounterConsumption::COUNTERS,
            CONSUMED_SETS_MAX,
        );
        device_nodes(&device, select_nodes);
        binding_conditions(&device, Device::BINDING_CONDITIONS, Device::BINDING_FAILURE_CONDITIONS);
    }
}

/// Validates the counter sets that a slice offers or a device consumes, which the field `key` names.
fn counter_sets<T: View>(
    sets: &At<'_, List<T>>,
    key: Field<T, Str>,
    counters: Field<T, StringMap<Counter>>,
    max: usize,
) {
    sets.at_most(max);
    let mut seen = BTreeSet::new();
    for set in sets.items() {
        set.field(key).needs(names::is_dns1123_label);
        set.unique_by(key, &mut seen);
        let counters = set.field(counters);
        if counters.is_empty() {
            counters.required("");
        }
        counters.at_most(COUNTERS_MAX);
        for (name, _) in counters.entries() {
            names::is_dns1123_label(name).into_iter().for_each(|why| counters.invalid_as(name, why));
        }
    }
}

/// A device selects its nodes with exactly one field if the slice leaves that to it, and otherwise with none.
fn device_nodes(device: &At<'_, Device>, select_nodes: bool) {
    let fields = [Device::NODE_NAME.any(), Device::NODE_SELECTOR.any(), Device::ALL_NODES.any()].into_iter();
    let selects = |name: &Field<Device, Any>| {
        let field = device.field(*name);
        field.is_set() && !(select_nodes && (field.json() == "" || field.json() == false))
    };
    let set: Vec<String> = fields.filter(selects).map(|f| format!("`{f}`")).collect();
    let flag = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    let one = format!("exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {flag}");
    match (select_nodes, set.len()) {
        (false, 0) | (true, 1) => {}
        (false, _) => device.invalid_as(
            Value::Null,
            format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {flag}"),
        ),
        (true, 0) => device.required(&one),
        (true, _) => device.invalid_as(format!("{{{}}}", set.join(", ")), one),
    }
    if !select_nodes {
        return;
    }
    if device.view().node_name() == Some("") {
        device.node_name().invalid("must not be empty");
    }
    device.node_name().follows(names::is_dns1123_subdomain);
    if device.node_selector().is_set() {
        node_selector(&device.node_selector());
    }
    if device.view().all_nodes() == Some(false) {
        device.all_nodes().invalid("must be either unset or set to true");
    }
}

/// Validates the binding conditions of a device or of an allocation result.
pub(super) fn binding_conditions<T: View>(
    owner: &At<'_, T>,
    success: Field<T, List<Str>>,
    failure: Field<T, List<Str>>,
) {
    for (field, other) in [(success, failure), (failure, success)] {
        let (list, mut seen) = (owner.field(field), BTreeSet::new());
        list.at_most(BINDING_CONDITIONS_MAX);
        for condition in list.items() {
            condition.must_follow(names::is_qualified_name);
            condition.unique(&mut seen);
            if field == failure && owner.field(success).list().contains(condition.json()) {
                condition.invalid(format!("{failure} must not overlap with {success}"));
            }
        }
        if list.is_empty() && !owner.field(other).is_empty() {
            list.invalid(format!("{field} are required to use {other}"));
        }
    }
}

fn taint(taint: &At<'_, DeviceTaint>) {
    taint.key().must_follow(names::is_qualified_name);
    taint.value().follows(names::is_label_value);
    taint.effect().needs_one_of(effects());
}

pub(super) fn slice_update(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    let mut errors = slice(new, context);
    errors.extend(check_update(ResourceSlice::of(new), ResourceSlice::of(old), |new, old| {
        let (new, old) = (new.spec(), old.spec());
        new.driver().unchanged(&old.driver());
        new.pool().name().unchanged(&old.pool().name());
        new.node_name().unchanged(&old.node_name());
    }));
    errors
}

pub(super) fn taint_rule(object: &Value, _: &Context<'_>) -> ErrorList {
    check(DeviceTaintRule::of(object), |rule| {
        taint(&rule.spec().taint());
        let selector = rule.spec().device_selector();
        if selector.driver().is_set() {
            driver_name(&selector.driver());
        }
        if selector.pool().is_set() {
            pool_name(&selector.pool());
        }
        selector.device().follows_if_set(names::is_dns1123_label);
    })
}

pub(super) fn taint_rule_status(new: &Value, _: &Value, _: &Context<'_>) -> ErrorList {
    check(DeviceTaintRule::of(new), |rule| {
        conditions(&rule.status().conditions());
        rule.status().conditions().at_most(RULE_CONDITIONS_MAX);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::json;

    #[test]
    fn resource_slice_node_selection_and_pool_are_validated() {
        let slice_of = |place: Value| {
            let mut object =
                json!({"spec": {"driver": "a.b", "pool": {"name": "p", "resourceSliceCount": 1}}});
            isopod_api::patch::merge_patch(&mut object, &json!({"spec": place}));
            object
        };
        assert_eq!(slice(&slice_of(json!({"nodeName": "n"})), &Context::TEST), vec![]);
        assert_eq!(slice(&slice_of(json!({})), &Context::TEST).len(), 1);
        for (change, want) in [
            (json!({"allNodes": true, "driver": "A.example"}), ""),
            (json!({"allNodes": true, "pool": {"name": "a/b"}}), ""),
            (json!({"allNodes": true, "pool": {"name": "a/B"}}), "spec.pool.name: Invalid value: \"B\""),
            (json!({"allNodes": true, "nodeName": ""}), "must be either unset or set to a non-empty string"),
            (json!({"allNodes": false, "nodeName": "n"}), "spec.allNodes: Invalid value: false"),
            (json!({"nodeName": "N"}), "spec.nodeName: Invalid value: \"N\""),
            (json!({"nodeName": "n", "allNodes": true}), "spec: Invalid value: \"{`nodeName`, `allNodes`}\""),
        ] {
            let errors = texts(&slice(&slice_of(change.clone()), &Context::TEST)).join("; ");
            assert!(errors.contains(want) && errors.is_empty() == want.is_empty(), "{change}: {errors}");
        }
        assert_eq!(
            slice_update(
                &slice_of(json!({"nodeName": "m"})),
                &slice_of(json!({"nodeName": "n"})),
                &Context::TEST
            )
            .len(),
            1
        );
    }
}
