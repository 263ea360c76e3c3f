//! Kubelet, runtime and CNI flags, under the names of upstream's kubelet where it has them.

use super::Switch;
use super::images::ImageFlags;
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_kubelet::sysctl::Allowlist;
use k8s_openapi::api::core::v1::Taint;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Settings of every node: `isopod server`, `isopod agent` and `isopod kubelet`.
#[derive(Args, Debug, Clone)]
pub(crate) struct NodeFlags {
    /// Number of UIDs and GIDs for each pod with hostUsers: false, a multiple of 65536; upstream's
    /// userNamespaces.idsPerPod
    #[arg(long, default_value_t = 1 << 16, value_name = "N", help_heading = "Node")]
    pub(crate) user_namespace_ids_per_pod: u32,
    /// On out-of-memory, kill a single process instead of all processes of the container; upstream's
    /// singleProcessOOMKill [default: false on cgroup v2]
    #[arg(long, optional_switch(), help_heading = "Node")]
    pub(crate) single_process_oom_kill: Option<bool>,
    /// Unsafe sysctls that pods may set, as names or patterns ending in *
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Node")]
    allowed_unsafe_sysctls: Vec<String>,
    /// Public IP addresses of this node, reported as its ExternalIP; they need not be on an interface
    #[arg(long, value_delimiter = ',', value_name = "IP", help_heading = "Node")]
    pub(crate) node_external_ip: Vec<std::net::IpAddr>,
    /// Set to external to keep pods off the node until a cloud controller manager has initialized it
    #[arg(long, value_parser = ["external", ""], value_name = "NAME", help_heading = "Node")]
    pub(crate) cloud_provider: Option<String>,
    /// ID of this machine at its cloud provider
    #[arg(long, value_name = "ID", help_heading = "Node")]
    pub(crate) provider_id: Option<String>,
    /// Serve the logs of the node's services at /logs/?query=NAME; upstream's enableSystemLogQuery
    #[arg(long, switch = false, help_heading = "Node")]
    pub(crate) enable_system_log_query: bool,
    /// Directory with a CNI network configuration, e.g. /etc/cni/net.d [default: the built-in pod network]
    #[arg(long, value_name = "DIR", help_heading = "Networking")]
    pub(crate) cni_conf_dir: Option<PathBuf>,
    /// Directories to search for CNI plugin binaries
    #[arg(
        long,
        default_value = "/opt/cni/bin,/usr/lib/cni,/usr/libexec/cni",
        value_delimiter = ',',
        value_name = "DIR",
        help_heading = "Networking"
    )]
    pub(crate) cni_bin_dir: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) images: ImageFlags,
}

impl NodeFlags {
    /// Validates the settings that are only used once the node runs, so that errors are reported before startup.
    pub(crate) fn check(&self) -> Result<()> {
        crate::node_ip::external::validate(&self.node_external_ip, self.cloud_provider.as_deref())?;
        self.unsafe_sysctls()?;
        self.images.verification()?;
        self.images.credential_providers().map(drop)
    }

    /// The unsafe sysctls that pods may set.
    pub(crate) fn unsafe_sysctls(&self) -> Result<Allowlist> {
        Allowlist::new(&self.allowed_unsafe_sysctls).context("--allowed-unsafe-sysctls")
    }
}

/// Settings of a node without a control plane: `isopod agent` and `isopod kubelet`.
#[derive(Args, Debug, Clone)]
pub(crate) struct WorkerFlags {
    /// Directory of static pod manifests
    #[arg(long, value_name = "DIR", help_heading = "Node")]
    pub(crate) pod_manifest_path: Option<PathBuf>,
    /// Maximum number of pods on this node
    #[arg(long, default_value_t = 110, value_name = "N", help_heading = "Node")]
    pub(crate) max_pods: u32,
    /// Labels to add when registering the node, as KEY=VALUE
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Node")]
    node_labels: Vec<String>,
    /// Taints to add when registering the node, as KEY=VALUE:EFFECT
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Node")]
    register_with_taints: Vec<String>,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    #[command(flatten)]
    pub(crate) tls: super::TlsFlags,
}

impl WorkerFlags {
    /// Validates the settings that are only used once the node runs, so that errors are reported before startup.
    pub(crate) fn check(&self) -> Result<()> {
        self.labels()?;
        self.taints()?;
        self.tls.parse()?;
        self.node.check()
    }

    /// The labels by name.
    pub(crate) fn labels(&self) -> Result<BTreeMap<String, String>> {
        let mut out = BTreeMap::new();
        for label in &self.node_labels {
            let (name, value) = label
                .split_once('=')
                .with_context(|| format!("--node-labels: {label:?} is not name=value"))?;
            out.insert(name.to_owned(), value.to_owned());
        }
        Ok(out)
    }

    /// The taints.
    pub(crate) fn taints(&self) -> Result<Vec<Taint>> {
        let mut out = Vec::new();
        for text in &self.register_with_taints {
            let bad = || format!("--register-with-taints: {text:?} is not name=value:effect");
            let (pair, effect) = text.rsplit_once(':').with_context(bad)?;
            if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
                bail!(bad());
            }
            let (key, value) = pair.split_once('=').map_or((pair, None), |(k, v)| (k, Some(v.to_owned())));
            out.push(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None });
        }
        Ok(out)
    }
}
