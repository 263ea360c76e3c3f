//! Recovery at server start: re-adopts running pods and removes what a crash left half-created.
//!
//! A pod without a shim ended in a reboot or in `isopod down`. As in containerd, its sandbox is not ready, its containers
//! have exited with code 255 and the reason `Unknown`, and its network is left to StopPodSandbox: recovery must not wait
//! for a plugin that waits for a pod.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_cri::v1::PodSandboxConfig;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::client::ShimClient;
use crate::clock::now;
use crate::containers::unmount_all;
use crate::images::remove_tree;
use crate::record::{
    ContainerRecord, SandboxRecord, bundles, directories, load, load_container, move_secrets,
};
use crate::runtime::{Container, Inner, Sandbox};
use crate::shim_process::stop_shim;
use crate::snapshot::unmount;
use isopod_shim::error::Error;
use isopod_shim::protocol::Reply;
use isopod_shim::protocol::USERNS;

/// How long recovery waits for shims that are starting. A start takes milliseconds, so one that is slower is stuck.
const STARTING_SHIM_TIMEOUT: Duration = Duration::from_secs(10);
const STARTING_SHIM_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long recovery waits for running shims to report their containers, as in containerd.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

/// A record's directory is named after its ID.
fn check_id(dir: &Path, id: &str) -> Result<(), Error> {
    match dir.file_name().is_some_and(|name| name == id) {
        true => Ok(()),
        false => Err(Error::Invalid(format!("{} has the record of {id:?}", dir.display()))),
    }
}

/// The cgroup in a container's bundle, unless that is damaged too.
fn cgroup_of(bundle: &Path, id: &str) -> Option<String> {
    let spec: serde_json::Value =
        serde_json::from_slice(&std::fs::read(bundle.join("config.json")).ok()?).ok()?;
    spec["linux"]["cgroupsPath"].as_str().filter(|group| Path::new(group).ends_with(id)).map(str::to_owned)
}

impl Inner {
    /// Reads the records, connects to the shims, and cleans up.
    pub(crate) async fn recover(self: &Arc<Self>) -> Result<(), Error> {
        self.wait_for_starting_shims().await?;
        let mut failed_starts = Vec::new();
        let is_failed_start = |record: &SandboxRecord| record.shim_pid == 0 && record.detached;
        for dir in directories(&self.config.root.join("sandboxes"))? {
            match self.load_sandbox(&dir) {
                Ok(sandbox) if is_failed_start(&sandbox.record.lock()) => failed_starts.push(sandbox),
                Ok(sandbox) => self.sandboxes.write().insert(sandbox.id.clone(), sandbox),
                Err(e) => {
                    tracing::warn!("removing sandbox with unreadable record: {e}");
                    remove_tree(&dir)?;
                }
            }
        }
        for dir in directories(&self.config.root.join("containers"))? {
            match self.load_container(&dir) {
                Ok(container) => self.containers.write().insert(container.id.clone(), container),
                Err(e) => {
                    tracing::warn!("removing container with unusable record: {e}");
                    unmount_all(&dir)?;
                    remove_tree(&dir)?;
                }
            }
        }
        for sandbox in failed_starts {
            if let Err(e) = self.tear_down(&sandbox).await {
                tracing::warn!(
                    sandbox = sandbox.id,
                    "failed to clean up after an interrupted sandbox start: {e}"
                );
            }
            remove_tree(&sandbox.dir)?;
        }
        self.resume_sandboxes().await;
        self.remove_strays().await
    }

    /// A shim that the previous server launched just before it died would race with the removal of its files.
    async fn wait_for_starting_shims(&self) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + STARTING_SHIM_TIMEOUT;
        for dir in directories(&self.config.state.join("s"))? {
            while ShimClient::new(&dir).is_starting() {
                if tokio::time::Instant::now() >= deadline {
                    tracing::warn!(dir = %dir.display(), "shim of an interrupted sandbox start is not ready");
                    break;
                }
                tokio::time::sleep(STARTING_SHIM_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn load_sandbox(&self, dir: &Path) -> Result<Arc<Sandbox>, Error> {
        let (record, config): (SandboxRecord, PodSandboxConfig) = load(dir)?;
        check_id(dir, &record.id)?;
        let run_dir = self.config.state.join("s").join(&record.id);
        Ok(Arc::new(Sandbox {
            id: record.id.clone(),
            config,
            dir: dir.to_owned(),
            shim: ShimClient::new(&run_dir),
            run_dir,
            record: Mutex::new(record),
            changing: tokio::sync::Mutex::default(),
            stopping: tokio::sync::RwLock::default(),
            cpu: Mutex::default(),
        }))
    }

    fn load_container(&self, dir: &Path) -> Result<Arc<Container>, Error> {
        let bundle = self.bundle_path(&dir.file_name().unwrap_or_default().to_string_lossy());
        move_secrets(dir, &bundle)?;
        let (record, config) = load_container(dir, &bundle)?;
        check_id(dir, &record.id)?;
        let sandbox = self.sandbox(&record.sandbox_id)?;
        Ok(Arc::new(Container {
            id: record.id.clone(),
            config: RwLock::new(config),
            sandbox,
            dir: dir.to_owned(),
            bundle,
            ended: watch::Sender::new(record.finished_at > 0),
            record: Mutex::new(record),
            changing: tokio::sync::Mutex::default(),
            cpu: Mutex::default(),
            disk: Mutex::default(),
            held_pipes: Default::default(),
        }))
    }

    /// A pod whose shim does not answer in time stays as its records have it, until the shim does.
    async fn resume_sandboxes(self: &Arc<Self>) {
        let resume = |sandbox: &Arc<Sandbox>| {
            let (inner, own) = (self.clone(), sandbox.clone());
            let resumed = async move { inner.resume_sandbox(&own).await };
            (
                sandbox.id.clone(),
                isopod_files::blocking::spawn(self.closing.clone().run_until_cancelled_owned(resumed)),
            )
        };
        let resuming: Vec<_> = self.sandboxes.read().values().map(resume).collect();
        let deadline = tokio::time::Instant::now() + RESUME_TIMEOUT;
        for (sandbox, resumed) in resuming {
            if tokio::time::timeout_at(deadline, resumed).await.is_err() {
                tracing::warn!(
                    sandbox,
                    "the pod's shim does not answer, continuing runtime startup without waiting for it"
                );
            }
        }
    }

    /// Catches up on a shim's state, and starts watching it.
    async fn resume_sandbox(self: &Arc<Self>, sandbox: &Arc<Sandbox>) {
        let lose = |record: &mut ContainerRecord| record.mark_lost(now());
        // Listed first, since others may be started before a late shim answers.
        let running: Vec<_> =
            self.containers_of(&sandbox.id).into_iter().filter(|c| c.is_running()).collect();
        if !sandbox.is_ready() {
            // A power failure can lose a container's last record, and keep its sandbox's.
            return running.iter().for_each(|container| self.exited(container, lose));
        }
        let states = match sandbox.shim.containers().await {
            Ok(states) => states,
            Err(e) => {
                tracing::info!(
                    sandbox = sandbox.id,
                    "pod stopped because the node restarted or its shim exited: {e}"
                );
                return self.end_sandbox(sandbox, lose);
            }
        };
        for container in running.iter().filter(|c| states.iter().all(|state| state.id != c.id)) {
            self.exited(container, lose);
        }
        // The kubelet replaces a container whose record is lost, and two must not use one volume.
        for state in &states {
            if state.exit.is_none() && self.container(&state.id).is_err() {
                tracing::warn!(container = state.id, "killing container that has no record");
                if let Err(e) = sandbox.shim.signal(&state.id, nix::libc::SIGKILL, true).await {
                    tracing::warn!(container = state.id, "failed to kill container: {e}");
                }
            }
        }
        states.into_iter().for_each(|state| self.apply(Reply::State(state)));
        self.watch(sandbox.clone());
    }

    /// Removes shims, bundles, cgroups and namespaces that have no record.
    async fn remove_strays(&self) -> Result<(), Error> {
        for dir in directories(&self.config.state.join("s"))? {
            let id = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if self.sandboxes.read().contains_key(&id) {
                continue;
            }
            tracing::warn!(sandbox = id, "stopping shim that has no sandbox record");
            stop_shim(&self.config.root, &dir).await;
            crate::netns::unpin(&crate::netns::host_path(&id))?;
            unmount(&dir.join("shm"))?;
            unmount(&dir.join(USERNS))?;
            remove_tree(&dir)?;
        }
        for dir in directories(&bundles(&self.config.state))? {
            let id = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if !self.containers.read().contains_key(&id) {
                if let Some(Err(e)) = cgroup_of(&dir, &id).map(|group| self.cgroups.remove(&group)) {
                    tracing::warn!(
                        container = id,
                        "failed to remove the cgroup of a container without a record: {e}"
                    );
                }
                remove_tree(&dir)?;
            }
        }
        for entry in std::fs::read_dir(self.config.state.join("netns")).into_iter().flatten().flatten() {
            let id = entry.file_name().to_string_lossy().into_owned();
            let live = self.sandboxes.read().get(&id).is_some_and(|sandbox| sandbox.is_ready());
            if !live {
                unmount(&entry.path())?;
                let _ = std::fs::remove_file(entry.path());
            }
        }
        Ok(())
    }
}
