//! Table columns of node and pod metrics.

use isopod_api::Value;
use isopod_api::quantity::Quantity;

use super::Strategy;
use super::columns::{Column, NAME};
use super::shared::{list_at, str_at};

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
    row: |node, _| cells(node, std::slice::from_ref(node)),
    ..Strategy::DEFAULT
};

const POD: Strategy = Strategy {
    group: "metrics.k8s.io",
    kind: "PodMetrics",
    name_and_age: false,
    columns: COLUMNS,
    row: |pod, _| cells(pod, list_at(pod, "containers")),
    ..Strategy::DEFAULT
};

fn cells(object: &Value, parts: &[Value]) -> Vec<Value> {
    let sum = |path: &str| {
        let amounts = parts.iter().filter_map(|part| str_at(part, path).parse().ok());
        amounts.reduce(Quantity::add).unwrap_or(Quantity::ZERO).to_string()
    };
    vec![
        str_at(object, "metadata.name").into(),
        sum("usage.cpu").into(),
        sum("usage.memory").into(),
        str_at(object, "window").into(),
    ]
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
