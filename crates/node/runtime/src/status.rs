//! Converts records to CRI statuses, applies state changes, and emits container events.

use std::sync::Arc;

use isopod_cri::v1::*;

use crate::client::blocking;
use crate::clock::now;
use crate::containers::unmount_all;
use crate::record::{ContainerRecord, sync};
use crate::runtime::{Container, Inner, Sandbox};
use isopod_shim::protocol::{Exit, Reply};

impl Sandbox {
    pub(crate) fn status(&self) -> PodSandboxStatus {
        let is_stopping = self.is_stopping();
        let record = self.record.lock();
        let state = if record.ready && !is_stopping {
            PodSandboxState::SandboxReady
        } else {
            PodSandboxState::SandboxNotready
        };
        let mut ips = record.ips.iter();
        PodSandboxStatus {
            id: self.id.clone(),
            metadata: self.config.metadata.clone(),
            state: state as i32,
            created_at: record.created_at,
            network: Some(PodSandboxNetworkStatus {
                ip: ips.next().cloned().unwrap_or_default(),
                additional_ips: ips.map(|ip| PodIp { ip: ip.clone() }).collect(),
            }),
            linux: Some(LinuxPodSandboxStatus {
                namespaces: Some(Namespace { options: Some(crate::sandboxes::modes(&self.config)) }),
            }),
            labels: self.config.labels.clone(),
            annotations: self.config.annotations.clone(),
            runtime_handler: record.runtime_handler.clone(),
        }
    }

    pub(crate) fn item(&self) -> PodSandbox {
        let status = self.status();
        PodSandbox {
            id: status.id,
            metadata: status.metadata,
            state: status.state,
            created_at: status.created_at,
            labels: status.labels,
            annotations: status.annotations,
            runtime_handler: status.runtime_handler,
        }
    }
}

impl Container {
    pub(crate) fn state(&self) -> ContainerState {
        let record = self.record.lock();
        match (record.started_at, record.finished_at) {
            (_, finished) if finished > 0 => ContainerState::ContainerExited,
            (0, _) => ContainerState::ContainerCreated,
            _ => ContainerState::ContainerRunning,
        }
    }

    pub(crate) fn status(&self) -> ContainerStatus {
        let state = self.state();
        let config = self.config.read();
        let record = self.record.lock();
        let resources = config.linux.as_ref().and_then(|linux| linux.resources.clone());
        ContainerStatus {
            id: self.id.clone(),
            metadata: config.metadata.clone(),
            state: state as i32,
            created_at: record.created_at,
            started_at: record.started_at,
            finished_at: record.finished_at,
            exit_code: record.exit_code,
            image: shown_image(&config, &record),
            image_ref: record.image_ref.clone(),
            reason: record.reason.clone(),
            message: record.message.clone(),
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            mounts: config.mounts.clone(),
            log_path: record.log_path.clone(),
            resources: Some(ContainerResources { linux: resources, windows: None }),
            image_id: record.image_id.clone(),
            user: Some(ContainerUser {
                linux: Some(LinuxContainerUser {
                    uid: i64::from(record.uid),
                    gid: i64::from(record.gid),
                    supplemental_groups: record.groups.iter().map(|gid| i64::from(*gid)).collect(),
                }),
            }),
            stop_signal: match config.stop_signal() {
                Signal::RuntimeDefault => crate::stop_signal::named(record.stop_signal),
                signal => signal,
            } as i32,
        }
    }

    pub(crate) fn item(&self) -> isopod_cri::v1::Container {
        let state = self.state();
        let config = self.config.read();
        let record = self.record.lock();
        isopod_cri::v1::Container {
            id: self.id.clone(),
            pod_sandbox_id: self.sandbox.id.clone(),
            metadata: config.metadata.clone(),
            image: config.image.clone(),
            image_ref: record.image_ref.clone(),
            state: state as i32,
            created_at: record.created_at,
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            image_id: record.image_id.clone(),
        }
    }
}

/// The kubelet creates containers by image ID, but users expect the name.
fn shown_image(config: &ContainerConfig, record: &ContainerRecord) -> Option<ImageSpec> {
    let mut spec = config.image.clone()?;
    if !record.image_name.is_empty() {
        spec.image.clone_from(&record.image_name);
    }
    Some(spec)
}

impl Inner {
    /// Publishes a container event for a sandbox.
    pub(crate) fn publish(&self, sandbox: &Sandbox, id: &str, kind: ContainerEventType) {
        if self.events.receiver_count() == 0 {
            return;
        }
        let containers_statuses =
            self.containers_of(&sandbox.id).iter().map(|container| container.status()).collect();
        // Having no subscribers is not an error.
        let _ = self.events.send(Box::new(ContainerEventResponse {
            container_id: id.to_owned(),
            container_event_type: kind as i32,
            created_at: now(),
            pod_sandbox_status: Some(sandbox.status()),
            containers_statuses,
        }));
    }

    /// Records that a container started, from the start reply or the shim's watch, whichever comes first.
    pub(crate) fn started(&self, container: &Container, pid: i32, at: i64) {
        let mut first = false;
        container.update(|record| first = record.start(pid, at));
        if first {
            self.publish(&container.sandbox, &container.id, ContainerEventType::ContainerStartedEvent);
        }
    }

    /// Records that a container exited, with [`ContainerRecord::finish`] or [`ContainerRecord::mark_lost`].
    pub(crate) fn exited(&self, container: &Arc<Container>, end: impl FnOnce(&mut ContainerRecord) -> bool) {
        let mut first = false;
        container.update(|record| first = end(record));
        if first {
            container.ended.send_replace(true);
            self.clean_up_later(container);
            self.publish(&container.sandbox, &container.id, ContainerEventType::ContainerStoppedEvent);
        }
    }

    /// Removes the cgroup and the mounts of an exited container.
    pub(crate) fn clean_up_later(&self, container: &Arc<Container>) {
        let (cgroups, group) = (self.cgroups.clone(), container.record.lock().cgroup.clone());
        let (id, dir) = (container.id.clone(), container.dir.clone());
        let ended = container.clone();
        let clean_up = move || {
            let removed = cgroups.remove(&group).and_then(|()| unmount_all(&dir));
            isopod_shim::run_poststop(&ended.id, &ended.bundle);
            removed
        };
        isopod_files::blocking::spawn(async move {
            if let Err(e) = blocking(clean_up).await {
                tracing::warn!(container = id, "failed to clean up container: {e}");
            }
        });
    }

    /// Watches a sandbox's shim until it exits.
    pub(crate) fn watch(self: &Arc<Self>, sandbox: Arc<Sandbox>) {
        let inner = self.clone();
        isopod_files::blocking::spawn(async move {
            let followed = async {
                let mut replies = match sandbox.shim.watch().await {
                    Ok(replies) => replies,
                    Err(e) => return e,
                };
                loop {
                    match replies.next().await {
                        Ok(reply) => inner.apply(reply),
                        Err(e) => return e,
                    }
                }
            };
            let error = tokio::select! {
                // Checked first: a closed runtime must not record shims that exit later.
                biased;
                () = inner.closing.cancelled() => return,
                error = followed => error,
            };
            // It may have been closed between the two polls above.
            if sandbox.is_ready() && !inner.closing.is_cancelled() {
                inner.shim_died(&sandbox, &error.to_string()).await;
            }
        });
    }

    /// Applies a container state that a shim reported.
    pub(crate) fn apply(&self, reply: Reply) {
        let Reply::State(state) = reply else { return };
        let Ok(container) = self.container(&state.id) else { return };
        self.started(&container, state.pid, state.started_at_nanos);
        if let Some(exit) = &state.exit {
            let is_own_doing = !container.has_ended() && !container.record.lock().stop_signal_sent;
            self.exited(&container, |record| record.finish(exit, ""));
            if is_own_doing {
                tokio::task::spawn_blocking(move || {
                    if let Err(e) = sync(&container.sandbox.dir).and_then(|()| sync(&container.dir)) {
                        tracing::warn!(container = container.id, "failed to sync container record: {e}");
                    }
                });
            }
        }
    }

    /// A pod cannot survive its shim, which collects its output and exit codes.
    async fn shim_died(self: &Arc<Self>, sandbox: &Arc<Sandbox>, why: &str) {
        let _changing = sandbox.changing.lock().await;
        if !sandbox.is_ready() {
            return;
        }
        tracing::error!(sandbox = sandbox.id, "shim died, killing the pod's containers: {why}");
        let exit = Exit { code: 137, at_nanos: now(), oom_killed: false };
        self.end_sandbox(sandbox, |record| record.finish(&exit, "the shim of the pod died"));
        // After a failure, the kubelet's StopPodSandbox repeats it.
        if let Err(e) = self.tear_down(sandbox).await {
            tracing::error!(sandbox = sandbox.id, "failed to clean up after shim exit: {e}");
        }
        self.publish(sandbox, &sandbox.id, ContainerEventType::ContainerStoppedEvent);
    }

    /// Marks a sandbox that has no shim as not ready, and kills its containers. `end` records their exits.
    pub(crate) fn end_sandbox(&self, sandbox: &Sandbox, end: impl Fn(&mut ContainerRecord) -> bool) {
        let mut containers = self.containers_of(&sandbox.id);
        containers.retain(|container| !container.has_ended());
        for container in &containers {
            self.cgroups.kill(&container.record.lock().cgroup);
        }
        // Before the exits are reported, or the kubelet would restart the containers in this sandbox. It is saved after
        // them, so that a crash in between leaves no running container in a stopped sandbox.
        sandbox.record.lock().ready = false;
        for container in containers.iter().filter(|container| container.is_running()) {
            self.exited(container, &end);
        }
        let _ = sandbox.update(|record| record.ready = false);
    }
}
