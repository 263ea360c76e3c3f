//! Opens the built-in container runtime, for a node in this process or for `isopod runtime`.

use anyhow::{Context, Result};
use isopod_cri::PodNetwork;
use isopod_installation::data_dir::RUNTIME;
use isopod_installation::node::RUNTIME_STATE;
use isopod_runtime::images::{Registries, SharedStores};
use isopod_runtime::{Runtime, Snapshotter};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;

/// What differs between the commands that run the runtime.
pub(crate) struct Options<'a> {
    pub(crate) data_dir: &'a Path,
    pub(crate) run_dir: &'a Path,
    pub(crate) network: Arc<dyn PodNetwork>,
    pub(crate) snapshotter: Snapshotter,
    pub(crate) registries: Registries,
    pub(crate) shared_images: Option<SharedStores>,
}

/// Returns the runtime, and the listener on which clients of its socket expect exec, attach and port-forward.
pub(crate) async fn open(options: Options<'_>) -> Result<(Runtime, TcpListener)> {
    let Options { data_dir, run_dir, network, snapshotter, registries, shared_images } = options;
    let streams =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("failed to listen on loopback")?;
    let address = streams.local_addr().context("failed to get the streaming server's port")?;
    let runtime = Runtime::open(isopod_runtime::Config {
        root: data_dir.join(RUNTIME),
        shared_images,
        snapshotter,
        state: run_dir.join(RUNTIME_STATE),
        network,
        host_netns_dir: true,
        shim_exe: std::env::current_exe().context("failed to find the isopod binary")?,
        shim_args: vec!["shim".into()],
        handlers: isopod_runtime::Handlers::default(),
        registries,
        streaming_url: format!("http://{address}"),
    });
    Ok((runtime.await.context("failed to start the container runtime")?, streams))
}
