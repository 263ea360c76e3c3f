//! Table columns of HorizontalPodAutoscalers.

use isopod_api::Value;
use isopod_api::view::autoscaling::{
    HorizontalPodAutoscaler, MetricSourceType, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
};
use isopod_api::view::{QuantityString, View};
use jiff::Timestamp;

use crate::kinds::columns::Column;

/// Maximum number of metrics shown.
const SHOWN_MAX: usize = 2;

pub(super) const AUTOSCALER: &[Column] = &[
    Column::text("Reference", "Workload that is scaled."),
    Column::text("Targets", "Every metric as it is, and as it should be."),
    Column::text("MinPods", "Fewest replicas."),
    Column::text("MaxPods", "Most replicas."),
    Column::text("Replicas", "Replicas now."),
];

pub(super) fn autoscaler(autoscaler: &Value, _: Timestamp) -> Vec<Value> {
    let autoscaler = HorizontalPodAutoscaler::of(autoscaler);
    let (spec, target) = (autoscaler.spec(), autoscaler.spec().scale_target_ref());
    vec![
        format!("{}/{}", target.kind(), target.name()).into(),
        metrics(autoscaler).into(),
        spec.min_replicas().map_or_else(|| "<unset>".to_owned(), |min| min.to_string()).into(),
        spec.max_replicas().into(),
        autoscaler.status().current_replicas().into(),
    ]
}

fn metrics(autoscaler: &HorizontalPodAutoscaler) -> String {
    let (specs, statuses) = (autoscaler.spec().metrics(), autoscaler.status().current_metrics());
    if specs.is_empty() {
        return "<none>".to_owned();
    }
    let metric = |(i, spec)| metric(spec, statuses.get(i).unwrap_or_default());
    let shown: Vec<String> = specs.iter().enumerate().take(SHOWN_MAX).map(metric).collect();
    let shown = shown.join(", ");
    if specs.len() > SHOWN_MAX { format!("{shown} + {} more...", specs.len() - SHOWN_MAX) } else { shown }
}

fn metric(spec: &MetricSpec, status: &MetricStatus) -> String {
    match spec.type_().get() {
        Some(MetricSourceType::External) => {
            value(spec.external().target(), status.external().current(), " (avg)")
        }
        Some(MetricSourceType::Object) => value(spec.object().target(), status.object().current(), " (avg)"),
        Some(MetricSourceType::Pods) => value(spec.pods().target(), status.pods().current(), ""),
        Some(MetricSourceType::Resource) => {
            let source = spec.resource();
            format!("{}: {}", source.name(), usage(source.target(), status.resource().current()))
        }
        Some(MetricSourceType::ContainerResource) => {
            let source = spec.container_resource();
            format!("{}: {}", source.name(), usage(source.target(), status.container_resource().current()))
        }
        None => "<unknown type>".to_owned(),
    }
}

/// The current and the target value of a metric. Averages end with `average_suffix`.
fn value(target: &MetricTarget, current: &MetricValueStatus, average_suffix: &str) -> String {
    match target.average_value().if_set() {
        Some(average) => format!("{}/{average}{average_suffix}", amount(current.average_value())),
        None => format!("{}/{}", amount(current.value()), amount(target.value())),
    }
}

/// The current and the target usage of a resource.
fn usage(target: &MetricTarget, current: &MetricValueStatus) -> String {
    if target.average_value().is_set() {
        return value(target, current, "");
    }
    let percent =
        |value: Option<i64>, absent: &str| value.map_or_else(|| absent.to_owned(), |v| format!("{v}%"));
    format!(
        "{}/{}",
        percent(current.average_utilization(), "<unknown>"),
        percent(target.average_utilization(), "<auto>")
    )
}

fn amount(amount: &QuantityString) -> &str {
    amount.if_set().map_or("<unknown>", QuantityString::text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn hpa_table_columns_are_rendered() {
        let cpu =
            json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 80}}});
        let now =
            json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 12}}});
        let queue = json!({"type": "External", "external": {"target": {"averageValue": "30"}}});
        let object = json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 5,
            "metrics": [cpu, queue, {"type": "Pods", "pods": {}}]}, "status": {"currentMetrics": [now]}});
        assert_eq!(
            autoscaler(&object, Timestamp::UNIX_EPOCH),
            [
                json!("Deployment/web"),
                json!("cpu: 12%/80%, <unknown>/30 (avg) + 1 more..."),
                json!("<unset>"),
                json!(5),
                json!(0)
            ]
        );
    }
}
