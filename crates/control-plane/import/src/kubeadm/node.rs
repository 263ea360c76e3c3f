//! Translates the node of a kubeadm cluster: its kubelet, container runtime, pod network and kube-proxy.

use std::path::{Path, PathBuf};

use isopod_api::kind::ApiObject;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{Service, ServiceSpec};
use isopod_api::yaml;
use serde::Deserialize;

use super::manifest::Flags;
use crate::addons::{APPS, SYSTEM};
use crate::cluster::{Cluster, DataFile};
use crate::error::Error;
use crate::root::{Root, list_files, read_optional, read_text};

/// kubeadm's own flags, and the administrator's on Debian and on Red Hat.
const ENVIRONMENT_FILES: [&str; 3] =
    ["/var/lib/kubelet/kubeadm-flags.env", "/etc/default/kubelet", "/etc/sysconfig/kubelet"];
/// Flags of the kubelet that `isopod server` has too.
const KUBELET_SETTINGS: [&str; 7] = [
    "allowed-unsafe-sysctls",
    "cloud-provider",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "max-pods",
    "node-ip",
    "provider-id",
];
/// Flags for the old runtime, and those that apply only when a Node is created.
const KUBELET_WIRING: [&str; 5] = [
    "cgroup-driver",
    "container-runtime*",
    "node-labels",
    "pod-infra-container-image",
    "register-with-taints",
];
/// Fields of the kubelet's configuration that tie it to the old control plane or runtime.
const WIRING_FIELDS: [&str; 11] = [
    "authentication",
    "authorization",
    "cgroupDriver",
    "clusterDomain",
    "containerRuntimeEndpoint",
    "imageServiceEndpoint",
    "rotateCertificates",
    "serverTLSBootstrap",
    "staticPodPath",
    "tlsCertFile",
    "tlsPrivateKeyFile",
];

const CNI_DIRECTORY: &str = "/etc/cni/net.d";
/// CNI plugins that do no more than the built-in pod network: a bridge or routes, with addresses from the node's CIDR.
const SIMPLE_PLUGINS: [&str; 3] = ["bridge", "flannel", "ptp"];
/// The DaemonSets that set those up.
const SIMPLE_NETWORKS: [&str; 4] = ["kindnet", "kube-flannel-ds", "kube-flannel-ds-amd64", "kube-router"];
/// CNI plugins that enforce NetworkPolicies.
const ENFORCING_PLUGINS: [&str; 5] = ["antrea", "calico", "cilium-cni", "kube-ovn", "weave-net"];

/// The configuration of this machine's kubelet.
pub(super) struct Kubelet {
    pub(super) flags: Flags,
    config: isopod_api::Value,
}

impl Kubelet {
    pub(super) fn read(root: &Root) -> Result<Self, Error> {
        let mut environment = String::new();
        for file in ENVIRONMENT_FILES {
            environment.extend([read_optional(&root.join(file))?.unwrap_or_default().as_str(), "\n"]);
        }
        let path = root.join("/var/lib/kubelet/config.yaml");
        let config = yaml::read(read_text(&path)?.as_bytes()).map_err(|e| Error::damaged(&path, e))?.value;
        if config["kind"] != "KubeletConfiguration" {
            return Err(Error::damaged(&path, "it is not a KubeletConfiguration"));
        }
        Ok(Self { flags: Flags::parse_environment(&environment), config })
    }

    fn field(&self, name: &str) -> Option<&isopod_api::Value> {
        self.config.get(name)
    }

    pub(super) fn cluster_domain(&self) -> &str {
        let domain = self.field("clusterDomain").and_then(|domain| domain.as_str());
        domain.filter(|domain| !domain.is_empty()).unwrap_or("cluster.local").trim_end_matches('.')
    }

    /// Adds its settings and its configuration file, and returns the flags that are left.
    pub(super) fn apply(mut self, cluster: &mut Cluster) -> Flags {
        for flag in KUBELET_SETTINGS {
            if let Some(value) = self.flags.take(flag) {
                cluster.settings.set(flag, value);
            }
        }
        // Another nameserver than the Service, such as a node-local cache, stays the pods'.
        let service = cluster
            .objects
            .get("", "Service", SYSTEM, "kube-dns")
            .map(AnyObject::into_json)
            .unwrap_or_default();
        let address = Service::of(&service).spec().field(ServiceSpec::CLUSTER_IP).json();
        let is_service = self.field("clusterDNS").is_some_and(|list| list[0] == *address);
        for field in WIRING_FIELDS.into_iter().chain(is_service.then_some("clusterDNS")) {
            if let Some(config) = self.config.as_object_mut() {
                config.remove(field);
            }
        }
        let content = yaml::to_string(&self.config);
        cluster.files.push(DataFile {
            path: "kubelet-config.yaml".into(),
            content,
            flag: Some("kubelet-config"),
        });
        self.flags.discard(&KUBELET_WIRING);
        self.flags
    }
}

/// A CNI configuration, or a list of them.
#[derive(Deserialize)]
struct CniConfig {
    #[serde(rename = "type")]
    plugin: Option<String>,
    #[serde(default)]
    plugins: Vec<CniConfig>,
}

/// The main plugin of the configuration that the runtime uses: the first by name.
fn cni_plugin(directory: &Path) -> Result<Option<String>, Error> {
    let is_config =
        |file: &PathBuf| file.extension().is_some_and(|e| e == "conf" || e == "conflist" || e == "json");
    let Some(file) = list_files(directory)?.into_iter().find(is_config) else { return Ok(None) };
    let config: CniConfig =
        serde_json::from_str(&read_text(&file)?).map_err(|error| Error::damaged(&file, error))?;
    Ok(config.plugin.or_else(|| config.plugins.into_iter().next()?.plugin))
}

/// Replaces kube-proxy and a simple pod network by the built-in ones. Any other CNI plugin stays in charge.
pub(super) fn replace_network(cluster: &mut Cluster) -> Result<(), Error> {
    let Cluster { objects, settings, not_carried_over: notes, root, .. } = cluster;
    let has_proxy = objects.remove(APPS, "DaemonSet", SYSTEM, "kube-proxy", "kube-proxy is built in.");
    let directory = root.join(CNI_DIRECTORY);
    match cni_plugin(&directory)?.filter(|plugin| !SIMPLE_PLUGINS.contains(&plugin.as_str())) {
        Some(plugin) => {
            settings.set("cni-conf-dir", directory.display());
            if ENFORCING_PLUGINS.contains(&plugin.as_str()) {
                settings.set("disable-network-policy", true);
            }
            if !has_proxy {
                settings.set("disable-kube-proxy", true);
            }
        }
        None => {
            for set in
                objects.list(APPS, "DaemonSet").iter().filter(|set| SIMPLE_NETWORKS.contains(&set.name()))
            {
                let reason = "The built-in pod network replaces the network add-on.";
                objects.remove(APPS, "DaemonSet", set.namespace(), set.name(), reason);
            }
            if !objects.list("networking.k8s.io", "NetworkPolicy").is_empty() {
                notes.push(
                    "A pod network that may have ignored NetworkPolicies: isopod enforces them.".into(),
                );
            }
        }
    }
    Ok(())
}

/// The parts of containerd's `config.toml` that matter here.
#[derive(Default, Deserialize)]
struct ContainerdConfig {
    root: Option<PathBuf>,
}

/// Finds containerd's images, and reports what else it was configured with.
pub(super) fn find_images(cluster: &mut Cluster) -> Result<(), Error> {
    let path = cluster.root.join("/etc/containerd/config.toml");
    let text = read_optional(&path)?.unwrap_or_default();
    let config: ContainerdConfig =
        toml::from_str(&text).map_err(|error| Error::damaged(&path, error.message()))?;
    let directory = cluster.root.join(config.root.unwrap_or_else(|| "/var/lib/containerd".into()));
    if directory.is_dir() {
        cluster.containerd_root = Some(directory);
    } else {
        cluster
            .not_carried_over
            .push("Images, since the runtime is not containerd. They are pulled again.".into());
    }
    let has_mirrors = text.contains("registry.mirrors.") || text.contains("registry.configs.");
    if has_mirrors || cluster.root.join("/etc/containerd/certs.d").exists() {
        let note = "containerd's registry mirrors and credentials. Configure them with --private-registry.";
        cluster.not_carried_over.push(note.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cni_plugin_is_read_from_the_first_config_file() {
        let directory = tempfile::tempdir().unwrap();
        let add = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).unwrap();
            cni_plugin(directory.path()).unwrap()
        };
        assert_eq!(add("00-kubeconfig", "kind: Config"), None);
        assert_eq!(add("87-bridge.conf", r#"{"type": "bridge"}"#).as_deref(), Some("bridge"));
        let list = r#"{"plugins": [{"type": "calico"}, {"type": "portmap"}]}"#;
        assert_eq!(add("10-calico.conflist", list).as_deref(), Some("calico"));
    }
}
