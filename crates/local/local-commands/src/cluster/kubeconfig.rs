//! A cluster's admin credentials, its kubeconfig, and the context `isopod-NAME` in the user's.
//!
//! A server's files may come from an imported snapshot. So its own kubeconfig, which could name a program to run, is not
//! used, and no symlink in its PKI directory is followed.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_api::yaml;
use isopod_client::{Client, Clock, SystemClock};
use isopod_installation::access;
use isopod_installation::directories::DATA_DIR;
use isopod_local_cluster::{ClusterDir, Name, NodeDir, StateDir};
use isopod_membership::user_kubeconfig::{Files, LocalCluster};
use isopod_pki::key::PrivateKey;
use isopod_pki::{Authority, Leaf};
use std::path::{Path, PathBuf};

/// Flags of `isopod cluster kubeconfig`.
#[derive(Args, Debug)]
pub(super) struct KubeconfigArgs {
    /// Name of the cluster
    #[arg(default_value = super::create::DEFAULT_NAME)]
    name: Name,
    /// Print the file's path instead of its content
    #[arg(long)]
    path: bool,
}

/// Runs `isopod cluster kubeconfig`.
pub(super) fn print(args: &KubeconfigArgs, state: &StateDir) -> Result<()> {
    let cluster = state.cluster(&args.name);
    cluster.read_spec()?;
    let path = cluster.kubeconfig();
    let text =
        std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    if args.path {
        println!("{}", path.display());
    } else {
        print!("{text}");
    }
    Ok(())
}

/// The name of the cluster's context.
pub(super) fn context_name(cluster: &ClusterDir) -> String {
    format!("isopod-{}", cluster.name())
}

/// The URL of the API server that is published on this port.
pub(super) fn server_url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

/// The data directory of a server, on the host. Fails if a file in its PKI directory could be one of the host's.
pub(super) fn data_dir(server: &NodeDir) -> Result<PathBuf> {
    let root = server.path().canonicalize().context("the server has not started")?;
    let data_dir = NodeDir::at(root).host_path(DATA_DIR);
    let pki = data_dir.join("pki");
    let resolved = pki.canonicalize().context("the server has not written its certificates")?;
    // Temporary files vanish meanwhile.
    let mut types = std::fs::read_dir(&pki)?.filter_map(|entry| entry.ok()?.file_type().ok());
    let is_plain = resolved == pki && types.all(|kind| kind.is_file() || kind.is_dir());
    ensure!(is_plain, "{} is or contains a symlink or a special file", pki.display());
    Ok(data_dir)
}

/// What an administrator needs to reach the API server.
pub(super) struct Credentials {
    ca_pem: String,
    admin: Leaf,
}

impl Credentials {
    /// Reads those of a server, which writes and renews them when it starts.
    pub(super) fn read(server: &NodeDir) -> Result<Self> {
        let pki = data_dir(server)?.join("pki");
        let read = |name: &str| {
            let path = pki.join(name);
            std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
        };
        let admin = Leaf { certificate_pem: read("admin.crt")?, key_pem: read("admin.key")? };
        Ok(Self { ca_pem: read("serving-ca.crt")?, admin })
    }

    /// Whether all Java clients can load them. Those of a new server get an RSA key only after its start.
    pub(super) fn have_rsa_key(&self) -> bool {
        self.admin.has_rsa_key()
    }

    /// The same rights for another key.
    pub(super) fn with_key(self, server: &NodeDir, key: &PrivateKey) -> Result<Self> {
        let pki = data_dir(server)?.join("pki");
        let ca = Authority::from_files(&pki.join("client-ca.crt"), &pki.join("client-ca.key"))?;
        Ok(Self { admin: ca.issue_admin(key, SystemClock.now())?, ..self })
    }

    /// A client for the API server that is published on this port.
    pub(super) fn client(&self, port: u16) -> Result<Client> {
        let Leaf { certificate_pem, key_pem } = &self.admin;
        Ok(isopod_client::from_tls(&server_url(port), &self.ca_pem, certificate_pem, key_pem)?)
    }

    /// Writes the cluster's own kubeconfig, unless it is current.
    pub(super) fn write(&self, cluster: &ClusterDir, port: u16) -> Result<()> {
        let (name, admin) = (context_name(cluster), isopod_pki::Credentials::Certificate(&self.admin));
        let text = isopod_pki::kubeconfig(&name, &server_url(port), &self.ca_pem, &name, &admin);
        if std::fs::read_to_string(cluster.kubeconfig()).is_ok_and(|old| old == text) {
            return Ok(());
        }
        Ok(isopod_pki::write_private(&cluster.kubeconfig(), text.as_bytes())?)
    }
}

fn entries(cluster: &ClusterDir) -> LocalCluster {
    LocalCluster { name: context_name(cluster), admin: cluster.kubeconfig(), pki: None }
}

/// The file to which kubectl would add a context. Inside `isopod cluster run`, that is the other cluster's kubeconfig.
pub(super) fn default_file(cluster: &ClusterDir) -> Option<PathBuf> {
    access::user_files(&cluster.kubeconfig()).usual().cloned()
}

/// Adds the context to a file, or refreshes it.
pub(super) fn add_context(cluster: &ClusterDir, file: &Path) -> Result<()> {
    Ok(Files::single(file.to_owned()).add(&entries(cluster)).map(drop)?)
}

/// Says which other context kubectl uses although `context` is in `file`, and how to switch.
pub(super) fn other_context_hint(context: &str, file: &Path) -> Option<String> {
    let list = crate::clusters_dir::variable("KUBECONFIG").unwrap_or_default();
    let mut files: Vec<PathBuf> =
        std::env::split_paths(&list).filter_map(|path| std::path::absolute(path).ok()).collect();
    if files.is_empty() {
        files.extend(std::env::home_dir().map(|home| home.join(".kube/config")));
    }
    hint_among(context, file, &files)
}

/// Of the `files` that kubectl reads, the first with a current context decides.
fn hint_among(context: &str, file: &Path, files: &[PathBuf]) -> Option<String> {
    let current_in = |path: &Path| {
        let config: serde_json::Value = yaml::from_slice(&std::fs::read(path).ok()?).ok()?;
        config["current-context"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    };
    let (current, flag) = if files.iter().any(|path| path == file) {
        (files.iter().find_map(|path| current_in(path.as_path()))?, String::new())
    } else {
        (current_in(file)?, format!(" --kubeconfig {}", file.display()))
    };
    (current != context).then(|| {
        format!("the current context is still \"{current}\"; to switch: kubectl{flag} config use-context {context}")
    })
}

/// Removes the context from a file, unless it now belongs to another cluster.
pub(super) fn remove_context(cluster: &ClusterDir, file: &Path) -> Result<()> {
    Ok(Files::single(file.to_owned()).remove(&entries(cluster))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn another_current_context_is_named_with_the_command_to_switch() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let [ours, other, missing] = ["a", "b", "c"].map(|name| directory.path().join(name));
        std::fs::write(&ours, "current-context: isopod-dev")?;
        std::fs::write(&other, "current-context: production")?;
        let hint = |file: &Path, files: &[PathBuf]| hint_among("isopod-dev", file, files).unwrap_or_default();
        assert_eq!(hint(&ours, &[ours.clone(), other.clone()]), "");
        assert_eq!(
            hint(&ours, &[missing, other.clone(), ours.clone()]),
            "the current context is still \"production\"; to switch: kubectl config use-context isopod-dev"
        );
        assert!(hint(&other, &[ours]).contains(&format!("kubectl --kubeconfig {} config", other.display())));
        Ok(())
    }

    #[test]
    fn credentials_are_not_read_through_a_nodes_symlinks() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let [server, other] = ["a", "b"].map(|name| NodeDir::at(directory.path().join(name)));
        let pki = server.host_path(DATA_DIR).join("pki");
        std::fs::create_dir_all(&pki)?;
        for name in ["serving-ca.crt", "admin.crt", "admin.key"] {
            std::fs::write(pki.join(name), name)?;
        }
        assert_eq!(Credentials::read(&server)?.admin.key_pem, "admin.key");

        std::fs::create_dir_all(other.root())?;
        symlink(server.host_path("/var"), other.host_path("/var"))?;
        assert!(Credentials::read(&other).is_err());
        std::fs::remove_file(pki.join("admin.key"))?;
        symlink("admin.crt", pki.join("admin.key"))?;
        assert!(Credentials::read(&server).is_err());
        Ok(())
    }
}
