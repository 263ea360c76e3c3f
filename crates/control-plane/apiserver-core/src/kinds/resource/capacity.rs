//! Validation of the request policies of devices whose capacity several claims share.
//!
//! A `step` of zero or less in a `requestPolicy` is invalid. Upstream has no such check, and divides by the step.

use std::collections::BTreeSet;

use isopod_api::quantity::Quantity;
use isopod_api::release::changes::kinds as changes;
use isopod_api::view::resource::{CapacityRequestPolicy, CapacityRequestPolicyRange, Device};
use isopod_api::view::{At, Cursor, List, NOT_NEGATIVE, QuantityString};

const VALID_VALUES_MAX: usize = 10;

/// Validates the request policies of all capacities of a device.
pub(super) fn request_policies(device: &At<'_, Device>) {
    for (_, capacity) in device.capacity().entries() {
        let policy = capacity.request_policy();
        if device.allow_multiple_allocations().is_true() {
            request_policy(&policy, capacity.value().quantity().unwrap_or_default());
        } else {
            policy.must_be_unset("allowMultipleAllocations must be true");
        }
    }
}

fn request_policy(policy: &At<'_, CapacityRequestPolicy>, capacity: Quantity) {
    let (values, range, default) = (policy.valid_values(), policy.valid_range(), policy.default());
    match (!values.is_empty(), range.is_set(), default.quantity()) {
        (false, false, _) => {}
        (true, true, _) => policy.forbidden(
            r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#,
        ),
        (true, false, None) => default.required("required when validValues is defined"),
        (false, true, None) => default.required("required when validRange is defined"),
        (true, false, Some(default)) => valid_values(&values, default, capacity),
        (false, true, Some(default)) => valid_range(&range, default, capacity),
    }
}

fn valid_values(values: &At<'_, List<QuantityString>>, default: Quantity, capacity: Quantity) {
    values.at_most(VALID_VALUES_MAX);
    let (mut seen, mut previous) = (BTreeSet::new(), None);
    for value in values.items() {
        let amount = value.quantity().unwrap_or_default();
        if previous.replace(amount) > Some(amount) {
            value.invalid("values must be sorted in ascending order");
        }
        if amount > capacity {
            value.invalid(format!("option is larger than capacity value: {capacity}"));
        }
        if !seen.insert(amount) {
            value.duplicate();
        }
    }
    if !seen.contains(&default) {
        values.invalid_as(default.to_string(), "default value is not valid according to the requestPolicy");
    }
}

fn valid_range(range: &At<'_, CapacityRequestPolicyRange>, default: Quantity, capacity: Quantity) {
    let Some(min) = range.min().quantity() else {
        return range.min().required("required when validRange is defined");
    };
    let refuse = |wrong: bool, field: &Cursor<'_>, shown: Quantity, detail: String| {
        if wrong {
            field.invalid_as(shown.to_string(), detail);
        }
    };
    let (at_min, at_max, at_step) = (&range.min().any(), &range.max().any(), &range.step().any());
    // Upstream reports the policy's default below the range.
    let at_default = &range.elsewhere("default");
    let is_strict = changes::NON_NEGATIVE_REQUEST_RANGE.is_on();
    let (below, above) = if is_strict { (at_default, at_default) } else { (at_min, at_max) };
    refuse(min > capacity, at_min, min, format!("min is larger than capacity value: {capacity}"));
    refuse(default < min, below, default, format!("default is less than min: {min}"));
    let max = range.max().quantity();
    if let Some(max) = max {
        refuse(min > max, at_max, min, format!("min is larger than max: {max}"));
        refuse(max > capacity, at_max, max, format!("max is larger than capacity value: {capacity}"));
        refuse(default > max, above, default, format!("default is more than max: {max}"));
    }
    let Some(step) = range.step().quantity() else { return };
    if step.value() <= 0 {
        return refuse(true, at_step, step, "must be greater than zero".to_owned());
    }
    let next = min.add(step);
    refuse(
        next > capacity,
        at_step,
        step,
        format!("one step {next} is larger than capacity value: {capacity}"),
    );
    if is_strict && min.signum() < 0 {
        for (field, amount) in [(at_default, Some(default)), (at_min, Some(min)), (at_max, max)] {
            let amount = amount.unwrap_or_default();
            refuse(amount.signum() < 0, field, amount, NOT_NEGATIVE.to_owned());
        }
        return;
    }
    for value in [Some(default), max].into_iter().flatten() {
        let is_off = value.value().saturating_sub(min.value()) % step.value() != 0;
        refuse(
            is_off,
            at_step,
            value,
            format!("value is not a multiple of a given step ({step}) from ({min})"),
        );
    }
}
