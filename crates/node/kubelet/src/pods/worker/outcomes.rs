//! Applies the results of finished steps to the worker's state.

use std::sync::Arc;
use std::time::Duration;

use isopod_backoff::Exponential;
use isopod_kubelet_core::pod_state::Image;
use isopod_kubelet_core::{BackOff, ImageFacts, Op};
use jiff::{SignedDuration, Timestamp};
use tokio::task::JoinError;

use super::Worker;
use crate::images::PullError;
use crate::pods::launch::LaunchFailure;
use crate::pods::name_of;
use crate::pods::steps::{SandboxFailure, StepResult};
use crate::volumes::MountedVolumes;

/// The delay before a failed volume refresh is retried.
const REFRESH_RETRY: SignedDuration = SignedDuration::from_secs(10);
/// The back-off after volume setup or sandbox creation failed.
const SETUP_RETRY: Exponential = Exponential::new(Duration::from_millis(500), Duration::from_secs(60));

impl Worker {
    /// Records the result of a step.
    pub(super) fn finish(&mut self, done: Result<(tokio::task::Id, StepResult), JoinError>) {
        let done = match done {
            Ok((id, done)) => {
                if let Some(op) = self.names.remove(&id) {
                    tracing::debug!(pod = name_of(&self.pod), ?op, ms = self.age(), "step finished");
                    self.aborts.remove_entry(&op);
                }
                done
            }
            Err(error) => {
                let op = self.names.remove(&error.id());
                if let (Some(op), true) = (op, error.is_panic()) {
                    tracing::error!(pod = name_of(&self.pod), ?op, %error, "step panicked");
                    self.aborts.remove(&op);
                    self.memory.end(&op);
                }
                return;
            }
        };
        let now = self.kubelet.now();
        self.shared.desired.lock().stale = true;
        match done {
            StepResult::Prepared(result) => self.prepared(result, now),
            StepResult::Refreshed(result) => self.refreshed(result, now),
            StepResult::Sandbox(result) => self.sandbox_created(result, now),
            StepResult::Pulled(name, image, result) => self.pulled(&name, &image, result, now),
            StepResult::Launched(name, result) => self.launched(&name, result, now),
            StepResult::Released(result) => {
                self.memory.end(&Op::Release);
                if result.is_ok() {
                    self.memory.note_released();
                }
            }
            StepResult::Resized(id, resources, result) => self.resized(id, *resources, result, now),
            StepResult::SandboxStopped(id) => {
                self.memory.end(&Op::StopSandbox(id.clone()));
                self.memory.stopped_sandboxes.insert(id);
            }
            StepResult::Other(op) => self.memory.end(&op),
            StepResult::Mirrored => self.mirroring = false,
        }
    }

    fn prepared(&mut self, result: Result<MountedVolumes, crate::volumes::SetupError>, now: Timestamp) {
        self.memory.end(&Op::Prepare);
        match result {
            Ok(mounted) => {
                self.setup_failures.0 = 0;
                self.renew_volumes_at = mounted.renew_at;
                self.volumes = Arc::new(mounted);
                self.shared.view.write().volumes = self.volumes.clone();
                self.memory.note_prepared();
            }
            Err(e) => {
                self.memory.prepare_retry_at = Some(retry_at(&mut self.setup_failures.0, now));
                if !self.ending.is_cancelled() {
                    self.kubelet.event(&self.pod, None, true, e.reason(), e.to_string());
                }
            }
        }
    }

    fn refreshed(&mut self, result: Result<MountedVolumes, crate::volumes::SetupError>, now: Timestamp) {
        match result {
            Ok(mounted) => self.renew_volumes_at = mounted.renew_at,
            Err(e) => {
                if !self.ending.is_cancelled() {
                    self.kubelet.event(&self.pod, None, true, e.reason(), e.to_string());
                }
                self.renew_volumes_at = now.checked_add(REFRESH_RETRY).ok();
            }
        }
    }

    fn sandbox_created(&mut self, result: Result<(), SandboxFailure>, now: Timestamp) {
        self.memory.end(&Op::CreateSandbox);
        let Err(failure) = result else {
            self.setup_failures.1 = 0;
            return;
        };
        let reason = match failure {
            _ if self.ending.is_cancelled() => return,
            SandboxFailure::Ending => return,
            SandboxFailure::Network => "NetworkNotReady",
            SandboxFailure::Devices(_) => "FailedPrepareDynamicResources",
            SandboxFailure::Cgroup(_) => "FailedCreatePodContainer",
            SandboxFailure::Create(_) => "FailedCreatePodSandBox",
        };
        self.memory.sandbox_retry_at = Some(retry_at(&mut self.setup_failures.1, now));
        self.kubelet.event(&self.pod, None, true, reason, failure.to_string());
    }

    fn pulled(&mut self, name: &str, image: &str, result: Result<ImageFacts, PullError>, now: Timestamp) {
        self.memory.end(&Op::Pull(name.to_owned()));
        let m = self.memory.container(name);
        if m.image_name != image {
            // The spec has changed meanwhile.
            return;
        }
        match result {
            Ok(image) => {
                m.pull = BackOff::default();
                m.image = Image::Present(image);
            }
            Err(e) => {
                m.failed_volume_image = e.volume_image().map(str::to_owned);
                m.image_failed(e.fault(), e.to_string(), now);
            }
        }
    }

    fn launched(&mut self, name: &str, result: Result<(), LaunchFailure>, now: Timestamp) {
        self.memory.end(&Op::Launch(name.to_owned()));
        if let Err(f) = result {
            self.memory.container(name).launch_failed(f.fault(), f.to_string(), now);
        }
    }
}

/// Time of the next try after one more failure.
fn retry_at(failures: &mut u32, now: Timestamp) -> Timestamp {
    let wait = SETUP_RETRY.delay(*failures);
    *failures += 1;
    now.checked_add(wait).unwrap_or(Timestamp::MAX)
}
