//! kind's `kubeadmConfigPatches`, as far as they set flags, labels, taints and names.
//!
//! As in kubeadm, `InitConfiguration` is for the first server, `JoinConfiguration` for the other nodes, and the first
//! server's `ClusterConfiguration` for all servers.

use super::{AGENTS, SERVERS, Target, Translator};
use anyhow::{Context, Result, bail};
use isopod_local_cluster::Role;
use serde_json::Value;

const FIRST_SERVER: Target = (Role::Server, Some(1));

/// Translates the patch of one `node`, or of the cluster, which has that many `servers`.
pub(super) fn translate(
    to: &mut Translator<'_>,
    field: &str,
    patch: &str,
    node: Option<Target>,
    servers: usize,
) {
    let parsed = isopod_api::yaml::from_slice::<Value>(patch.as_bytes());
    let Some(patch) = to.check(field, parsed.map_err(anyhow::Error::from)) else { return };
    let kind = patch["kind"].as_str().unwrap_or_default();
    let is_first = node.is_none_or(|node| node == FIRST_SERVER);
    let targets: Vec<Target> = match (kind, node) {
        ("ClusterConfiguration", _) if is_first => vec![SERVERS],
        ("InitConfiguration", _) if is_first => vec![FIRST_SERVER],
        ("JoinConfiguration", None) => (2..=servers).map(|number| (Role::Server, Some(number))).chain([AGENTS]).collect(),
        ("JoinConfiguration", Some(node)) if !is_first => vec![node],
        ("ClusterConfiguration" | "InitConfiguration" | "JoinConfiguration", _) => {
            return to.warn(field, format!("has no effect: kubeadm does not read a {kind} on this node"));
        }
        _ => return to.refuse(field, format!("kind {kind:?} is not supported: use --kubelet-arg or --kube-proxy-arg in --server-arg and --agent-arg")),
    };
    for (section, content) in patch.as_object().into_iter().flatten() {
        if matches!(section.as_str(), "apiVersion" | "kind" | "metadata") {
            continue;
        }
        let entries: Vec<(String, &Value)> = match content.as_object() {
            Some(entries) => entries.iter().map(|(key, value)| (format!("{section}.{key}"), value)).collect(),
            None => vec![(section.clone(), content)],
        };
        for (path, value) in entries {
            let translated = setting(to, field, &targets, &path, value).context(path);
            to.check(field, translated);
        }
    }
}

fn setting(
    to: &mut Translator<'_>,
    field: &str,
    targets: &[Target],
    path: &str,
    value: &Value,
) -> Result<()> {
    let flag = match path {
        "nodeRegistration.kubeletExtraArgs" => "kubelet-arg",
        "apiServer.extraArgs" => "kube-apiserver-arg",
        "controllerManager.extraArgs" => "kube-controller-manager-arg",
        "scheduler.extraArgs" => "kube-scheduler-arg",
        "networking.dnsDomain" => {
            to.arg(targets, &format!("--cluster-domain={}", text(value)?));
            return Ok(());
        }
        "apiServer.certSANs" => {
            for name in value.as_array().context("must be a list")? {
                to.arg(targets, &format!("--tls-san={}", text(name)?));
            }
            return Ok(());
        }
        "nodeRegistration.taints" => {
            for taint in value.as_array().context("must be a list")? {
                let (key, effect) = (text(&taint["key"])?, text(&taint["effect"])?);
                let value = text(&taint["value"]).unwrap_or_default();
                to.arg(targets, &format!("--register-with-taints={key}={value}:{effect}"));
            }
            return Ok(());
        }
        _ => bail!("is not supported: use --server-arg and --agent-arg"),
    };
    for (name, value) in extra_args(value)? {
        if flag == "kubelet-arg" && name == "node-labels" {
            for label in value.split(',') {
                to.label(field, targets, label.trim());
            }
        } else {
            to.arg(targets, &format!("--{flag}={name}={value}"));
        }
    }
    Ok(())
}

/// A mapping up to kubeadm's v1beta3, and a list of names and values from v1beta4.
fn extra_args(args: &Value) -> Result<Vec<(String, String)>> {
    match args {
        Value::Object(args) => args.iter().map(|(name, value)| Ok((name.clone(), text(value)?))).collect(),
        Value::Array(args) => {
            args.iter().map(|arg| Ok((text(&arg["name"])?, text(&arg["value"])?))).collect()
        }
        _ => bail!("must be a mapping or a list"),
    }
}

fn text(value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => bail!("a value is missing or is not a string"),
    }
}
