//! kube-prometheus's files: its rules and dashboard queries, and the scrape configs that prometheus-operator would make
//! of its ServiceMonitors.

use anyhow::{Context, Result};
use isopod_testkit::shared;
use regex::{Captures, Regex};
use serde_json::{Value, json};
use std::path::PathBuf;

/// The files whose rules are about Kubernetes. The others are about Prometheus, its exporters and the machine.
const KUBERNETES_RULES: [&str; 2] = ["kubernetesControlPlane", "kubePrometheus"];
const OTHER_RULES: [&str; 6] =
    ["alertmanager", "grafana", "kubeStateMetrics", "nodeExporter", "prometheus", "prometheusOperator"];
/// Parts of the names of dashboards about other programs.
const OTHER_DASHBOARDS: &str = "windows|^(alertmanager|grafana|prometheus|node)";
/// The shortest `for` of an alert that has one: two evaluations.
const PENDING_SECONDS_MIN: u64 = 10;

/// An expression of a rule or a dashboard.
pub(super) struct Query {
    /// The alert, the recorded series or the dashboard.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) expression: String,
    /// False if it is in another program's rules or dashboard.
    pub(super) about_kubernetes: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Alert,
    Record,
    Panel,
}

pub(super) fn path(name: &str) -> Result<PathBuf> {
    Ok(shared("manifests/kube-prometheus")?.join(format!("{name}.yaml")))
}

fn read(name: &str) -> Result<Value> {
    isopod_api::yaml::from_slice(&std::fs::read(path(name)?)?).with_context(|| name.to_owned())
}

/// The items of a list; none if it is absent.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The entries of a map; none if it is absent.
pub(super) fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

/// A string; empty if it is absent.
pub(super) fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

fn groups(file: &str) -> Result<Vec<Value>> {
    Ok(items(&read(&format!("{file}-prometheusRule"))?["spec"]["groups"]).to_vec())
}

/// All rules as one rule file. Groups use the global interval, and each minute of a `for` becomes a second.
pub(super) fn rule_file() -> Result<Value> {
    let mut all = Vec::new();
    for file in KUBERNETES_RULES.into_iter().chain(OTHER_RULES) {
        for group in groups(file)? {
            let mut rules = items(&group["rules"]).to_vec();
            for pending in rules.iter_mut().filter_map(|rule| rule.get_mut("for")) {
                let minutes = text(pending).parse::<jiff::SignedDuration>()?.as_mins().unsigned_abs();
                *pending = json!(format!("{}s", minutes.max(PENDING_SECONDS_MIN)));
            }
            all.push(json!({"name": group["name"], "rules": rules}));
        }
    }
    Ok(json!({"groups": all}))
}

/// Every rule, and every dashboard query with the workloads of `shop.yaml` selected.
pub(super) fn queries() -> Result<Vec<Query>> {
    let mut queries = Vec::new();
    for file in KUBERNETES_RULES.into_iter().chain(OTHER_RULES) {
        for rule in groups(file)?.iter().flat_map(|group| items(&group["rules"])) {
            let (kind, name) = match rule.get("alert") {
                Some(name) => (Kind::Alert, name),
                None => (Kind::Record, &rule["record"]),
            };
            let (name, expression) = (text(name).to_owned(), text(&rule["expr"]).to_owned());
            queries.push(Query {
                name,
                kind,
                expression,
                about_kubernetes: KUBERNETES_RULES.contains(&file),
            });
        }
    }
    let (other, variable) = (Regex::new(OTHER_DASHBOARDS)?, Regex::new(r"\$\{?([a-zA-Z_]\w*)\}?")?);
    let definitions = read("grafana-dashboardDefinitions")?;
    for (name, dashboard) in items(&definitions["items"]).iter().flat_map(|map| entries(&map["data"])) {
        visit(&serde_json::from_str(text(dashboard))?, &mut |node| {
            if let Some(expression) = node["expr"].as_str() {
                queries.push(Query {
                    name: name.clone(),
                    kind: Kind::Panel,
                    expression: variable
                        .replace_all(expression, |found: &Captures| selected(&found[1]))
                        .into(),
                    about_kubernetes: !other.is_match(name),
                });
            }
        });
    }
    Ok(queries)
}

/// The value of a dashboard's variable.
fn selected(variable: &str) -> &'static str {
    match variable {
        "__rate_interval" | "interval" => "5m",
        "cluster" => "",
        "namespace" => "shop",
        "pod" => "store-0",
        "volume" => "data-store-0",
        "node" => "node-1",
        _ => ".+",
    }
}

/// Calls `see` with a value and everything in it.
pub(super) fn visit(value: &Value, see: &mut dyn FnMut(&Value)) {
    see(value);
    items(value).iter().chain(entries(value).map(|(_, child)| child)).for_each(|child| visit(child, see));
}

/// One scrape config for each endpoint of a ServiceMonitor, at the global interval.
pub(super) fn scrape_configs(monitor: &Value) -> Vec<Value> {
    let (metadata, spec) = (&monitor["metadata"], &monitor["spec"]);
    let name = text(&metadata["name"]);
    let namespaces = spec["namespaceSelector"].get("matchNames").cloned();
    let namespaces = namespaces.unwrap_or_else(|| json!([metadata["namespace"]]));
    // In the stock manifests, kube-rbac-proxy adds TLS to these.
    let plain = matches!(name, "node-exporter" | "kube-state-metrics");
    let config = |(index, endpoint): (usize, &Value)| {
        let mut relabelings = target_relabelings(spec, text(&endpoint["port"]));
        relabelings.extend(items(&endpoint["relabelings"]).iter().map(snake_case));
        let mut metric_relabelings =
            Vec::from_iter(items(&endpoint["metricRelabelings"]).iter().map(snake_case));
        // The dashboards leave out loop devices, and the test's disk is one.
        metric_relabelings.push(json!({
            "source_labels": ["device"], "regex": "/dev/loop([0-9]+)", "target_label": "device", "replacement": "/dev/md$1",
        }));
        let mut config = json!({
            "job_name": format!("{name}/{index}"),
            "kubernetes_sd_configs": [{"role": "endpointslice", "namespaces": {"names": namespaces}}],
            "metrics_path": endpoint["path"].as_str().unwrap_or("/metrics"),
            "scheme": endpoint["scheme"].as_str().filter(|_| !plain).unwrap_or("http"),
            "relabel_configs": relabelings,
            "metric_relabel_configs": metric_relabelings,
        });
        for field in ["bearerTokenFile", "honorLabels", "honorTimestamps", "tlsConfig"] {
            if let Some(value) = endpoint.get(field) {
                config[snake_case_name(field)] = snake_case(value);
            }
        }
        config
    };
    items(&spec["endpoints"]).iter().enumerate().map(config).collect()
}

/// Selects a monitor's Services and port, and gives their targets the operator's labels.
fn target_relabelings(spec: &Value, port: &str) -> Vec<Value> {
    let meta = |name: &str| format!("__meta_kubernetes_{}", name.replace(['.', '/', '-'], "_"));
    let keep =
        |from: &str, value: &str| json!({"action": "keep", "source_labels": [meta(from)], "regex": value});
    let copy =
        |from: &str, to: &str| json!({"source_labels": [meta(from)], "regex": "(.+)", "target_label": to});
    let selector = entries(&spec["selector"]["matchLabels"]);
    let mut steps: Vec<Value> =
        selector.map(|(label, value)| keep(&format!("service_label_{label}"), text(value))).collect();
    let target = ["kind", "name"].map(|part| meta(&format!("endpointslice_address_target_{part}")));
    steps.extend([
        keep("endpointslice_port_name", port),
        json!({"source_labels": target, "regex": "Node;(.*)", "target_label": "node"}),
        copy("namespace", "namespace"),
        copy("service_name", "service"),
        copy("pod_name", "pod"),
        copy("pod_container_name", "container"),
        copy("service_name", "job"),
        copy(&format!("service_label_{}", text(&spec["jobLabel"])), "job"),
        json!({"replacement": port, "target_label": "endpoint"}),
    ]);
    steps
}

/// The operator's fields are Prometheus's in camel case.
fn snake_case(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            map.iter().map(|(name, value)| (snake_case_name(name), value.clone())).collect()
        }
        other => other.clone(),
    }
}

fn snake_case_name(name: &str) -> String {
    let letter = |c: char| c.is_uppercase().then_some('_').into_iter().chain(c.to_lowercase());
    name.chars().flat_map(letter).collect()
}
