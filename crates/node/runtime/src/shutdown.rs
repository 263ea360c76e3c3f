//! Stops the containers of a node whose server has stopped, so that the next server finds them as after a reboot.
//!
//! An exit that only a shim has seen is saved first. Otherwise a container that has completed would count as
//! interrupted, and could run again.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use isopod_cri::v1::{ContainerConfig, PodSandboxConfig};

use crate::client::ShimClient;
use crate::record::{ContainerRecord, SandboxRecord, directories, load, save};
use isopod_shim::cgroup::Cgroups;
use isopod_shim::error::Error;
use isopod_shim::protocol::State;

/// How long a shim may take to report its containers. One that hangs must not keep anything running.
const SHIM_TIMEOUT: Duration = Duration::from_secs(5);

/// A part of a node's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pods {
    /// Those with a network namespace of their own.
    OnPodNetwork,
    /// Those with `hostNetwork`, which include the agents of network add-ons.
    OnHostNetwork,
}

/// Kills the containers of these pods, and leaves their shims and namespaces to [`crate::stop_all`]. No server may be
/// using the directories.
pub fn kill_containers<'a>(root: &'a Path, state: &'a Path, pods: Pods) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let sandboxes = directories(&root.join("sandboxes")).unwrap_or_default().into_iter();
        let sandboxes = sandboxes.filter_map(|dir| load::<SandboxRecord, PodSandboxConfig>(&dir).ok());
        let ids: Vec<String> = sandboxes
            .filter(|(record, _)| record.netns.is_some() == (pods == Pods::OnPodNetwork))
            .map(|(record, _)| record.id)
            .collect();
        let states =
            join_all(ids.iter().map(|id| reported(ShimClient::new(&state.join("s").join(id))))).await;
        let states: HashMap<String, State> =
            states.into_iter().flatten().map(|s| (s.id.clone(), s)).collect();
        let cgroups = Cgroups::of_runtime(state)?;
        for dir in directories(&root.join("containers")).unwrap_or_default() {
            let Ok((mut record, _)) = load::<ContainerRecord, ContainerConfig>(&dir) else { continue };
            if !ids.contains(&record.sandbox_id) || record.finished_at > 0 {
                continue;
            }
            if let Some(seen) = states.get(&record.id) {
                record.start(seen.pid, seen.started_at_nanos);
                if let Some(exit) = &seen.exit {
                    record.finish(exit, "");
                }
                if let Err(e) = save(&dir, &record) {
                    tracing::warn!(container = record.id, "failed to save container record: {e}");
                }
            }
            cgroups.kill(&record.cgroup);
        }
        Ok(())
    })
}

/// The containers of a shim; none if it does not answer.
async fn reported(shim: ShimClient) -> Vec<State> {
    let answer = tokio::time::timeout(SHIM_TIMEOUT, shim.containers()).await;
    answer.ok().and_then(Result::ok).unwrap_or_default()
}
