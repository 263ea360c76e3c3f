//! Runs the kubelet on an external container runtime, and exposes the built-in runtime to other CRI clients.
//!
//! Both use CRI on a Unix socket. An external runtime sets up pod networking itself with CNI plugins, which are then
//! also responsible for enforcing NetworkPolicies.

use super::{Node, kubelet_config};
use anyhow::{Context, Result};
use isopod_client::SystemClock;
use isopod_cri::{TcpDial, grpc};
use isopod_runtime::Runtime;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Socket of the built-in runtime, below the run directory.
pub(crate) const CRI_SOCKET: &str = "cri.sock";

/// Starts a kubelet that uses an external CRI runtime.
pub(crate) fn start_on(
    node: &Node,
    endpoint: &str,
    image_endpoint: Option<&str>,
    client: kube::Client,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<()> {
    let connect = |flag: &str, endpoint: &str| grpc::connect(endpoint).with_context(|| format!("--{flag}"));
    let runtime = connect("container-runtime-endpoint", endpoint)?;
    let images = image_endpoint.map(|endpoint| connect("image-service-endpoint", endpoint)).transpose()?;
    if let Some(manifests) = node.manifests.as_ref().filter(|path| !path.is_file()) {
        isopod_pki::make_directory(manifests)?;
    }
    let mut config = kubelet_config(node)?;
    config.upstream_root_dirs = vec![node.data_dir.clone(), "/var/lib/kubelet".into()];
    let dependencies = isopod_kubelet::Dependencies {
        client,
        images: Arc::new(images.unwrap_or_else(|| runtime.clone())),
        runtime: Arc::new(runtime),
        streaming: Arc::new(TcpDial),
        clock: Arc::new(SystemClock),
        on_pod_cidr: Arc::new(|_| {}),
        validate_pod: isopod_apiserver::validate_pod,
    };
    let stop = shutdown.clone();
    parts.spawn(async move { isopod_kubelet::run(config, dependencies, stop).await.context("kubelet") });
    Ok(())
}

/// Serves the built-in runtime on its root-only CRI socket, and exec, attach and port-forward on `streams`. A node
/// works without either, so a failure is only logged.
pub(super) fn serve(
    runtime: &Runtime,
    streams: TcpListener,
    socket: PathBuf,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let (served, stop) = (runtime.clone(), shutdown.clone());
    parts.spawn(async move {
        let sessions = served.serve_streaming(streams, stop.clone().cancelled_owned());
        let calls = served.serve_socket(&socket, stop.clone().cancelled_owned());
        let (sessions, calls) = tokio::join!(sessions, calls);
        let failed = sessions.err().map(anyhow::Error::from).or_else(|| calls.err().map(anyhow::Error::from));
        if let Some(error) = failed {
            tracing::warn!(socket = %socket.display(), error = format!("{error:#}"), "failed to serve the CRI socket");
        }
        stop.cancelled().await;
        Ok(())
    });
}
