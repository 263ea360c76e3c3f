//! Starts a kubelet on a [described machine](Machine), of which a process may have many.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::{
    Dependencies, Opened, Tasks, assemble, keep_house, make_directories, manage_pods, open_user_ranges,
    subsystems, wait_for_runtime,
};
use crate::cgroups::Cgroups;
use crate::config::{Config, Machine};
use crate::node::placement::Placement;
use crate::{Error, csi, node};

/// As [`run`](super::run), but uses nothing of the host except plain files in the configured directories.
///
/// Left out is what only watches or serves the host: the servers, static pods, plugin sockets, devices, eviction, node
/// shutdown, disk checks, and the collection of images and logs. Volumes that need a mount are plain directories.
///
/// The runtime must be single-threaded. File operations of all kubelets on it block its thread.
///
/// # Errors
/// Startup failed. Later failures are retried.
pub fn run_on(
    machine: Machine,
    mut config: Config,
    mut dependencies: Dependencies,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        Machine::take_this_thread();
        let csi_drivers = machine.csi_drivers.clone();
        config.machine = Some(machine);
        config.validate()?;
        dependencies.limit_calls(config.runtime_request_timeout);
        make_directories(&config)?;
        let (user_ranges, placement) = (open_user_ranges(&config), Placement::open(&config)?);
        let stop = shutdown.child_token();
        let Some((runtime_version, _)) = wait_for_runtime(&*dependencies.runtime, &stop).await else {
            return Ok(());
        };
        let cgroups = Cgroups::unavailable(config.cpu_quota_period);
        let opened = Opened { runtime_version, cgroups, placement, user_ranges };
        let (kubelet, informers) = assemble(config, &dependencies, opened, stop).await?;
        let (status, sources) = (subsystems::node(&kubelet), subsystems::sources(&kubelet));
        kubelet.node.send_replace(Arc::new(node::register::initial(&status).await));
        let mut tasks = Tasks::default();
        manage_pods(&kubelet, status, sources, &informers, dependencies.on_pod_cidr, &mut tasks);
        tasks.spawn(keep_house(kubelet.clone(), Arc::default()));
        for name in csi_drivers {
            tasks.spawn(csi::Drivers::new(kubelet.volumes.csi.clone()).keep_inert(name));
        }
        shutdown.cancelled().await;
        tasks.0.shutdown().await;
        Ok(())
    })
}
