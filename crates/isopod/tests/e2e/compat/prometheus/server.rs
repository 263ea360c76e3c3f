//! Debian's Prometheus in a pod with the stock service account and roles, and a client for its API.

use super::stock::{self, entries, items, text};
use super::{TIMEOUT, state_metrics};
use crate::BUSYBOX;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, Host, until};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/prometheus/usr/bin");
/// Of scrapes and of rules.
const INTERVAL: &str = "5s";
const MANIFESTS: [&str; 14] = [
    "namespace",
    "prometheus-serviceAccount",
    "prometheus-clusterRole",
    "prometheus-clusterRoleBinding",
    "prometheus-roleSpecificNamespaces",
    "prometheus-roleBindingSpecificNamespaces",
    "nodeExporter-service",
    "nodeExporter-serviceMonitor",
    "kubeStateMetrics-serviceMonitor",
    "kubernetesControlPlane-serviceMonitorApiserver",
    "kubernetesControlPlane-serviceMonitorCoreDNS",
    "kubernetesControlPlane-serviceMonitorKubeControllerManager",
    "kubernetesControlPlane-serviceMonitorKubeScheduler",
    "kubernetesControlPlane-serviceMonitorKubelet",
];

/// A running Prometheus.
pub(super) struct Prometheus {
    host: Host,
    address: String,
}

/// A series selector of PromQL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Selector {
    pub(super) name: String,
    /// Such as `code=~"5.."`.
    pub(super) matchers: BTreeSet<String>,
}

impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{{{}}}", self.name, Vec::from_iter(self.matchers.iter().cloned()).join(","))
    }
}

impl Prometheus {
    /// Installs the monitors, and starts the exporters and Prometheus. `agent` is the host of node-2.
    pub(super) fn start(cluster: &Cluster, agent: &Host) -> Result<Self> {
        let programs = Path::new(PROGRAMS).canonicalize().context("run scripts/install-deps compat")?;
        let apply = |names: &[&str]| {
            let mut arguments = vec!["apply".to_owned(), "--server-side".to_owned()];
            for name in names {
                arguments.push(format!("--filename={}", stock::path(name)?.display()));
            }
            cluster.kubectl(&Vec::from_iter(arguments.iter().map(String::as_str)))
        };
        apply(&["0servicemonitorCustomResourceDefinition"])?;
        until("the monitors are accepted", TIMEOUT, || apply(&MANIFESTS))?;
        until("isopod adds a monitor", TIMEOUT, || {
            cluster.kubectl(&["get", "-n=kube-system", "smon/kube-proxy"])
        })?;

        let monitors: Value =
            serde_json::from_str(&cluster.kubectl(&["get", "servicemonitors", "-A", "-ojson"])?)?;
        let config = json!({
            "global": {"scrape_interval": INTERVAL, "scrape_timeout": INTERVAL, "evaluation_interval": INTERVAL},
            "rule_files": ["rules.json"],
            "scrape_configs": items(&monitors["items"]).iter().flat_map(stock::scrape_configs).collect::<Value>(),
        });
        let directory = cluster.directory.path().join("prometheus");
        fs::create_dir(&directory)?;
        fs::write(directory.join("config.json"), config.to_string())?;
        fs::write(directory.join("rules.json"), stock::rule_file()?.to_string())?;
        state_metrics::serve(cluster)?;
        cluster.apply(
            &include_str!("monitoring.yaml")
                .replace("BUSYBOX", BUSYBOX)
                .replace("PROGRAMS", &programs.to_string_lossy())
                .replace("CONFIG", &directory.to_string_lossy())
                .replace("SERVER", &cluster.host.address.to_string())
                .replace("AGENT", &agent.address.to_string()),
        )?;
        until("Prometheus answers", TIMEOUT, || {
            let ip =
                cluster.kubectl(&["get", "-n=monitoring", "pod/prometheus", "-ojsonpath={.status.podIP}"])?;
            let prometheus = Self { host: cluster.host.clone(), address: format!("{ip}:9090") };
            let log = || cluster.kubectl(&["logs", "-n=monitoring", "prometheus"]).unwrap_or_default();
            prometheus.values("1 + vector(0)").with_context(log)?;
            Ok(prometheus)
        })
    }

    fn get(&self, path: &str, parameters: &[(&str, &str)]) -> Result<Value> {
        let url = url::Url::parse_with_params(&format!("http://{}", self.address), parameters)?;
        let mut stream = self.host.enter(|| Ok(TcpStream::connect(&self.address)?))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request = format!("GET /api/v1/{path}?{} HTTP/1.0\r\n\r\n", url.query().unwrap_or_default());
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (_, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
        let mut body: Value = serde_json::from_str(body).with_context(|| response.clone())?;
        ensure!(body["status"] == "success", "{parameters:?}: {}", body["error"]);
        Ok(body["data"].take())
    }

    /// The current values of an expression, without NaN, for which a dashboard draws nothing.
    pub(super) fn values(&self, expression: &str) -> Result<Vec<f64>> {
        let data = self.get("query", &[("query", expression)])?;
        let samples = match text(&data["resultType"]) {
            "scalar" => vec![&data["result"]],
            _ => items(&data["result"]).iter().map(|series| &series["value"]).collect(),
        };
        let values = samples.iter().filter_map(|sample| text(&sample[1]).parse::<f64>().ok());
        Ok(values.filter(|value| !value.is_nan()).collect())
    }

    /// Whether a selector has ever matched a series.
    pub(super) fn has(&self, selector: &str) -> Result<bool> {
        Ok(!items(&self.get("series", &[("match[]", selector), ("limit", "1")])?).is_empty())
    }

    /// The selectors in an expression, according to Prometheus's parser.
    pub(super) fn selectors(&self, expression: &str) -> Result<BTreeSet<Selector>> {
        let mut selectors = BTreeSet::new();
        stock::visit(&self.get("parse_query", &[("query", expression)])?, &mut |node| {
            if matches!(text(&node["type"]), "vectorSelector" | "matrixSelector") {
                let name = text(&node["name"]).to_owned();
                let matchers =
                    items(&node["matchers"]).iter().filter(|m| name.is_empty() || m["name"] != "__name__");
                let matchers =
                    matchers.map(|m| format!("{}{}{}", text(&m["name"]), text(&m["type"]), m["value"]));
                selectors.insert(Selector { matchers: matchers.collect(), name });
            }
        });
        Ok(selectors)
    }

    /// The names of the alerts that have ever fired.
    pub(super) fn fired(&self) -> Result<BTreeSet<String>> {
        let names = self.get("label/alertname/values", &[("match[]", r#"ALERTS{alertstate="firing"}"#)])?;
        Ok(items(&names).iter().map(|name| text(name).to_owned()).collect())
    }

    /// The labels of the alerts that are pending or firing, by name.
    pub(super) fn active(&self) -> Result<BTreeMap<String, String>> {
        let alerts = self.get("alerts", &[])?;
        let describe = |alert: &Value| {
            let labels = entries(&alert["labels"]).map(|(name, value)| format!("{name}={} ", text(value)));
            (
                text(&alert["labels"]["alertname"]).to_owned(),
                labels.collect::<String>() + text(&alert["value"]),
            )
        };
        Ok(items(&alerts["alerts"]).iter().map(describe).collect())
    }

    /// The discovered targets, each with its `labels`, `health`, `scrapeUrl` and `lastError`.
    pub(super) fn targets(&self) -> Result<Vec<Value>> {
        Ok(items(&self.get("targets", &[("state", "active")])?["activeTargets"]).to_vec())
    }
}
