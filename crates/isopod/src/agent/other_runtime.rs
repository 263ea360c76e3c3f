//! Runs the kubelet on an external container runtime, and exposes the built-in runtime to other CRI clients.
//!
//! Both use CRI on a Unix socket. An external runtime sets up pod networking itself with CNI plugins.
//!
//! A server or agent records its external runtime in the data directory. `isopod down` stops the pods there, and a
//! start on another runtime is refused until then, since every pod would run twice.

use super::Node;
use crate::flags::RuntimeEndpoints;
use anyhow::{Context, Result, bail};
use isopod_client::{Client, SystemClock};
use isopod_cri::grpc;
use isopod_installation::node::{ENDPOINT_FILE, external_runtime, shim_pids};
use isopod_runtime::Runtime;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Names the built-in runtime in errors.
const BUILT_IN: &str = "the built-in runtime";

/// Records the runtime of a server or agent. Fails if the node's pods may still run on another one.
pub(super) fn claim(node: &Node) -> Result<()> {
    let endpoint = node.flags.runtime.external(&node.run_dir).map(|endpoints| endpoints.runtime);
    if endpoint.is_some() && node.flags.cni_conf_dir.is_some() {
        tracing::warn!("--cni-conf-dir has no effect: an external runtime has its own CNI configuration");
    }
    let previous = match (external_runtime(&node.data_dir), endpoint) {
        (Some(previous), _) if Some(previous.as_str()) != endpoint => previous,
        (None, Some(_)) if !shim_pids(&node.data_dir, &node.run_dir).is_empty() => BUILT_IN.to_owned(),
        (None, Some(endpoint)) => {
            return Ok(isopod_pki::write_private(&node.data_dir.join(ENDPOINT_FILE), endpoint.as_bytes())?);
        }
        _ => return Ok(()),
    };
    bail!(
        "--container-runtime-endpoint selects {}, but this node's pods were started on {previous}: select that \
         runtime, or stop them first with `isopod down`",
        endpoint.unwrap_or(BUILT_IN)
    )
}

/// Starts a kubelet that uses an external CRI runtime.
pub(crate) fn start_on(
    node: &Node,
    mut config: isopod_kubelet::Config,
    endpoints: RuntimeEndpoints<'_>,
    client: Client,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<()> {
    let connect = |flag: &str, endpoint: &str| grpc::connect(endpoint).with_context(|| format!("--{flag}"));
    let runtime = connect("container-runtime-endpoint", endpoints.runtime)?;
    let images = endpoints.images.map(|endpoint| connect("image-service-endpoint", endpoint)).transpose()?;
    if let Some(manifests) = node.manifests.as_ref().filter(|path| !path.is_file()) {
        isopod_pki::make_directory(manifests)?;
    }
    config.provided.runtime_endpoint = Some(endpoints.runtime.to_owned());
    config.provided.image_endpoint = endpoints.images.map(str::to_owned);
    config.upstream_root_dirs = vec![node.data_dir.clone(), "/var/lib/kubelet".into()];
    let dependencies = isopod_kubelet::Dependencies {
        client,
        images: Arc::new(images.unwrap_or_else(|| runtime.clone())),
        runtime: Arc::new(runtime),
        streaming: None,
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
