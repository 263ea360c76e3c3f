//! Standalone components, each in its own process and with upstream's flag names.
//!
//! Each folder is one subcommand, except for [`upstream`], which translates upstream's flags and files for all of them.
//! The files beside the folders have flags that several components share.

pub(crate) mod apiserver;
pub(crate) mod controller_manager;
mod election;
pub(crate) mod envtest;
pub(crate) mod etcd;
pub(crate) mod etcdutl;
pub(crate) mod feature_gates;
pub(crate) mod kubelet;
pub(crate) mod node_files;
pub(crate) mod proxy;
pub(crate) mod release;
pub(crate) mod runtime;
pub(crate) mod scheduler;
pub(crate) mod serving;
mod serving_certificate;
pub(crate) mod upstream;

use anyhow::{Context, Result};
use isopod_cli::flag_file::text as read;
use std::path::Path;

/// A client from the flags `--kubeconfig` and `--master`.
pub(crate) async fn client(
    path: &Path,
    master: Option<&str>,
    component: isopod_client::Component,
) -> Result<isopod_client::Client> {
    isopod_client::from_kubeconfig_at(path, master, component)
        .await
        .with_context(|| format!("--kubeconfig: {}", path.display()))
}

/// A leaf certificate out of two files.
pub(crate) fn leaf(cert_flag: &str, cert: &Path, key_flag: &str, key: &Path) -> Result<isopod_pki::Leaf> {
    Ok(isopod_pki::Leaf { certificate_pem: read(cert_flag, cert)?, key_pem: read(key_flag, key)? })
}

/// Whether a CA file is empty, which at startup means the same as no file.
fn is_empty(path: &Path) -> bool {
    path == Path::new("/dev/null") || path.metadata().is_ok_and(|file| file.is_file() && file.len() == 0)
}
