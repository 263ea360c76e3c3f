//! ResourceQuotas and LimitRanges.

mod validate;

use isopod_api::Value;
use isopod_api::release::changes::kinds as changes;
use isopod_api::view::core::ResourceQuota;
use isopod_api::view::{QuantityString, View};
use jiff::Timestamp;

use super::Strategy;
use super::columns::{CREATED_AT, Column, NAME, created_at_row};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "",
        kind: "ResourceQuota",
        validate: validate::quota,
        warnings: |quota, old| {
            let applies = old.is_none() && changes::QUOTA_ABOVE_LIMIT_WARNING.is_on();
            if applies { quota_warnings(quota.view()) } else { Vec::new() }
        },
        validate_update: validate::quota_update,
        validate_status_update: validate::quota_status,
        columns: &[
            Column::text("Request", "Use and bound of everything but limits."),
            Column::text("Limit", "Use and bound of limits."),
        ],
        row: quota_row,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "",
        kind: "LimitRange",
        validate: validate::limit_range,
        validate_update: |new, _, context| validate::limit_range(new, context),
        create_on_update: true,
        columns: &[NAME, CREATED_AT],
        row: created_at_row,
        name_and_age: false,
        ..Strategy::DEFAULT
    },
];

/// Warns about a quota on requests that is higher than the quota on limits.
fn quota_warnings(quota: &ResourceQuota) -> Vec<String> {
    let hard = |name: String| {
        let amount = quota.spec().hard().entry(&name).get()?;
        Some((name, amount))
    };
    let warning = |resource: &str| {
        let short = || hard(resource.to_owned()).filter(|_| matches!(resource, "cpu" | "memory"));
        let (requests, request) = hard(format!("requests.{resource}")).or_else(short)?;
        let (limits, limit) = hard(format!("limits.{resource}"))?;
        (request > limit)
            .then(|| format!("ResourceQuota {requests} ({request}) should be less than {limits} ({limit})"))
    };
    ["cpu", "memory", "storage", "ephemeral-storage"].into_iter().filter_map(warning).collect()
}

fn quota_row(quota: &Value, _: Timestamp) -> Vec<Value> {
    let (mut requests, mut limits) = (Vec::new(), Vec::new());
    let status = ResourceQuota::of(quota).status();
    for (resource, bound) in status.hard().iter() {
        let used = status.used().get(resource).map_or("0", QuantityString::text);
        let cell = format!("{resource}: {used}/{}", bound.if_set().map_or("0", QuantityString::text));
        if resource.starts_with("limits.") { limits.push(cell) } else { requests.push(cell) }
    }
    vec![requests.join(", ").into(), limits.join(", ").into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn resource_quota_table_columns_are_rendered() {
        let quota =
            json!({"status": {"hard": {"pods": "5", "limits.cpu": "2", "cpu": "1"}, "used": {"pods": "1"}}});
        assert_eq!(quota_row(&quota, Timestamp::UNIX_EPOCH), ["cpu: 0/1, pods: 1/5", "limits.cpu: 0/2"]);
    }
}
