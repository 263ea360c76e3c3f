//! Allocates device plugin devices to containers and adds them to the container configuration.
//!
//! Unlike upstream, after a reboot a pod waits for its device plugin instead of failing, since the plugin is itself a
//! pod that starts at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, Pod};
use isopod_cri::v1;
use isopod_kubelet_core::numa::hints::{Hints, Mask};
use isopod_kubelet_core::resources;
use isopod_kubelet_core::spec::{self, Role};
use isopod_plugin_api::device_plugin::{
    ALLOCATE, AllocateRequest, AllocateResponse, ContainerAllocateResponse,
    ContainerPreferredAllocationRequest, DeviceIds, Empty, GET_PREFERRED_ALLOCATION, PRE_START_CONTAINER,
    PreferredAllocationRequest, PreferredAllocationResponse,
};
use isopod_rules::devices::is_claimed;
use prost::Message;

use super::Context;
use super::plugins::Resource;
use super::{Devices, Error, records};
use crate::node::placement::{Rejection, ReusableResources};

/// The timeout of `Allocate`.
const ALLOCATION: Duration = Duration::from_secs(60);
/// The timeout of `PreStartContainer` (`KubeletPreStartContainerRPCTimeoutInSecs`).
const PRE_START: Duration = Duration::from_secs(30);

/// The extended resources, with counts, that a container requests from device plugins. Those backed by a ResourceClaim
/// are excluded.
pub(super) fn requested_devices<'a>(
    pod: &'a Pod,
    container: &'a Container,
) -> impl Iterator<Item = (&'a str, usize)> {
    container.resources().limits().iter().filter_map(|(name, quantity)| {
        let count = usize::try_from(resources::amount(name, quantity)).ok().filter(|count| *count > 0)?;
        let of_plugins = name.contains('/') && !is_claimed(pod, container.name(), name);
        of_plugins.then_some((name, count))
    })
}

/// Chooses devices in this order: required, preferred by the plugin, NUMA-aligned, any.
fn choose(
    must: &BTreeSet<String>,
    free: &BTreeSet<String>,
    preferred: &[String],
    near: &BTreeSet<String>,
    count: usize,
) -> Vec<String> {
    let preferred = preferred.iter().filter(|id| free.contains(*id));
    let mut out: Vec<String> = Vec::new();
    for id in must.iter().chain(preferred).chain(near).chain(free) {
        if out.len() == count {
            break;
        }
        if !out.contains(id) {
            out.push(id.clone());
        }
    }
    out
}

/// The container that gets devices, and its NUMA affinity.
struct AllocationTarget<'a> {
    uid: &'a str,
    container: &'a str,
    near: Option<Mask>,
}

impl Devices {
    /// Allocates devices, CPUs and memory to the containers of a pod that have none yet.
    pub(super) async fn allocate(&self, cx: &Context, pod: &Pod) -> Result<(), Rejection> {
        let uid = pod.uid();
        let placement = &cx.placement;
        let _one_at_a_time =
            if placement.nodes().is_some() { Some(placement.turn.lock().await) } else { None };
        // A pod's own release comes only after its volumes are unmounted, and its replacement may be here by then.
        for other in placement.pods().iter().filter(|other| *other != uid && cx.pods.has_ended(other)) {
            placement.release(other);
        }
        let all = resources::total(pod, |c| {
            requested_devices(pod, c)
                .map(|(name, count)| (name.to_owned(), i64::try_from(count).unwrap_or(i64::MAX)))
                .collect()
        });
        let all = all.iter().map(|(name, count)| (name.as_str(), usize::try_from(*count).unwrap_or(0)));
        let decided = placement.decide(pod, self.hints(cx, uid, None, all, &BTreeMap::new()))?;
        // Later containers may reuse the devices of init containers.
        let mut reusable: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut before = ReusableResources::default();
        for (role, container) in spec::all(pod) {
            let hints =
                self.hints(cx, uid, Some(container.name()), requested_devices(pod, container), &reusable);
            let near = placement.place(pod, (role, container), hints, &mut before, decided)?;
            let receiver = AllocationTarget { uid, container: container.name(), near };
            for (name, count) in requested_devices(pod, container) {
                let reusable = reusable.entry(name.to_owned()).or_default();
                let Some(got) = self
                    .allocate_resource(cx, &receiver, name, count, reusable)
                    .await
                    .map_err(Rejection::unexpected)?
                else {
                    continue;
                };
                if role == Role::Init {
                    reusable.extend(got);
                } else {
                    reusable.retain(|id| !got.contains(id));
                }
            }
        }
        Ok(())
    }

    fn granted(&self, uid: &str, container: &str, name: &str) -> Option<records::Grant> {
        self.held.lock().pods.get(uid)?.get(container)?.get(name).cloned()
    }

    /// Whether a container asks for devices of a plugin and has none.
    pub(super) fn lacks_grant(&self, pod: &Pod, container: &Container) -> bool {
        let uid = pod.uid();
        requested_devices(pod, container).any(|(name, _)| {
            let has_plugin = self.resources.lock().contains_key(name);
            has_plugin && self.granted(uid, container.name(), name).is_none()
        })
    }

    /// Checks that a pod's checkpointed devices can still be used. After a reboot they may be missing or not set up.
    pub(super) fn check_restored(&self, uid: &str) -> Result<(), Error> {
        let containers = self.held.lock().pods.get(uid).cloned().unwrap_or_default();
        let resources = self.resources.lock();
        for (name, grant) in containers.into_values().flatten().filter(|(_, grant)| !grant.is_new) {
            let listed = resources.get(&name).filter(|r| r.socket.is_some() && !r.devices.is_empty());
            let Some(resource) = listed else { return Err(Error::PluginNotConnected(name)) };
            if !grant.devices.iter().all(|id| resource.devices.get(id).is_some_and(|device| device.healthy)) {
                return Err(Error::NoLongerHealthy(name));
            }
        }
        Ok(())
    }

    /// Allocates devices of one resource to a container and returns their IDs; none if no plugin offers the resource.
    async fn allocate_resource(
        &self,
        cx: &Context,
        receiver: &AllocationTarget<'_>,
        name: &str,
        count: usize,
        reusable: &BTreeSet<String>,
    ) -> Result<Option<Vec<String>>, Error> {
        let AllocationTarget { uid, container, near } = *receiver;
        let Some(giving) = self.resources.lock().get(name).map(|resource| resource.giving.clone()) else {
            return Ok(None);
        };
        let _one_at_a_time = giving.lock().await;
        if let Some(grant) = self.granted(uid, container, name) {
            return Ok(Some(grant.devices));
        }
        let resource = self.resources.lock().get(name).cloned().unwrap_or_default();
        let free = self.free_devices(cx, uid, name, &resource);
        let available = free.union(reusable).count();
        let Some(socket) = resource.socket.as_ref().filter(|_| available >= count) else {
            return Err(Error::Unavailable { resource: name.to_owned(), requested: count, available });
        };
        let must: BTreeSet<String> = reusable.iter().take(count).cloned().collect();
        let near: BTreeSet<String> =
            free.iter().filter(|id| resource.is_on_numa_nodes(id, near)).cloned().collect();
        // Offer the plugin only the NUMA-aligned devices, if there are enough.
        let offered = if must.union(&near).count() >= count { &near } else { &free };
        let mut preferred = Vec::new();
        if resource.options.get_preferred_allocation_available && available > count && must.len() < count {
            let request = ContainerPreferredAllocationRequest {
                available_device_ids: offered.union(reusable).cloned().collect(),
                must_include_device_ids: must.iter().cloned().collect(),
                allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
            };
            let request = PreferredAllocationRequest { container_requests: vec![request] };
            let answer =
                socket.call::<_, PreferredAllocationResponse>(GET_PREFERRED_ALLOCATION, &request, ALLOCATION);
            let answer = answer.await?;
            preferred = answer.container_responses.into_iter().next().unwrap_or_default().ids;
        }
        let devices = choose(&must, &free, &preferred, &near, count);
        let request = AllocateRequest { container_requests: vec![DeviceIds { ids: devices.clone() }] };
        let answer = socket.call::<_, AllocateResponse>(ALLOCATE, &request, ALLOCATION).await;
        let answer = answer?.container_responses.into_iter().next();
        let answer = answer.ok_or_else(|| Error::EmptyAllocation { resource: name.to_owned() })?;
        let grant = records::Grant { devices: devices.clone(), answer: answer.encode_to_vec(), is_new: true };
        let mut held = self.held.lock();
        held.pods
            .entry(uid.to_owned())
            .or_default()
            .entry(container.to_owned())
            .or_default()
            .insert(name.to_owned(), grant);
        records::save(&self.dir, records::HELD, &*held)?;
        Ok(Some(devices))
    }

    /// Topology hints by resource, for a container or a whole pod. `reusable` are the devices of the pod's init
    /// containers.
    fn hints<'a>(
        &self,
        cx: &Context,
        uid: &str,
        container: Option<&str>,
        asked: impl Iterator<Item = (&'a str, usize)>,
        reusable: &BTreeMap<String, BTreeSet<String>>,
    ) -> Vec<Hints> {
        let Some(machine) = cx.placement.nodes() else { return Vec::new() };
        let mut out = Vec::new();
        for (name, count) in asked {
            let Some(resource) = self.resources.lock().get(name).cloned() else { continue };
            let has: BTreeSet<String> = {
                let held = self.held.lock();
                let containers = held.pods.get(uid).into_iter().flatten();
                let ours = containers.filter(|(other, _)| container.is_none_or(|name| name == *other));
                ours.filter_map(|(_, grants)| grants.get(name))
                    .flat_map(|grant| grant.devices.iter().cloned())
                    .collect()
            };
            let none = BTreeSet::new();
            let again = reusable.get(name).filter(|_| has.is_empty()).unwrap_or(&none);
            let free = if has.is_empty() { self.free_devices(cx, uid, name, &resource) } else { has };
            out.push(resource.hints(machine, count, &free, again));
        }
        out
    }

    /// Healthy devices that are not allocated.
    fn free_devices(&self, cx: &Context, uid: &str, name: &str, resource: &Resource) -> BTreeSet<String> {
        let is_over = |other: &str| other != uid && cx.pods.has_ended(other);
        let held = self.held.lock();
        let others = held.pods.iter().filter(|(other, _)| !is_over(other));
        let taken: BTreeSet<&String> = others
            .flat_map(|(_, containers)| containers.values().filter_map(|grants| grants.get(name)))
            .flat_map(|grant| &grant.devices)
            .collect();
        let healthy = resource.devices.iter().filter(|(id, device)| device.healthy && !taken.contains(id));
        healthy.map(|(id, _)| id.clone()).collect()
    }

    /// Frees a pod's device plugin allocations.
    pub(super) fn free(&self, uid: &str) {
        let mut held = self.held.lock();
        if held.pods.remove(uid).is_some()
            && let Err(error) = records::save(&self.dir, records::HELD, &*held)
        {
            // A stale checkpoint is harmless: a later run finds that the pod is gone.
            tracing::warn!(uid, %error, "failed to write device plugin checkpoint after freeing devices");
        }
    }

    /// Applies the plugins' `Allocate` responses to a container's configuration.
    pub(super) async fn add_allocated(
        &self,
        pod: &Pod,
        container: &str,
        config: &mut v1::ContainerConfig,
    ) -> Result<(), Error> {
        let uid = pod.uid();
        let grants = self.held.lock().pods.get(uid).and_then(|containers| containers.get(container)).cloned();
        for (name, grant) in grants.unwrap_or_default() {
            let resource = self.resources.lock().get(&name).cloned().unwrap_or_default();
            if resource.options.pre_start_required {
                let socket = resource.socket.ok_or_else(|| Error::PluginNotConnected(name.clone()))?;
                let request = DeviceIds { ids: grant.devices.clone() };
                let started = socket.call::<_, Empty>(PRE_START_CONTAINER, &request, PRE_START).await;
                started.map_err(Error::PreStart)?;
            }
            let answer = ContainerAllocateResponse::decode(grant.answer.as_slice());
            let answer = answer.map_err(|source| Error::DecodeAllocation { resource: name, source })?;
            add(answer, config);
        }
        Ok(())
    }
}

/// The container's own settings take precedence over the plugin's.
fn add(answer: ContainerAllocateResponse, config: &mut v1::ContainerConfig) {
    let mut envs: Vec<(String, String)> = answer.envs.into_iter().collect();
    envs.sort();
    for (key, value) in envs {
        if !config.envs.iter().any(|known| known.key == key) {
            config.envs.push(v1::KeyValue { key, value: value.into_bytes() });
        }
    }
    config.mounts.extend(answer.mounts.into_iter().map(|mount| v1::Mount {
        container_path: mount.container_path,
        host_path: mount.host_path,
        readonly: mount.read_only,
        ..v1::Mount::default()
    }));
    config.devices.extend(answer.devices.into_iter().map(|device| v1::Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    }));
    for (name, value) in answer.annotations {
        config.annotations.entry(name).or_insert(value);
    }
    add_cdi(config, answer.cdi_devices.into_iter().map(|device| device.name));
}

/// Adds CDI device names, without duplicates.
pub(super) fn add_cdi(config: &mut v1::ContainerConfig, names: impl Iterator<Item = String>) {
    for name in names {
        if !config.cdi_devices.iter().any(|known| known.name == name) {
            config.cdi_devices.push(v1::CdiDevice { name });
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn allocation_honours_plugin_preferences_only_for_free_devices() {
        let set = |ids: &[&str]| ids.iter().map(ToString::to_string).collect::<BTreeSet<String>>();
        let list = |ids: &[&str]| ids.iter().map(ToString::to_string).collect::<Vec<String>>();
        let free = set(&["a", "b", "c", "d"]);
        let none = set(&[]);
        assert_eq!(choose(&none, &free, &[], &none, 2), ["a", "b"]);
        assert_eq!(choose(&none, &free, &list(&["d", "x", "c"]), &none, 2), ["d", "c"]);
        assert_eq!(choose(&set(&["z"]), &free, &list(&["d", "c"]), &none, 2), ["z", "d"]);
        assert_eq!(choose(&set(&["a"]), &free, &list(&["a"]), &none, 2), ["a", "b"]);
        assert_eq!(choose(&none, &free, &[], &set(&["d"]), 2), ["d", "a"]);
    }

    #[tokio::test]
    async fn checkpointed_devices_need_their_plugin() {
        let dir = tempfile::tempdir().unwrap();
        let devices = Devices::open(dir.path());
        let pod = isopod_api::json!({"metadata": {"uid": "u"},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"x/y": "1"}}}]}});
        let pod = Pod::from_json(pod);
        let container = &spec::main(&pod)[0];
        assert!(!devices.lacks_grant(&pod, container), "no plugin offers the resource");
        let mut resource = Resource::default();
        resource.options.pre_start_required = true;
        devices.resources.lock().insert("x/y".into(), resource.clone());
        assert!(devices.lacks_grant(&pod, container));

        let grant = records::Grant { devices: vec!["a".into()], ..records::Grant::default() };
        let grants = [("x/y".to_owned(), grant)].into();
        devices.held.lock().pods.insert("u".into(), [("c".to_owned(), grants)].into());
        assert!(!devices.lacks_grant(&pod, container));
        assert!(matches!(devices.check_restored("u"), Err(Error::PluginNotConnected(_))));
        let started = devices.add_allocated(&pod, "c", &mut v1::ContainerConfig::default()).await;
        assert!(matches!(started, Err(Error::PluginNotConnected(_))), "PreStartContainer is required");
        resource.socket = Some(isopod_plugin_api::Socket::new(dir.path()));
        for healthy in [false, true] {
            resource.devices.entry("a".into()).or_default().healthy = healthy;
            devices.resources.lock().insert("x/y".into(), resource.clone());
            assert_eq!(devices.check_restored("u").is_ok(), healthy);
        }
    }
}
