//! Table columns of node and pod metrics.

use isopod_api::Value;
use isopod_api::quantity::Quantity;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::metrics::{ContainerMetrics, NodeMetrics, PodMetrics};
use isopod_api::view::{QuantityString, StringMap, View};

use super::Strategy;
use super::columns::{Column, NAME};

pub(super) const STRATEGIES: &[&Strategy] = &[&NODE, &POD];

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("cpu", "Cores in use."),
    Column::text("memory", "Working set."),
    Column::text("Window", "Time over which the use of cores is an average."),
];

const NODE: Strategy = Strategy {
    group: "metrics.k8s.io",
    kind: "NodeMetrics",
    name_and_age: false,
    columns: COLUMNS,
    row: |node, _| {
        let node = NodeMetrics::of(node);
        cells(node.metadata(), &[node.usage()], node.window())
    },
    ..Strategy::DEFAULT
};

const POD: Strategy = Strategy {
    group: "metrics.k8s.io",
    kind: "PodMetrics",
    name_and_age: false,
    columns: COLUMNS,
    row: |pod, _| {
        let pod = PodMetrics::of(pod);
        let usages: Vec<_> = pod.containers().iter().map(ContainerMetrics::usage).collect();
        cells(pod.metadata(), &usages, pod.window())
    },
    ..Strategy::DEFAULT
};

fn cells(metadata: &ObjectMeta, usages: &[&StringMap<QuantityString>], window: &str) -> Vec<Value> {
    let sum = |resource: &str| {
        let amounts = usages.iter().filter_map(|usage| usage.entry(resource).get());
        amounts.reduce(Quantity::add).unwrap_or(Quantity::ZERO).to_string()
    };
    vec![metadata.name().into(), sum("cpu").into(), sum("memory").into(), window.into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn pod_usage_is_the_sum_of_container_usage() {
        let container = |cpu, memory| json!({"usage": {"cpu": cpu, "memory": memory}});
        let pod = json!({"metadata": {"name": "p"}, "window": "15s",
            "containers": [container("1500000n", "1Mi"), container("250m", "1025Ki")]});
        assert_eq!((POD.row)(&pod, jiff::Timestamp::UNIX_EPOCH), ["p", "251500u", "2049Ki", "15s"]);
    }
}
