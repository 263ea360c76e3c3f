//! HorizontalPodAutoscaler conversion. v1 supports only average CPU utilization; other v2 fields become annotations.
//!
//! Unlike upstream's, the JSON in those annotations has sorted keys and no nulls. It means the same.

use crate::defaults::{CPU_UTILIZATION_DEFAULT, cpu_metric};
use crate::view::autoscaling::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec as Spec, HorizontalPodAutoscalerStatus as Status,
    MetricSourceType, MetricSpec, MetricStatus,
};
use crate::view::meta::ObjectMeta;
use crate::view::{List, View};
use crate::{Map, Value, json};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
/// Reserved by upstream for the round trip too, and never shown in v2.
const TOLERANCES: [&str; 2] = [
    "autoscaling.alpha.kubernetes.io/scale-down-tolerance",
    "autoscaling.alpha.kubernetes.io/scale-up-tolerance",
];

/// The field that holds a metric's source, by metric type.
fn member(metric: &Map) -> &'static str {
    match metric.get("type").and_then(Value::as_str) {
        Some("Pods") => "pods",
        Some("Object") => "object",
        Some("External") => "external",
        Some("ContainerResource") => "containerResource",
        _ => "resource",
    }
}

pub(super) fn to_v2(autoscaler: &mut HorizontalPodAutoscaler) {
    let mut noted = Map::new();
    if let Some(annotations) = autoscaler.metadata_mut().field_mut(ObjectMeta::ANNOTATIONS) {
        annotations.retain(|name, _| !TOLERANCES.contains(&name));
        for name in [METRICS, CURRENT_METRICS, CONDITIONS, BEHAVIOR] {
            if let Some(value) = annotations.remove_key(name).and_then(|text| text.text().parse().ok()) {
                noted.insert(name, value);
            }
        }
    }
    let mut list = |name: &str| match noted.remove(name) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    };
    let (others, current, conditions) = (list(METRICS), list(CURRENT_METRICS), list(CONDITIONS));
    let spec = autoscaler.spec_mut();
    let mut metrics: Vec<Value> = others.into_iter().map(|metric| metric_to_v2(metric, false)).collect();
    if let Some(percent) =
        spec.remove(Spec::TARGET_CPU_UTILIZATION_PERCENTAGE).and_then(|percent| percent.get())
    {
        metrics.push(cpu_metric(percent));
    }
    if metrics.is_empty() {
        metrics.push(cpu_metric(CPU_UTILIZATION_DEFAULT));
    }
    spec.set(Spec::METRICS, metrics);
    let has_rules =
        |behavior: &Value| behavior.as_object().is_some_and(|map| map.values().any(Value::is_object));
    if let Some(behavior) = noted.remove(BEHAVIOR).filter(has_rules) {
        spec.set(Spec::BEHAVIOR, with_initials(behavior, false));
    }
    let status = autoscaler.status_mut();
    let percent = status.remove(Status::CURRENT_CPU_UTILIZATION_PERCENTAGE);
    let current: Vec<Value> = match (current.is_empty(), percent) {
        (true, Some(percent)) if percent.is_set() => vec![json!({
            "type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}},
        })],
        _ => current.into_iter().map(|metric| metric_to_v2(metric, true)).collect(),
    };
    status.set(Status::CURRENT_METRICS, current).set(Status::CONDITIONS, conditions);
}

pub(super) fn to_v1(autoscaler: &mut HorizontalPodAutoscaler) {
    let mut noted: Vec<(&str, Value)> = Vec::new();
    let spec = autoscaler.spec_mut();
    let mut others = Vec::new();
    let mut percent = None;
    for metric in into_values(spec.remove(Spec::METRICS)) {
        match target_cpu_percent(metric.view()) {
            Some(found) => percent = percent.or(Some(found)),
            None => others.push(metric_to_v1(metric, false)),
        }
    }
    if let Some(percent) = percent {
        spec.set(Spec::TARGET_CPU_UTILIZATION_PERCENTAGE, percent);
    }
    if let Some(behavior) = spec.remove(Spec::BEHAVIOR).map(View::into_json).filter(Value::is_object) {
        noted.push((BEHAVIOR, with_initials(behavior, true)));
    }
    let status = autoscaler.status_mut();
    let current = into_values(status.remove(Status::CURRENT_METRICS));
    if let Some(percent) = current.iter().find_map(|metric| current_cpu_percent(metric.view())) {
        status.set(Status::CURRENT_CPU_UTILIZATION_PERCENTAGE, percent);
    }
    let conditions = into_values(status.remove(Status::CONDITIONS));
    let current: Vec<Value> = current.into_iter().map(|metric| metric_to_v1(metric, true)).collect();
    for (name, list) in [(METRICS, others), (CURRENT_METRICS, current), (CONDITIONS, conditions)] {
        if !list.is_empty() {
            noted.push((name, Value::Array(list)));
        }
    }
    for (name, value) in noted {
        autoscaler.metadata_mut().annotations_mut().insert(name, value.to_string());
    }
}

fn into_values<T: View>(list: Option<List<T>>) -> Vec<Value> {
    match list.map(View::into_json) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// The target CPU utilization of a v2 metric, in percent.
fn target_cpu_percent(metric: &MetricSpec) -> Option<i64> {
    let is_cpu = metric.type_() == MetricSourceType::Resource && metric.resource().name() == "cpu";
    metric.resource().target().average_utilization().filter(|_| is_cpu)
}

/// The current CPU utilization of a v2 metric, in percent.
fn current_cpu_percent(metric: &MetricStatus) -> Option<i64> {
    let is_cpu = metric.type_() == MetricSourceType::Resource && metric.resource().name() == "cpu";
    metric.resource().current().average_utilization().filter(|_| is_cpu)
}

/// The v1 field names of a target or current value: value, average value, average utilization.
fn amounts(kind: &str, status: bool) -> [(&'static str, &'static str); 3] {
    match (status, kind) {
        (false, "object") => {
            [("targetValue", "value"), ("averageValue", "averageValue"), ("", "averageUtilization")]
        }
        (true, "object") => {
            [("currentValue", "value"), ("averageValue", "averageValue"), ("", "averageUtilization")]
        }
        (false, _) => [
            ("targetValue", "value"),
            ("targetAverageValue", "averageValue"),
            ("targetAverageUtilization", "averageUtilization"),
        ],
        (true, _) => [
            ("currentValue", "value"),
            ("currentAverageValue", "averageValue"),
            ("currentAverageUtilization", "averageUtilization"),
        ],
    }
}

fn metric_to_v2(metric: Value, status: bool) -> Value {
    let Value::Object(mut metric) = metric else { return metric };
    let kind = member(&metric);
    let Some(Value::Object(mut old)) = metric.remove(kind) else { return Value::Object(metric) };
    let mut amount = Map::new();
    for (from, to) in amounts(kind, status) {
        if let Some(value) = old.remove(from).filter(|value| !value.is_null()) {
            amount.insert(to, value);
        }
    }
    if !status {
        let target = match kind {
            "object" if !amount.contains_key("averageValue") => "Value",
            "external" if amount.contains_key("value") => "Value",
            _ if amount.contains_key("averageUtilization") => "Utilization",
            _ => "AverageValue",
        };
        // v1 cannot leave out the value of an object metric, and has zero in its place.
        if target == "AverageValue" && amount.get("value").is_some_and(|value| *value == "0") {
            amount.remove("value");
        }
        amount.insert("type", target.into());
    }
    let mut new = Map::new();
    if let Some(described) = old.remove("target") {
        new.insert("describedObject", described);
    }
    if let Some(name) = old.remove("metricName") {
        let selector = old.remove("selector").or_else(|| old.remove("metricSelector"));
        let mut identifier = Map::from_iter([("name".to_owned(), name)]);
        identifier.extend(selector.map(|selector| ("selector".to_owned(), selector)));
        new.insert("metric", Value::Object(identifier));
    }
    new.extend(old);
    new.insert(if status { "current" } else { "target" }, Value::Object(amount));
    metric.insert(kind, Value::Object(new));
    Value::Object(metric)
}

fn metric_to_v1(metric: Value, status: bool) -> Value {
    let Value::Object(mut metric) = metric else { return metric };
    let kind = member(&metric);
    let Some(Value::Object(mut new)) = metric.remove(kind) else { return Value::Object(metric) };
    let mut old = Map::new();
    if let Some(Value::Object(mut amount)) = new.remove(if status { "current" } else { "target" }) {
        for (to, from) in amounts(kind, status).into_iter().filter(|(to, _)| !to.is_empty()) {
            if let Some(value) = amount.remove(from).filter(|value| !value.is_null()) {
                old.insert(to, value);
            }
        }
        // Required in v1, although v2 has no counterpart.
        let required = match (kind, status) {
            ("object", false) => "targetValue",
            ("object" | "external", true) => "currentValue",
            ("resource" | "containerResource", true) => "currentAverageValue",
            _ => "",
        };
        if !required.is_empty() {
            old.get_or_insert_with(required, || "0".into());
        }
    }
    if let Some(described) = new.remove("describedObject") {
        old.insert("target", described);
    }
    if let Some(Value::Object(mut identifier)) = new.remove("metric") {
        old.insert("metricName", identifier.remove("name").unwrap_or_default());
        if let Some(selector) = identifier.remove("selector") {
            let name = if kind == "external" { "metricSelector" } else { "selector" };
            old.insert(name, selector);
        }
    }
    old.extend(new);
    metric.insert(kind, Value::Object(old));
    Value::Object(metric)
}

/// The behavior annotation capitalizes field names.
fn with_initials(value: Value, upper: bool) -> Value {
    match value {
        Value::Object(map) => {
            let entries = map.into_iter().map(|(key, value)| {
                let mut chars = key.chars();
                let first =
                    chars.next().map(|c| if upper { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() });
                (first.into_iter().chain(chars).collect::<String>(), with_initials(value, upper))
            });
            Value::Object(entries.collect())
        }
        Value::Array(items) => {
            Value::Array(items.into_iter().map(|item| with_initials(item, upper)).collect())
        }
        scalar => scalar,
    }
}
