//! Standalone components, each in its own process and with upstream's flag names.

mod api_server_names;
pub(crate) mod apiserver;
mod certificate_reload;
pub(crate) mod certificate_signer;
pub(crate) mod controller_manager;
mod election;
pub(crate) mod envtest;
pub(crate) mod etcd;
mod etcd_features;
mod etcd_overrides;
pub(crate) mod etcdutl;
pub(crate) mod feature_gates;
pub(crate) mod kubelet;
pub(crate) mod kubelet_file;
mod kubelet_host;
mod kubelet_placing;
mod kubelet_reload;
mod kubelet_resources;
mod kubelet_root;
mod kubelet_shutdown;
pub(crate) mod kubelet_tuning;
pub(crate) mod node_files;
pub(crate) mod oidc_flags;
pub(crate) mod proxy;
pub(crate) mod runtime;
pub(crate) mod scheduler;
pub(crate) mod serving;
mod serving_certificate;
pub(crate) mod token_signer;
pub(crate) mod upstream;

use crate::flag_file::text as read;
use anyhow::{Context, Result};
use std::path::Path;
use std::sync::Arc;

/// A client from the kubeconfig named by a flag.
pub(crate) async fn client(path: &Path, component: isopod_client::Component) -> Result<kube::Client> {
    isopod_client::from_kubeconfig_as(path, component)
        .await
        .with_context(|| format!("--kubeconfig: {}", path.display()))
}

/// A leaf certificate out of two files.
pub(crate) fn leaf(cert_flag: &str, cert: &Path, key_flag: &str, key: &Path) -> Result<isopod_pki::Leaf> {
    Ok(isopod_pki::Leaf { certificate_pem: read(cert_flag, cert)?, key_pem: read(key_flag, key)? })
}

/// A client of an etcd.
pub(crate) async fn etcd_client(
    servers: &[String],
    ca: Option<&Path>,
    cert: Option<&Path>,
    key: Option<&Path>,
) -> Result<Arc<dyn isopod_kv::Store>> {
    let tls = match ca {
        None => None,
        Some(ca) => Some(isopod_kv::grpc::TlsConfig {
            ca_pem: read("etcd-cafile", ca)?.into_bytes(),
            server_name: None,
            identity: match (cert, key) {
                (Some(cert), Some(key)) => {
                    Some((read("etcd-certfile", cert)?.into_bytes(), read("etcd-keyfile", key)?.into_bytes()))
                }
                _ => None,
            },
        }),
    };
    isopod_kv::grpc::connect(servers, tls).context("failed to connect to etcd")
}
