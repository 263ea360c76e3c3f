//! The flags and the configuration file that describe a new cluster, and the spec that follows from them.
//!
//! The file's keys are the flag names, as for a server. Only `nodes`, with the settings of single nodes, is not a flag.
//! A file of kind or k3d goes through a [translation].

use super::arguments::{self, FlagParser};
use super::translation::{self, Translation};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use isopod_api::names::{is_label_value, is_qualified_name};
use isopod_api::quantity::Quantity;
use isopod_api::release::Release;
use isopod_api::yaml::Document;
use isopod_cli::flags::ParsedFlags;
use isopod_cli::output::format_error;
use isopod_cli::{config_file, flag_file};
use isopod_local_cluster::network::PublishedPort;
use isopod_local_cluster::{ClusterSpec, HostMount, Name, NodeSpec, Role};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// With less, a node takes many seconds to start.
const CPU_MILLIS_MIN: u32 = 100;
/// What an idle server uses, plus the kubelet's eviction threshold.
const MEMORY_BYTES_MIN: u64 = 192 << 20;
/// Flags that only apply to nodes that have yet to register, so not to those of a snapshot.
const ONLY_WHEN_NEW: [&str; 4] = ["servers", "agents", "node-label", "zones"];

/// Thousandths of a CPU. A flag of a plain integer type would take only integers in the file.
#[derive(Debug, Clone, Copy)]
struct Cpus(u32);

/// Bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemorySize(pub(super) u64);

/// The size and labels of nodes.
#[derive(Args, Debug, Clone)]
pub(super) struct NodeSettings {
    /// CPU limit and capacity of a node, e.g. 2 or 500m [default: all of this machine's]
    #[arg(long, value_parser = parse_cpus, value_name = "CPUS", help_heading = "Nodes")]
    node_cpus: Option<Cpus>,
    /// Memory limit and capacity of a node, e.g. 512Mi or 2Gi [default: all of this machine's]
    #[arg(long, value_parser = parse_memory, value_name = "SIZE", help_heading = "Nodes")]
    node_memory: Option<MemorySize>,
    /// Labels of a node, as KEY=VALUE
    #[arg(long, value_parser = parse_label, value_delimiter = ',', value_name = "LIST", help_heading = "Nodes")]
    node_label: Vec<(String, String)>,
}

/// What a new cluster consists of.
#[derive(Args, Debug, Clone)]
pub(super) struct Settings {
    /// YAML file of node and cluster flags, such as `agents: 2`, or a kind or k3d config file; - reads standard input;
    /// command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Number of servers, each of which is also a node; more than one make an HA cluster
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    #[arg(value_name = "N", help_heading = "Nodes")]
    servers: u8,
    /// Number of worker nodes
    #[arg(long, default_value_t = 0, value_name = "N", help_heading = "Nodes")]
    agents: u8,
    /// Number of simulated nodes, whose pods become Running without containers [default: 0]
    #[arg(long, value_name = "N", help_heading = "Nodes")]
    fake_nodes: Option<u32>,
    #[command(flatten)]
    node: NodeSettings,
    /// Zones to assign to the nodes in turn, as the label topology.kubernetes.io/zone
    #[arg(long, value_parser = parse_zone, value_delimiter = ',', value_name = "LIST", help_heading = "Nodes")]
    zones: Vec<String>,
    /// Start from a copy of this snapshot, which determines the nodes
    #[arg(long, value_name = "SNAPSHOT", help_heading = "Cluster")]
    pub(super) from: Option<Name>,
    /// Kubernetes release, from 1.34 to 1.37, with exactly its APIs and feature gates [default: 1.36]
    #[arg(long, value_parser = Release::parse_served, value_name = "VERSION", help_heading = "Cluster")]
    kubernetes_version: Option<Release>,
    /// Host file or directory to mount into every node, as HOST_PATH[:NODE_PATH][:ro]; can be repeated
    #[arg(long, value_parser = parse_mount, value_name = "MOUNT", help_heading = "Cluster")]
    mount: Vec<HostMount>,
    /// Ports of the nodes to publish on the host, each as [[IP:]HOST_PORT:]NODE_PORT[/udp], e.g. 8080:80; the IP is
    /// 127.0.0.1 unless given, and host port 0 is any free one
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Cluster")]
    publish: Vec<PublishedPort>,
    /// Ports of the host's loopback that pods may reach at host.isopod.internal
    #[arg(long, value_parser = parse_host_port, value_delimiter = ',', value_name = "LIST", help_heading = "Cluster")]
    allow_host_port: Vec<u16>,
    /// Serve an OCI registry on the host's loopback, whose images every node can run [default address: localhost:5000]
    #[arg(long, num_args = 0..=1, default_missing_value = isopod_registry::DEFAULT_ADDRESS)]
    #[arg(value_name = "HOST:PORT", help_heading = "Cluster")]
    registry: Option<isopod_registry::Setting>,
    /// Port of the API server on 127.0.0.1 [default: a free one]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..), value_name = "PORT", help_heading = "Cluster")]
    api_port: Option<u16>,
    /// Flag of `isopod server` for every server, e.g. --server-arg=--ingress=false; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Cluster")]
    server_arg: Vec<String>,
    /// Flag of `isopod agent` for every agent; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Cluster")]
    agent_arg: Vec<String>,
}

/// The key of the file that is not a flag.
#[derive(Debug, Default, Deserialize)]
struct NodesKey {
    nodes: Option<BTreeMap<Name, NodeEntry>>,
}

/// The settings of one node, which take precedence over those of all nodes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NodeEntry {
    cpus: Option<String>,
    memory: Option<String>,
    zone: Option<String>,
    labels: BTreeMap<String, String>,
    args: Vec<String>,
}

/// The flags together with the configuration file.
#[derive(Debug)]
pub(super) struct Description {
    pub(super) flags: ParsedFlags<Settings>,
    nodes: BTreeMap<Name, NodeEntry>,
    /// Empty unless the file is kind's or k3d's.
    pub(super) translation: Translation,
}

impl Description {
    /// Reads the file that the flags name, if any.
    pub(super) fn load(mut flags: ParsedFlags<Settings>) -> Result<Self> {
        let Some(path) = flags.args.config.take() else {
            return Ok(Self { flags, nodes: BTreeMap::new(), translation: Translation::default() });
        };
        // Read once, since it may be a pipe.
        let bytes = flag_file::bytes_or_stdin(config_file::CONFIG, &path)?;
        let variable = |name: &str| crate::clusters_dir::variable(name)?.into_os_string().into_string().ok();
        let translated = translation::read(&path, &bytes, &flags.values, &variable)?;
        if let Some((file, translation)) = translated {
            let flags = file.merge(flags.values, |values| ParsedFlags::parse(values.arguments()))?;
            return Ok(Self { flags, nodes: BTreeMap::new(), translation });
        }
        let mut document = Document::parse(&bytes).with_context(|| config_file::invalid(&path))?;
        let key: NodesKey = document.take(&["nodes"]).to().with_context(|| config_file::invalid(&path))?;
        let flags = config_file::merge_document(flags.values, &path, &document, |values| {
            ParsedFlags::parse(values.arguments())
        })?;
        Ok(Self { flags, nodes: key.nodes.unwrap_or_default(), translation: Translation::default() })
    }

    /// The spec of a new cluster, or of a copy of the cluster that was `saved`.
    pub(super) fn spec(&self, saved: Option<ClusterSpec>, parser: FlagParser) -> Result<ClusterSpec> {
        let spec = self.build(saved, parser);
        spec.map_err(|error| anyhow!(self.flags.locations.annotate(format_error(&error))))
    }

    fn build(&self, saved: Option<ClusterSpec>, parser: FlagParser) -> Result<ClusterSpec> {
        let settings = &self.flags.args;
        let mut spec = match saved {
            Some(saved) => self.check_copy().map(|()| saved)?,
            None => settings.new_nodes()?,
        };
        self.translation.apply(&mut spec, &self.flags.values);
        spec.nodes.iter_mut().for_each(|node| settings.node.apply(node));
        for (name, entry) in &self.nodes {
            let node = spec.nodes.iter_mut().find(|node| node.name == *name);
            let node = node.with_context(|| format!("nodes.{name}: the cluster has no such node"))?;
            entry.apply(node).with_context(|| format!("nodes.{name}"))?;
        }
        spec.fake_nodes = settings.fake_nodes.unwrap_or(spec.fake_nodes);
        spec.api_port = settings.api_port;
        spec.server_args
            .extend(settings.kubernetes_version.map(|release| format!("--kubernetes-version={release}")));
        spec.server_args.extend_from_slice(&settings.server_arg);
        spec.agent_args.extend_from_slice(&settings.agent_arg);
        // A mount or port of the flags replaces the snapshot's or the translation's.
        spec.mounts.retain(|old| settings.mount.iter().all(|new| new.target != old.target));
        spec.mounts.extend_from_slice(&settings.mount);
        let in_node = |port: &PublishedPort| (port.node_port, port.transport);
        spec.ports.retain(|old| settings.publish.iter().all(|new| in_node(new) != in_node(old)));
        spec.ports.extend_from_slice(&settings.publish);
        spec.host_ports.extend(&settings.allow_host_port);
        if let Some(setting) = &settings.registry {
            super::registry::set(&mut spec, setting.0.as_ref())?;
        }
        spec.validate()?;
        arguments::check(&spec, parser)?;
        Ok(spec)
    }

    fn check_copy(&self) -> Result<()> {
        if let Some(flag) = ONLY_WHEN_NEW.iter().find(|flag| self.flags.values.0.contains_key(**flag)) {
            bail!("--{flag} cannot be used with --from: a copy has the nodes of its snapshot");
        }
        ensure!(
            self.flags.args.kubernetes_version.is_none(),
            "--kubernetes-version cannot be used with --from: a copy has the version of its snapshot"
        );
        match self.nodes.iter().find(|(_, entry)| entry.zone.is_some() || !entry.labels.is_empty()) {
            Some((name, _)) => bail!("nodes.{name}: a copy has the labels and zones of its snapshot"),
            None => Ok(()),
        }
    }
}

impl Settings {
    fn new_nodes(&self) -> Result<ClusterSpec> {
        let mut spec = ClusterSpec::default();
        let mut zones = self.zones.iter().cycle();
        for (role, count) in [(Role::Server, self.servers), (Role::Agent, self.agents)] {
            for _ in 0..count {
                let mut node = NodeSpec::new(free_name(&spec, role)?, role, spec.free_index()?);
                set_zone(&mut node, zones.next().cloned());
                spec.nodes.push(node);
            }
        }
        Ok(spec)
    }
}

impl NodeSettings {
    /// Changes what the flags set, and leaves the rest.
    pub(super) fn apply(&self, node: &mut NodeSpec) {
        node.size.cpu_millis = self.node_cpus.map(|Cpus(millis)| millis).or(node.size.cpu_millis);
        node.size.memory_bytes = self.node_memory.map(|MemorySize(bytes)| bytes).or(node.size.memory_bytes);
        node.labels.extend(self.node_label.iter().cloned());
    }
}

impl NodeEntry {
    fn apply(&self, node: &mut NodeSpec) -> Result<()> {
        let labels = self.labels.iter().map(|(key, value)| parse_label(&format!("{key}={value}")));
        let settings = NodeSettings {
            node_cpus: self.cpus.as_deref().map(parse_cpus).transpose().context("cpus")?,
            node_memory: self.memory.as_deref().map(parse_memory).transpose().context("memory")?,
            node_label: labels.collect::<Result<_>>().context("labels")?,
        };
        settings.apply(node);
        set_zone(node, self.zone.as_deref().map(parse_zone).transpose().context("zone")?);
        node.args.extend_from_slice(&self.args);
        Ok(())
    }
}

/// The first of `server-1`, `server-2`, … or `agent-1`, … that is not in use.
pub(super) fn free_name(spec: &ClusterSpec, role: Role) -> Result<Name> {
    let names = (1..).map(|number: u32| format!("{}-{number}", role.as_str()));
    let mut free = names.filter(|name| spec.nodes.iter().all(|node| node.name.as_str() != name));
    Ok(free.next().unwrap_or_default().parse()?)
}

/// Labels the node with a zone, if there is one.
pub(super) fn set_zone(node: &mut NodeSpec, zone: Option<String>) {
    node.labels.extend(zone.map(|zone| (ZONE_LABEL.to_owned(), zone)));
}

/// The zone that the node was created in.
pub(super) fn zone(node: &NodeSpec) -> Option<&str> {
    node.labels.get(ZONE_LABEL).map(String::as_str)
}

/// Checks the name of a zone.
pub(super) fn parse_zone(text: &str) -> Result<String> {
    ensure!(!text.is_empty(), "a zone needs a name");
    parse_label(&format!("{ZONE_LABEL}={text}")).map(|(_, zone)| zone)
}

pub(super) fn parse_host_port(text: &str) -> Result<u16> {
    text.parse()
        .ok()
        .filter(|port| *port != 0)
        .with_context(|| format!("{text:?} is not a port from 1 to 65535"))
}

fn parse_cpus(text: &str) -> Result<Cpus> {
    let quantity = text.parse::<Quantity>().ok();
    let millis = quantity.and_then(|quantity| u32::try_from(quantity.milli_value()).ok());
    let millis = millis.with_context(|| format!("{text:?} is not a number of CPUs such as 2 or 500m"))?;
    ensure!(millis >= CPU_MILLIS_MIN, "a node needs at least {CPU_MILLIS_MIN}m of CPU");
    Ok(Cpus(millis))
}

pub(super) fn parse_memory(text: &str) -> Result<MemorySize> {
    let bytes = text.parse::<Quantity>().ok().and_then(|quantity| u64::try_from(quantity.value()).ok());
    let bytes = bytes.with_context(|| format!("{text:?} is not a size such as 512Mi or 2Gi"))?;
    ensure!(bytes >= MEMORY_BYTES_MIN, "a node needs at least {}Mi of memory", MEMORY_BYTES_MIN >> 20);
    Ok(MemorySize(bytes))
}

pub(super) fn parse_label(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').with_context(|| format!("{text:?} is not KEY=VALUE"))?;
    let faults = [is_qualified_name(key), is_label_value(value)].concat();
    ensure!(faults.is_empty(), "{text}: {}", faults.join("; "));
    ensure!(
        !isopod_rules::node::is_forbidden_label(key),
        "a node may not set the label {key} on itself: set it with `kubectl label node`"
    );
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) fn parse_mount(text: &str) -> Result<HostMount> {
    let (paths, is_read_only) = match text.rsplit_once(':') {
        Some((paths, "ro")) => (paths, true),
        Some((paths, "rw")) => (paths, false),
        _ => (text, false),
    };
    let (host, target) = match paths.rsplit_once(':') {
        Some((host, target)) => (host, Some(PathBuf::from(target))),
        None => (paths, None),
    };
    let source = std::fs::canonicalize(host).map_err(|error| anyhow!("host path {host:?}: {error}"))?;
    let target = target.unwrap_or_else(|| source.clone());
    ensure!(target.is_absolute(), "{text:?} is not HOST_PATH[:NODE_PATH][:ro] with an absolute NODE_PATH");
    Ok(HostMount { source, target, is_read_only })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    fn spec(line: &str, file: &[u8], saved: Option<ClusterSpec>) -> Result<ClusterSpec, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("cluster.yaml");
        std::fs::write(&path, file).expect("written");
        let arguments = line.split_whitespace().map(OsString::from).chain(["--config".into(), path.into()]);
        let spec = ParsedFlags::parse(arguments)
            .and_then(Description::load)
            .and_then(|description| description.spec(saved, arguments::parse_sample_flags));
        spec.map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_nodes_entry_overrides_the_flags_which_override_the_file() {
        let file = "agents: \"2\"\r\nnode-cpus: 1.5\r\nnode-memory: 1Gi\r\nzones: [a, b]\r\npublish: [8080]\r\n\
                    nodes:\r\n  agent-2: {cpus: 2, zone: 3, labels: {gpu: true}, args: [--max-pods=5]}\r\n";
        let utf16: Vec<u8> = format!("\u{feff}{file}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [file.as_bytes(), format!("\u{feff}{file}").as_bytes(), &utf16] {
            let spec = spec("--node-memory=512Mi --node-label=a=b", bytes, None).expect("a spec");
            let nodes = spec.nodes.iter().map(|node| (node.name.as_str(), node.size.cpu_millis, zone(node)));
            let want = [("server-1", 1500, "a"), ("agent-1", 1500, "b"), ("agent-2", 2000, "3")];
            assert!(nodes.eq(want.map(|(name, cpu, zone)| (name, Some(cpu), Some(zone)))), "{spec:?}");
            let last = &spec.nodes[2];
            assert_eq!(
                (last.size.memory_bytes, &last.args[..]),
                (Some(512 << 20), &["--max-pods=5".into()][..])
            );
            assert_eq!((&*last.labels["a"], &*last.labels["gpu"]), ("b", "true"));
            assert_eq!(spec.ports[0].to_string(), "127.0.0.1:8080:8080");
        }
    }

    #[test]
    fn invalid_settings_are_refused_with_their_reason() {
        for (line, file, want) in [
            ("--servers=0", "", "--servers: 0 is not in 1..=7"),
            ("--agents=255", "", "a cluster has at most"),
            ("--node-memory=512", "", "at least 192Mi"),
            ("--node-memory=1GB", "", "is not a size"),
            ("--node-cpus=-1", "", "is not a number of CPUs"),
            ("--node-label=node-role.kubernetes.io/worker=", "", "kubectl label node"),
            ("--zones=a,,b", "", "a zone needs a name"),
            ("--mount=/does/not/exist", "", "No such file"),
            ("--mount=/:relative", "", "absolute NODE_PATH"),
            ("", "agents: 1\nagnets: 2", "line 2: unknown field `agnets`"),
            ("", "agents: 1\nnode-cpus: 1m", "line 2: node-cpus: a node needs at least 100m"),
            ("", "\nserver-arg: [--nothing]", "line 2: server-arg: unexpected argument '--nothing'"),
            ("", "nodes: {agent-1: {}}", "nodes.agent-1: the cluster has no such node"),
            ("", "nodes: {server-1: {memory: 1Mi}}", "nodes.server-1: memory: a node needs"),
            ("", "nodes: {server-1: {cpu: 1}}", "unknown field `cpu`"),
        ] {
            let error = spec(line, file.as_bytes(), None).expect_err(want);
            assert!(error.contains(want), "{error}");
        }
    }

    #[test]
    fn a_copy_keeps_saved_nodes_and_settings_unless_flags_override() {
        let saved = spec("--agents=1 --node-cpus=1 --publish=0:80,0:443 --mount=/:/a", b"", None).ok();
        let copy =
            spec("--node-memory=1Gi --publish=8080:80 --mount=/:/a:ro", b"", saved.clone()).expect("a spec");
        let size = copy.nodes[1].size;
        assert_eq!((size.cpu_millis, size.memory_bytes), (Some(1000), Some(1 << 30)));
        let ports: Vec<String> = copy.ports.iter().map(ToString::to_string).collect();
        assert_eq!(ports, ["127.0.0.1:0:443", "127.0.0.1:8080:80"]);
        assert_eq!(copy.mounts, [HostMount { source: "/".into(), target: "/a".into(), is_read_only: true }]);
        let error = spec("--agents=1", b"", saved).expect_err("refused");
        assert!(error.starts_with("--agents cannot be used with --from"), "{error}");
    }
}
