//! Applies [memory QoS](isopod_kubelet_core::memory_qos) to the cgroups of pods and their parents, and computes it for
//! containers. A change of the settings reaches a running pod only when it is resized.

use std::io;
use std::sync::Arc;

use isopod_api::release::Gate;
use isopod_api::view::core::{Container, Node, Pod};
use isopod_host::cgroups::files::{has_controller, number};
use isopod_kubelet_core::memory_qos::{MemoryQos, Setting};
use isopod_kubelet_core::{cgroup, resources};
use nix::unistd::{SysconfVar, sysconf};

use super::files::put;
use super::systemd::UnitChange;
use super::{BURSTABLE, Cgroups, Layout};
use crate::bus::{Property, Variant};

impl Cgroups {
    /// Takes the configured settings, if they can have an effect on this node.
    pub(crate) fn use_memory_qos(&mut self, configured: MemoryQos) {
        if Gate::MemoryQoS.is_on() && self.has_unified_memory() {
            self.memory_qos = configured.effective();
        } else if configured != MemoryQos::default() {
            tracing::warn!(
                "memoryThrottlingFactor and memoryReservationPolicy have no effect: they need the feature gate \
                 MemoryQoS and the memory controller of cgroup v2"
            );
        }
    }

    fn has_unified_memory(&self) -> bool {
        matches!(&self.layout, Layout::V2(root) if has_controller(root, "memory"))
    }

    /// The cgroup files that the runtime sets for a container.
    pub(crate) fn container_memory(&self, pod: &Pod, c: &Container, node: &Node) -> Vec<(String, String)> {
        if self.memory_qos == MemoryQos::default() {
            return Vec::new();
        }
        let allocatable = resources::amount("memory", node.status().allocatable().entry("memory"));
        let settings = self.memory_qos.of_container(pod, c, allocatable, page_bytes());
        settings.into_iter().map(Setting::file).map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub(super) fn set_pod_memory(&self, pod: &Pod) -> io::Result<()> {
        if self.memory_qos == MemoryQos::default() {
            return Ok(());
        }
        self.set_memory(&self.name(pod), &self.memory_qos.of_pod(pod, page_bytes()))
    }

    /// Gives the parent cgroups of pods the protection that these pods need.
    pub(super) fn protect_classes(&self, pods: &[Arc<Pod>]) {
        let settings = self.memory_qos.of_classes(pods.iter().map(|pod| &**pod));
        for (name, settings) in [cgroup::ROOT, BURSTABLE].into_iter().zip(settings) {
            if let Err(error) = self.set_memory(&self.path(name), &settings) {
                tracing::warn!(cgroup = name, %error, "failed to set the memory protection of cgroup");
            }
        }
    }

    /// Ends the protection that an earlier configuration has left. That of pods depends on their common parent's.
    pub(super) fn clear_protection(&self) {
        if !Gate::MemoryQoS.is_on() || self.memory_qos.is_tiered {
            return;
        }
        let path = self.path(cgroup::ROOT);
        let is_set =
            |file: &str| self.memory(&path).and_then(|dir| number(&dir, file)).is_some_and(|n| n > 0);
        if (is_set("memory.min") || is_set("memory.low"))
            && let Err(error) = self.set_memory(&path, &[Setting::Min(0), Setting::Low(0)])
        {
            tracing::warn!(cgroup = path, %error, "failed to clear the memory protection of cgroup");
        }
    }

    pub(super) fn set_memory(&self, path: &str, settings: &[Setting]) -> io::Result<()> {
        if settings.is_empty() {
            return Ok(());
        }
        let Some(dir) = self.memory(path) else { return Ok(()) };
        for (file, value) in settings.iter().map(|setting| setting.file()) {
            put(&dir, file, &value)?;
        }
        self.queue(path, UnitChange::Set(settings.iter().copied().map(property).collect()));
        Ok(())
    }
}

/// The property that makes systemd keep a setting.
fn property(setting: Setting) -> Property {
    let (name, bytes) = match setting {
        Setting::Min(bytes) => ("MemoryMin", bytes.unsigned_abs()),
        Setting::Low(bytes) => ("MemoryLow", bytes.unsigned_abs()),
        Setting::High(bytes) => ("MemoryHigh", bytes.map_or(u64::MAX, i64::unsigned_abs)),
    };
    (name, Variant::Number(bytes))
}

fn page_bytes() -> i64 {
    sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use isopod_api::release::{Release, Selection};

    use super::*;

    #[tokio::test]
    async fn memory_qos_writes_cgroup_files_only_if_it_is_enabled_and_configured() {
        isopod_testkit::own_process!();
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpu memory\n").unwrap();
        let text = "{metadata: {uid: u}, spec: {containers: [{name: c, resources: {requests: {memory: 1Mi}, \
                    limits: {memory: 3Mi}}}]}}";
        let pod: Arc<Pod> = Arc::new(isopod_api::yaml::from_slice(text.as_bytes()).unwrap());
        let both = MemoryQos { throttling_factor: Some(0.5), is_tiered: true };
        let read =
            |file: &str| fs::read_to_string(root.path().join("kubepods").join(file)).unwrap_or_default();
        for (release, configured, of_container, of_all, of_pod) in [
            (Release::V1_36, both, "", "", ""),
            (Release::V1_37, MemoryQos::default(), "", "", ""),
            (Release::V1_37, both, "memory.low=1048576 memory.high=2097152", "1048576", "1048576"),
            (Release::V1_37, MemoryQos::default(), "", "0", "1048576"),
        ] {
            Selection::of(release).apply();
            let mut cgroups = Cgroups::new(Layout::V2(root.path().to_owned()), "");
            cgroups.use_memory_qos(configured);
            cgroups.set_up().await.unwrap();
            cgroups.create(&pod, false).await.unwrap();
            cgroups.weigh(std::slice::from_ref(&pod));
            let container = &isopod_kubelet_core::spec::main(&pod)[0];
            let files = cgroups.container_memory(&pod, container, &Node::default()).into_iter();
            assert_eq!(
                files.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" "),
                of_container
            );
            assert_eq!(
                [read("memory.min"), read("burstable/podu/memory.low")],
                [of_all, of_pod],
                "{release}"
            );
        }
    }
}
