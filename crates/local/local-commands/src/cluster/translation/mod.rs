//! The configuration files of [kind] and [k3d], as settings of a local cluster.
//!
//! Every field is translated or named: in a warning if the cluster is still what the file asks for, else in an error.
//! One error lists all such fields. The result is applied before the command line's flags, which therefore win.

mod k3d;
mod kind;
mod kubeadm;
#[cfg(test)]
mod tests;

use super::settings::{parse_label, parse_mount};
use anyhow::{Context, Result, bail, ensure};
use isopod_api::release::Release;
use isopod_api::yaml::Document;
use isopod_cli::config_file::{self, FileSettings};
use isopod_cli::flag_file::{self, SettingLocations};
use isopod_cli::flags::FlagValues;
use isopod_local_cluster::network::PublishedPort;
use isopod_local_cluster::{ClusterSpec, HostMount, NodeSpec, Role};
use serde::Deserialize;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

const USE_REGISTRIES_FILE: &str = "use registries.yaml (docs/registries.md)";

/// One node of a role, numbered from 1, or all of them.
type Target = (Role, Option<usize>);

const SERVERS: Target = (Role::Server, None);
const AGENTS: Target = (Role::Agent, None);

/// What a file says beyond the flags that take one value.
#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) name: Option<String>,
    pub(super) timeout: Option<Duration>,
    pub(super) no_wait: bool,
    pub(super) no_context: bool,
    pub(super) warnings: Vec<String>,
    mounts: Vec<HostMount>,
    ports: Vec<PublishedPort>,
    labels: Vec<(Target, (String, String))>,
    memory: Vec<(Role, u64)>,
    args: Vec<(Target, String)>,
}

impl Translation {
    /// Adds the settings to a spec that has its nodes. The flags of the `command_line` take precedence.
    pub(super) fn apply(&self, spec: &mut ClusterSpec, command_line: &FlagValues) {
        let selects = |(role, number): Target, node: &NodeSpec| {
            role == node.role
                && number.is_none_or(|number| node.name.as_str().ends_with(&format!("-{number}")))
        };
        let flag_name = |arg: &str| arg.split('=').next().map(str::to_owned);
        for node in &mut spec.nodes {
            for (target, (key, value)) in &self.labels {
                if selects(*target, node) {
                    node.labels.insert(key.clone(), value.clone());
                }
            }
            let memory = self.memory.iter().find(|(role, _)| *role == node.role);
            node.size.memory_bytes = memory.map(|(_, bytes)| *bytes).or(node.size.memory_bytes);
            let of_role =
                command_line.0.get(&format!("{}-arg", node.role.as_str())).map_or(&[][..], Vec::as_slice);
            for (target, arg) in &self.args {
                // A node's own flags come last, so one with a single value would win over the command line's.
                let is_overridden = !is_list(arg)
                    && of_role.iter().any(|other| flag_name(&other.to_string_lossy()) == flag_name(arg));
                if target.1.is_some() && selects(*target, node) && !is_overridden {
                    node.args.push(arg.clone());
                }
            }
        }
        for (target, arg) in &self.args {
            match *target {
                SERVERS => spec.server_args.push(arg.clone()),
                AGENTS => spec.agent_args.push(arg.clone()),
                _ => {}
            }
        }
        spec.mounts.extend_from_slice(&self.mounts);
        spec.ports.extend_from_slice(&self.ports);
    }
}

/// Whether a node's flag adds to the earlier ones of its name.
fn is_list(arg: &str) -> bool {
    let name = arg.split('=').next().unwrap_or_default();
    ["-arg", "-label", "-labels", "-taint", "-taints", "-san", "-gates", "--disable"]
        .iter()
        .any(|suffix| name.ends_with(suffix))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header {
    api_version: Option<String>,
    kind: Option<String>,
}

/// Translates the file if it has an `apiVersion` or a `kind`, which isopod's own has not. `variable` looks up the
/// environment.
pub(super) fn read(
    path: &Path,
    bytes: &[u8],
    command_line: &FlagValues,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<(FileSettings, Translation)>> {
    let invalid = || config_file::invalid(path);
    let mut document = Document::parse(bytes).with_context(invalid)?;
    let header: Header = document.take(&["apiVersion", "kind"]).to().with_context(invalid)?;
    let mut result = Translation::default();
    let translate: fn(&mut Translator<'_>) -> Result<()> =
        match (header.api_version.as_deref(), header.kind.as_deref()) {
            (None, None) => return Ok(None),
            (Some("kind.x-k8s.io/v1alpha4"), Some("Cluster")) => kind::translate,
            (Some("k3d.io/v1alpha4" | "k3d.io/v1alpha5"), Some("Simple")) => {
                let text = isopod_api::yaml::text(bytes).with_context(invalid)?;
                let (text, unset) = k3d::expand(&text, variable);
                let warning = |name: &String| format!("{}: ${name} is not set", path.display());
                result.warnings.extend(unset.iter().map(warning));
                document = Document::parse(text.as_bytes()).with_context(invalid)?;
                document.take(&["apiVersion", "kind"]);
                k3d::translate
            }
            _ => bail!(
                "{}: apiVersion and kind must be kind.x-k8s.io/v1alpha4 and Cluster, or k3d.io/v1alpha5 (or \
                 v1alpha4) and Simple; isopod's own format has neither (docs/migrating.md)",
                path.display()
            ),
        };
    ensure!(!command_line.0.contains_key("from"), "--from cannot be used with a kind or k3d config file");
    let flags = FileSettings { values: FlagValues::default(), locations: SettingLocations::default() };
    let mut translator = Translator { path, document, command_line, flags, result, errors: Vec::new() };
    translate(&mut translator).with_context(invalid)?;
    let Translator { flags, result, errors, .. } = translator;
    ensure!(
        errors.is_empty(),
        "failed to translate these fields (docs/migrating.md):\n{}",
        errors.join("\n")
    );
    Ok(Some((flags, result)))
}

/// What the two formats have in common. Each method takes the path of the field that it translates.
struct Translator<'a> {
    path: &'a Path,
    document: Document,
    command_line: &'a FlagValues,
    flags: FileSettings,
    result: Translation,
    errors: Vec<String>,
}

impl Translator<'_> {
    fn location(&self, field: &str) -> String {
        flag_file::location(self.path, self.document.line_near(field), field)
    }

    fn warn(&mut self, field: &str, reason: impl Display) {
        let warning = format!("{}: {reason}", self.location(field));
        self.result.warnings.push(warning);
    }

    fn refuse(&mut self, field: &str, reason: impl Display) {
        let error = format!("{}: {reason}", self.location(field));
        self.errors.push(error);
    }

    /// Warns of each field that is set.
    fn ignore(&mut self, fields: &[(&str, bool, &str)]) {
        for (field, _, reason) in fields.iter().filter(|(_, is_set, _)| *is_set) {
            self.warn(field, format!("has no effect: {reason}"));
        }
    }

    /// Refuses each field that is set.
    fn unsupported(&mut self, fields: &[(&str, bool, &str)]) {
        for (field, _, reason) in fields.iter().filter(|(_, is_set, _)| *is_set) {
            self.refuse(field, format!("is not supported: {reason}"));
        }
    }

    fn check<T>(&mut self, field: &str, value: Result<T>) -> Option<T> {
        value.map_err(|error| self.refuse(field, format!("{error:#}"))).ok()
    }

    /// Sets a flag of `isopod cluster create`.
    fn set(&mut self, field: &str, flag: &str, value: impl Display) {
        let location = self.location(field);
        self.flags.values.0.insert(flag.to_owned(), vec![value.to_string().into()]);
        self.flags.locations.add(flag, flag, location);
    }

    fn arg(&mut self, targets: &[Target], arg: &str) {
        self.result.args.extend(targets.iter().map(|target| (*target, arg.to_owned())));
    }

    fn label(&mut self, field: &str, targets: &[Target], text: &str) {
        if let Some(label) = self.check(field, parse_label(text)) {
            self.result.labels.extend(targets.iter().map(|target| (*target, label.clone())));
        }
    }

    /// No node is Ready until the user has installed a CNI plugin.
    fn without_pod_network(&mut self) {
        self.arg(&[SERVERS, AGENTS], "--cni-conf-dir=/etc/cni/net.d");
        self.result.no_wait = true;
    }

    /// Takes the Kubernetes release from an image of the tool's own `repository`.
    fn image(&mut self, field: &str, image: &str, repository: &str) {
        const FLAG: &str = "kubernetes-version";
        if image.is_empty() {
            return;
        }
        if self.command_line.0.contains_key(FLAG) {
            return self.warn(field, "has no effect: --kubernetes-version selects the release");
        }
        let tagged = image.split('@').next().and_then(|name| name.rsplit_once(':'));
        let tag = tagged.filter(|(name, _)| name.ends_with(repository)).map(|(_, tag)| tag);
        let release = match tag.and_then(Release::of_version).map(Release::check_served) {
            Some(Ok(release)) => release.to_string(),
            Some(Err(error)) => {
                return self.refuse(field, format!("{error}; pass --{FLAG} to select another"));
            }
            None => {
                return self
                    .refuse(field, format!("is not {repository} with a version; pass --{FLAG} instead"));
            }
        };
        match self.flags.values.0.get(FLAG).map(|values| values.iter().all(|other| *other == *release)) {
            Some(true) => {}
            Some(false) => self.refuse(field, "all nodes have the same Kubernetes release"),
            None => self.set(field, FLAG, release),
        }
    }

    fn api_address(&mut self, field: &str, address: &str) {
        const REASON: &str =
            "the API server is published on 127.0.0.1; add an address with --publish IP:PORT:6443";
        if !matches!(address, "" | "127.0.0.1") {
            let is_local = address.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified() || ip.is_loopback());
            self.ignore(&[(field, is_local, REASON)]);
            self.unsupported(&[(field, !is_local, REASON)]);
        }
    }

    /// `text` is a value of `--mount`.
    fn mount(&mut self, field: &str, text: &str) {
        let Some(mount) = self.check(field, parse_mount(text)) else { return };
        match self
            .result
            .mounts
            .iter()
            .find(|other| other.target == mount.target)
            .map(|other| *other == mount)
        {
            Some(true) => {}
            Some(false) => self.refuse(
                field,
                "all nodes have the same mounts, and this path is already mounted differently",
            ),
            None => self.result.mounts.push(mount),
        }
    }

    /// Like Docker, listens on all addresses unless one is given.
    fn publish(
        &mut self,
        field: &str,
        address: &str,
        ports: (u16, u16),
        protocol: &str,
    ) -> Option<PublishedPort> {
        let address = match address.trim_matches(['[', ']']) {
            "" => "0.0.0.0".to_owned(),
            ip if ip.contains(':') => format!("[{ip}]"),
            ip => ip.to_owned(),
        };
        let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
        let parsed = format!("{address}:{}:{}/{protocol}", ports.0, ports.1).parse::<PublishedPort>();
        let port = self.check(field, parsed.map_err(anyhow::Error::from))?;
        let mut published = self.command_line.0.get("publish").into_iter().flatten();
        let is_taken = published.any(|text| {
            let other = text.to_string_lossy().parse::<PublishedPort>();
            other.is_ok_and(|other| other.host.port() == ports.0 && other.transport == port.transport)
        });
        if ports.0 == 0 || !is_taken {
            self.result.ports.push(port);
        }
        Some(port)
    }
}
