//! k3d's `Simple` configuration of `k3d.io/v1alpha4` and `v1alpha5`.
//!
//! k3d counts nodes from 0, so its `agent:0` is `agent-1`. Published ports take the place of its load balancer.

use super::{AGENTS, SERVERS, Target, Translator, USE_REGISTRIES_FILE};
use crate::cluster::settings::parse_memory;
use anyhow::{Context, Result, bail, ensure};
use isopod_local_cluster::Role;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Where nodes see the file that `registries.config` names.
const REGISTRIES_FILE: &str = "/etc/k3d-registries.yaml";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Simple {
    metadata: Metadata,
    servers: Option<u8>,
    agents: Option<u8>,
    #[serde(rename = "kubeAPI")]
    kube_api: KubeApi,
    image: Option<String>,
    network: Option<String>,
    subnet: Option<String>,
    token: Option<String>,
    volumes: Vec<Volume>,
    ports: Vec<Port>,
    env: Vec<IgnoredAny>,
    files: Vec<IgnoredAny>,
    host_aliases: Vec<IgnoredAny>,
    registries: Registries,
    options: Options,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Metadata {
    name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct KubeApi {
    host: Option<String>,
    #[serde(rename = "hostIP")]
    host_ip: Option<String>,
    host_port: Option<String>,
}

/// Declares a list item with one value and the nodes that it is for.
macro_rules! filtered {
    ($($name:ident.$field:ident),*) => {$(
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "camelCase")]
        struct $name {
            $field: String,
            #[serde(default)]
            node_filters: Vec<String>,
        }
    )*};
}
filtered!(Volume.volume, Port.port, ExtraArg.arg, Label.label);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Registries {
    create: Option<IgnoredAny>,
    r#use: Vec<IgnoredAny>,
    config: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    k3d: ToolOptions,
    k3s: K3sOptions,
    kubeconfig: KubeconfigOptions,
    runtime: RuntimeOptions,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ToolOptions {
    wait: Option<bool>,
    timeout: Option<String>,
    disable_loadbalancer: Option<bool>,
    disable_image_volume: Option<bool>,
    disable_rollback: Option<bool>,
    loadbalancer: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct K3sOptions {
    extra_args: Vec<ExtraArg>,
    node_labels: Vec<Label>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct KubeconfigOptions {
    update_default_kubeconfig: Option<bool>,
    switch_current_context: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RuntimeOptions {
    gpu_request: Option<String>,
    servers_memory: Option<String>,
    agents_memory: Option<String>,
    host_pid_mode: Option<bool>,
    labels: Vec<IgnoredAny>,
    ulimits: Vec<IgnoredAny>,
}

/// The numbers of nodes, with the command line's if those are larger.
#[derive(Clone, Copy)]
struct Counts {
    servers: usize,
    agents: usize,
}

/// Replaces `$NAME` and `${NAME}`, as k3d does before it parses a file. Also returns the names that are not set.
pub(super) fn expand(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> (String, BTreeSet<String>) {
    let (mut pieces, mut unset) = (text.split('$'), BTreeSet::new());
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let end = piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len());
        let braced = piece.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (name, rest) = braced.unwrap_or(piece.split_at(end));
        if name.is_empty() {
            expanded.push('$');
        } else if let Some(value) = variable(name) {
            expanded.push_str(&value);
        } else {
            unset.insert(name.to_owned());
        }
        expanded.push_str(rest);
    }
    (expanded, unset)
}

fn filled(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

pub(super) fn translate(to: &mut Translator<'_>) -> Result<()> {
    let file: Simple = to.document.to()?;
    to.result.name = filled(file.metadata.name);
    let mut count = |flag: &str, in_file: Option<u8>, default: u8| {
        if let Some(count) = in_file {
            to.set(flag, flag, count);
        }
        let in_flag =
            to.command_line.0.get(flag).and_then(|values| values.last()?.to_str()?.parse::<u8>().ok());
        usize::from(in_file.unwrap_or(default).max(in_flag.unwrap_or_default()))
    };
    let counts =
        Counts { servers: count("servers", file.servers, 1), agents: count("agents", file.agents, 0) };
    to.image("image", &file.image.unwrap_or_default(), "rancher/k3s");
    if let Some(port) = filled(file.kube_api.host_port).filter(|port| port != "random" && port != "0") {
        to.set("kubeAPI.hostPort", "api-port", port);
    }
    to.api_address("kubeAPI.hostIP", &file.kube_api.host_ip.unwrap_or_default());
    if let Some(host) = filled(file.kube_api.host).filter(|host| host != "127.0.0.1") {
        to.arg(&[SERVERS], &format!("--tls-san={host}"));
        to.warn("kubeAPI.host", "is only added to the certificate: the kubeconfig has 127.0.0.1");
    }
    for (index, item) in file.volumes.iter().enumerate() {
        let at = format!("volumes[{index}]");
        let translated = volume(to, &at, item, counts);
        to.check(&at, translated);
    }
    for (index, item) in file.ports.iter().enumerate() {
        let at = format!("ports[{index}]");
        let translated = port(to, &at, item, counts);
        to.check(&at, translated);
    }
    match filled(file.registries.config) {
        Some(text) if text.contains('\n') => {
            to.refuse(
                "registries.config",
                "is not supported inline: move it to a file, and give the file's path here",
            );
        }
        Some(path) => {
            to.mount("registries.config", &format!("{path}:{REGISTRIES_FILE}:ro"));
            to.arg(&[SERVERS, AGENTS], &format!("--private-registry={REGISTRIES_FILE}"));
        }
        None => {}
    }
    let (creates, has_flag) = (file.registries.create.is_some(), to.command_line.0.contains_key("registry"));
    to.ignore(&[
        ("registries.create", creates && has_flag, "--registry sets the registry and its address"),
        (
            "network",
            filled(file.network).is_some(),
            "nodes reach what the host reaches, and are in no Docker network",
        ),
        ("subnet", filled(file.subnet).is_some(), "nodes are in 10.40.0.0/24"),
        ("token", filled(file.token).is_some(), "nodes join with tokens of their own"),
    ]);
    to.unsupported(&[
        ("env", !file.env.is_empty(), "nodes get only the proxy variables, from this command's environment"),
        ("files", !file.files.is_empty(), "use --mount, or `kubectl apply` for manifests"),
        ("hostAliases", !file.host_aliases.is_empty(), "use hostAliases in pods"),
        ("registries.create", creates && !has_flag, "use --registry"),
        ("registries.use", !file.registries.r#use.is_empty(), USE_REGISTRIES_FILE),
    ]);
    k3s_options(to, &file.options.k3s, counts);
    other_options(to, file.options);
    Ok(())
}

fn k3s_options(to: &mut Translator<'_>, options: &K3sOptions, counts: Counts) {
    for (index, item) in options.node_labels.iter().enumerate() {
        let at = format!("options.k3s.nodeLabels[{index}]");
        if let Some(targets) = to.check(&at, select(&item.node_filters, counts)) {
            to.label(&at, &targets, &item.label);
        }
    }
    for (index, item) in options.extra_args.iter().enumerate() {
        let at = format!("options.k3s.extraArgs[{index}]");
        let Some(targets) = to.check(&at, select(&item.node_filters, counts)) else { continue };
        // k3s's agents take these from their server, and isopod's need them as flags.
        match item.arg.strip_suffix("=true").unwrap_or(&item.arg) {
            "--flannel-backend=none" => to.without_pod_network(),
            "--disable-kube-proxy" | "--disable-network-policy" => to.arg(&[SERVERS, AGENTS], &item.arg),
            "--cluster-init" => to.warn(&at, "has no effect: servers always use etcd"),
            _ => to.arg(&targets, &item.arg),
        }
    }
}

fn other_options(to: &mut Translator<'_>, options: Options) {
    let Options { k3d, kubeconfig, runtime, .. } = options;
    to.result.no_wait |= k3d.wait == Some(false);
    to.result.no_context = kubeconfig.update_default_kubeconfig == Some(false);
    if let Some(text) = filled(k3d.timeout) {
        let timeout = isopod_api::duration::parse(&text).map_err(anyhow::Error::from);
        to.result.timeout = to.check("options.k3d.timeout", timeout).filter(|timeout| !timeout.is_zero());
    }
    for (role, size) in [(Role::Server, runtime.servers_memory), (Role::Agent, runtime.agents_memory)] {
        let field = format!("options.runtime.{}sMemory", role.as_str());
        if let Some(bytes) = filled(size).and_then(|size| to.check(&field, memory(&size))) {
            to.result.memory.push((role, bytes));
        }
    }
    let no_balancer = "there is no load balancer container";
    to.ignore(&[
        ("options.k3d.disableLoadbalancer", k3d.disable_loadbalancer == Some(true), no_balancer),
        ("options.k3d.loadbalancer", k3d.loadbalancer.is_some(), no_balancer),
        (
            "options.k3d.disableImageVolume",
            k3d.disable_image_volume == Some(true),
            "clusters share one image store",
        ),
        (
            "options.k3d.disableRollback",
            k3d.disable_rollback == Some(true),
            "a cluster that fails to start is deleted",
        ),
        (
            "options.kubeconfig.switchCurrentContext",
            kubeconfig.switch_current_context == Some(true),
            "a current context stays current",
        ),
        ("options.runtime.labels", !runtime.labels.is_empty(), "nodes are not Docker containers"),
        ("options.runtime.ulimits", !runtime.ulimits.is_empty(), "nodes are not Docker containers"),
    ]);
    to.unsupported(&[
        (
            "options.runtime.gpuRequest",
            filled(runtime.gpu_request).is_some(),
            "no GPU runtime is set up in nodes",
        ),
        (
            "options.runtime.hostPidMode",
            runtime.host_pid_mode == Some(true),
            "a node has its own PID namespace",
        ),
    ]);
}

/// Docker's sizes, such as `1g` or `512MB`, whose units are all binary.
fn memory(text: &str) -> Result<u64> {
    let upper = text.to_ascii_uppercase().replace(' ', "");
    let size = upper.trim_end_matches('B').trim_end_matches('I');
    let suffix = if size.ends_with(|c: char| c.is_ascii_alphabetic()) { "i" } else { "" };
    Ok(parse_memory(&format!("{size}{suffix}"))?.0)
}

/// The nodes that filters such as `server:0`, `agent:1-2`, `agents:*` or `all` select. No filter is all of them.
fn select(filters: &[String], counts: Counts) -> Result<Vec<Target>> {
    // Flags for agents are checked even if there are none, and may be a server's.
    let all = if counts.agents > 0 { vec![SERVERS, AGENTS] } else { vec![SERVERS] };
    let mut targets = Vec::new();
    for filter in filters {
        let mut parts = filter.split(':');
        let (role, count) = match parts.next().unwrap_or_default() {
            "all" => return Ok(all),
            "server" | "servers" => (Role::Server, counts.servers),
            "agent" | "agents" => (Role::Agent, counts.agents),
            _ => bail!("node filter {filter:?} selects no servers or agents"),
        };
        let subset = parts.next().unwrap_or_default();
        if subset == "*" {
            targets.push((role, None));
            continue;
        }
        let index = |text: &str| {
            let index = text.parse::<usize>().ok().filter(|index| *index < count);
            index.with_context(|| {
                format!("node filter {filter:?} selects a node that the cluster does not have")
            })
        };
        let indexes: Vec<usize> = match subset.split_once('-') {
            Some((first, last)) => {
                let first = if first.is_empty() { 0 } else { index(first)? };
                let end = if last.is_empty() { count } else { index(last)? + 1 };
                (first..end).collect()
            }
            None => subset.split(',').map(index).collect::<Result<_>>()?,
        };
        targets.extend(indexes.into_iter().map(|index| (role, Some(index + 1))));
    }
    Ok(if filters.is_empty() { all } else { targets })
}

fn is_every_node(targets: &[Target], counts: Counts) -> bool {
    [(Role::Server, counts.servers), (Role::Agent, counts.agents)].into_iter().all(|(role, count)| {
        targets.contains(&(role, None)) || (1..=count).all(|number| targets.contains(&(role, Some(number))))
    })
}

fn volume(to: &mut Translator<'_>, field: &str, item: &Volume, counts: Counts) -> Result<()> {
    let (source, target) =
        item.volume.split_once(':').unwrap_or((item.volume.as_str(), item.volume.as_str()));
    ensure!(
        source.contains('/') || source == ".",
        "is not supported: {source:?} is a Docker volume, not a host path"
    );
    ensure!(
        !["k3s-", "/var/lib/rancher/k3s", "/etc/rancher/k3s"].iter().any(|prefix| target.starts_with(prefix)),
        "is not supported: isopod does not read k3s's directories"
    );
    to.mount(field, &item.volume);
    if !is_every_node(&select(&item.node_filters, counts)?, counts) {
        to.warn(field, "is mounted into every node");
    }
    Ok(())
}

/// Docker's `[[IP:]HOST_PORTS:]PORTS[/PROTOCOL]`.
fn port(to: &mut Translator<'_>, field: &str, item: &Port, counts: Counts) -> Result<()> {
    let (ports, protocol) = item.port.split_once('/').unwrap_or((item.port.as_str(), ""));
    let mut parts = ports.rsplitn(3, ':');
    let in_node = port_range(parts.next().unwrap_or_default())?;
    let on_host = parts.next().filter(|ports| !ports.is_empty()).map(port_range).transpose()?;
    let address = parts.next().unwrap_or_default();
    ensure!(
        on_host.as_ref().is_none_or(|ports| ports.len() == in_node.len()),
        "the two port ranges differ in length"
    );
    let host_ports = on_host.into_iter().flatten().chain(std::iter::repeat(0));
    for ports in host_ports.zip(in_node) {
        if to.publish(field, address, ports, protocol).is_none() {
            break;
        }
    }
    let is_balanced = item.node_filters.iter().any(|filter| filter.starts_with("loadbalancer"));
    if !is_balanced && !is_every_node(&select(&item.node_filters, counts)?, counts) {
        to.warn(
            field,
            "leads to the first node that accepts the connection, which may not be the selected node",
        );
    }
    Ok(())
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let ends = first.parse::<u16>().ok().zip(last.parse::<u16>().ok()).filter(|(first, last)| first <= last);
    ends.map(|(first, last)| first..=last)
        .with_context(|| format!("{text:?} is not a port or a range of ports"))
}
