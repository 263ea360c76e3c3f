//! The node status: addresses, capacity, conditions and images. It is updated on change and periodically.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use isopod_api::patch::replacing_list;
use isopod_api::release::Gate;
use isopod_api::release::changes::kubelet::NODE_REPORTS_USER_NAMESPACE;
use isopod_api::view::View;
use isopod_api::view::core::{
    ContainerImage, Node, NodeAddress, NodeCondition, NodeFeatures, NodeRuntimeHandler,
    NodeRuntimeHandlerFeatures, NodeStatus, NodeSystemInfo,
};
use isopod_api::{Map, Value, json};
use isopod_backoff::Backoff;
use isopod_client::Api;
use isopod_cri::v1;
use isopod_rules::node::reports_ready;
use jiff::{SignedDuration, Timestamp};
use kube::api::{Patch, PatchParams};
use tokio::sync::Notify;

use super::context::Context;
use super::{facts, register, view};

/// Most names of one image.
const IMAGE_NAMES_MAX: usize = 5;
/// How long a report waits for the list of images.
const LISTING_TIME_MAX: Duration = Duration::from_secs(5);
/// Shorter update intervals while the node is not ready. They start at the minimum after each change, since the pod
/// network is up a few milliseconds after the node gets its pod CIDR.
const UNREADY_INTERVAL_MIN: Duration = Duration::from_millis(4);
const UNREADY_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The features that the node declares (KEP-5328), sorted. The scheduler and the API server's admission keep pods and
/// resizes that need one from nodes that lack it.
fn declared_features(runtime: &str) -> Option<Vec<String>> {
    // The kubelet relays WebSocket streams to the runtime, and only the built-in one is known to speak all protocols.
    let streams = (runtime == "isopod").then_some(Gate::ExtendWebSocketsToKubelet);
    let others = [
        Gate::InPlacePodLevelResourcesVerticalScaling,
        Gate::InPlacePodVerticalScalingInitContainers,
        Gate::RestartAllContainersOnContainerExits,
    ];
    let enabled = streams.into_iter().chain(others).filter(|gate| gate.is_on());
    let names: Vec<String> = enabled.map(|gate| gate.name().to_owned()).collect();
    (Gate::NodeDeclaredFeatures.is_on() && !names.is_empty()).then_some(names)
}

/// The runtime's status.
struct Runtime {
    /// Why it is not ready, if so.
    failure: Option<String>,
    /// Why its network is not ready, as the message of the `Ready` condition.
    network_failure: Option<String>,
    /// Its handlers and features; `None` if the status call failed.
    features: Option<(Vec<NodeRuntimeHandler>, NodeFeatures)>,
}

/// Converts the runtime's status to the node's `runtimeHandlers` and `features`.
fn features(answer: &v1::StatusResponse) -> (Vec<NodeRuntimeHandler>, NodeFeatures) {
    let handlers = answer.runtime_handlers.iter().map(|handler| {
        let features = handler.features.unwrap_or_default();
        let features = NodeRuntimeHandlerFeatures::default()
            .with(NodeRuntimeHandlerFeatures::RECURSIVE_READ_ONLY_MOUNTS, features.recursive_read_only_mounts)
            .with(NodeRuntimeHandlerFeatures::USER_NAMESPACES, features.user_namespaces);
        NodeRuntimeHandler::default()
            .with(NodeRuntimeHandler::NAME, &handler.name)
            .with(NodeRuntimeHandler::FEATURES, features)
    });
    let policy = answer.features.is_some_and(|features| features.supplemental_groups_policy);
    (handlers.collect(), NodeFeatures::default().with(NodeFeatures::SUPPLEMENTAL_GROUPS_POLICY, policy))
}

async fn runtime(cx: &Context) -> Runtime {
    let answer = match cx.runtime.status(v1::StatusRequest { verbose: false }).await {
        Ok(answer) => answer,
        Err(e) => {
            let text = format!("container runtime is down: {e}");
            return Runtime { failure: Some(text.clone()), network_failure: Some(text), features: None };
        }
    };
    let features = Some(features(&answer));
    let answer = answer.status.unwrap_or_default();
    let condition = |name: &str| answer.conditions.iter().find(|c| c.r#type == name);
    let detail = |c: &v1::RuntimeCondition| format!("reason:{} message:{}", c.reason, c.message);
    let failure = match condition("RuntimeReady") {
        Some(c) if c.status => None,
        Some(c) => Some(format!("container runtime not ready: RuntimeReady=false {}", detail(c))),
        None => Some("container runtime status check may not have completed yet".to_owned()),
    };
    let network_failure = match condition("NetworkReady") {
        Some(c) if !c.status => {
            Some(format!("container runtime network not ready: NetworkReady=false {}", detail(c)))
        }
        _ => None,
    };
    Runtime { failure, network_failure, features }
}

/// Computes the node status. Unchanged conditions keep their transition times from `old`.
pub(crate) async fn status(cx: &Context, old: &Node) -> NodeStatus {
    let config = &cx.config;
    let before = old.status();
    let runtime = runtime(cx).await;
    cx.conditions.network_ready.send_if_modified(|ready| {
        std::mem::replace(ready, runtime.network_failure.is_none()) != runtime.network_failure.is_none()
    });
    let (mut capacity, mut allocatable) = facts::resources(config);
    cx.devices.registry.count(&mut capacity, &mut allocatable, cx.clock.now());
    // Extended resources that an operator added are fully allocatable.
    for (name, amount) in before.capacity().iter().filter(|(name, _)| name.contains('/')) {
        if !capacity.contains_key(name) {
            capacity.insert(name, amount);
            allocatable.insert(name, amount);
        }
    }
    let address = |kind: &str, text: String| {
        NodeAddress::default().with(NodeAddress::TYPE, kind).with(NodeAddress::ADDRESS, text)
    };
    let internal = config.node_ips.iter().map(|ip| address("InternalIP", ip.to_string()));
    let external = config.external_ips.iter().map(|ip| address("ExternalIP", ip.to_string()));
    let addresses: Vec<NodeAddress> =
        internal.chain(external).chain([address("Hostname", config.node_name.clone())]).collect();
    let mut status = before.clone();
    // The cloud controller manager owns them.
    if !config.external_cloud_provider || before.addresses().is_empty() {
        status.set(NodeStatus::ADDRESSES, addresses);
    }
    if let Some((handlers, features)) = runtime.features.clone() {
        status.set_or_omit(NodeStatus::RUNTIME_HANDLERS, handlers).set(NodeStatus::FEATURES, features);
    }
    status.set(NodeStatus::CONDITIONS, conditions(cx, &runtime, before, cx.clock.now()));
    if let Some(images) = images(cx).await {
        status.set_or_omit(NodeStatus::IMAGES, images);
    }
    let mut info = facts::node_info(config, &cx.runtime_version);
    // `status_patch` writes this field, so it must not count as a change.
    info.copy_from(NodeSystemInfo::RUNNING_IN_USER_NAMESPACE, before.node_info());
    status
        .with(NodeStatus::ALLOCATABLE, allocatable)
        .with(NodeStatus::CAPACITY, capacity)
        .with(NodeStatus::DAEMON_ENDPOINTS, facts::endpoints(config.port))
        .with(NodeStatus::DECLARED_FEATURES, declared_features(&cx.runtime_version.0))
        .with(NodeStatus::NODE_INFO, info)
        .with_or_omit(NodeStatus::VOLUMES_IN_USE, cx.csi.registry.in_use())
}

fn conditions(cx: &Context, runtime: &Runtime, before: &NodeStatus, now: Timestamp) -> Vec<NodeCondition> {
    let p = *cx.conditions.pressure.read();
    let ready = match (&runtime.failure, &runtime.network_failure) {
        _ if cx.conditions.stops.load(Relaxed) => {
            (false, "KubeletNotReady", "node is shutting down".to_owned())
        }
        (Some(text), _) | (None, Some(text)) => (false, "KubeletNotReady", text.clone()),
        (None, None) => match (cx.conditions.view.staleness(), &*cx.conditions.disk_fault.lock()) {
            (Some(text), _) => (false, view::REASON, text),
            (None, Some(fault)) => (fault.is_ready(), isopod_rules::node::DISK_FAULT_REASON, fault.message()),
            (None, None) => (true, "KubeletReady", "kubelet is posting ready status".to_owned()),
        },
    };
    let stall = cx.conditions.disk_fault.lock().clone().filter(|fault| !p.disk && fault.keeps_pods_away());
    let rows: [(&str, (bool, &str, String)); 4] = [
        (
            "MemoryPressure",
            pressure(
                p.memory,
                ["KubeletHasInsufficientMemory", "KubeletHasSufficientMemory"],
                "memory available",
            ),
        ),
        (
            "DiskPressure",
            match stall {
                Some(fault) => (true, isopod_rules::node::DISK_FAULT_REASON, fault.message()),
                None => {
                    pressure(p.disk, ["KubeletHasDiskPressure", "KubeletHasNoDiskPressure"], "disk pressure")
                }
            },
        ),
        (
            "PIDPressure",
            pressure(p.pids, ["KubeletHasInsufficientPID", "KubeletHasSufficientPID"], "PID available"),
        ),
        ("Ready", ready),
    ];
    let old = before.conditions();
    let mut out: Vec<NodeCondition> = rows
        .into_iter()
        .map(|(type_, (on, reason, message))| {
            let status = if on { "True" } else { "False" };
            let unchanged = old.iter().find(|c| c.type_() == type_ && c.status() == status);
            let mut condition = NodeCondition::default()
                .with(NodeCondition::TYPE, type_)
                .with(NodeCondition::STATUS, status)
                .with(NodeCondition::REASON, reason)
                .with(NodeCondition::MESSAGE, message)
                .with(NodeCondition::LAST_HEARTBEAT_TIME, now)
                .with(
                    NodeCondition::LAST_TRANSITION_TIME,
                    unchanged.map(NodeCondition::last_transition_time),
                );
            condition.set_default(NodeCondition::LAST_TRANSITION_TIME, now);
            condition
        })
        .collect();
    // Keep conditions that other components set, such as a network plugin.
    out.extend(old.iter().filter(|c| !OWNED.contains(&c.type_())).cloned());
    out
}

const OWNED: [&str; 4] = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];

fn pressure(on: bool, reasons: [&'static str; 2], what: &str) -> (bool, &'static str, String) {
    let disk = what == "disk pressure";
    let text = match (on, disk) {
        (true, true) => "kubelet has disk pressure".to_owned(),
        (false, true) => "kubelet has no disk pressure".to_owned(),
        (true, false) => format!("kubelet has insufficient {what}"),
        (false, false) => format!("kubelet has sufficient {what}"),
    };
    (on, reasons[usize::from(!on)], text)
}

/// The largest images; `None` if the disk keeps them from being listed, which must not hold up the report of that.
async fn images(cx: &Context) -> Option<Vec<ContainerImage>> {
    if cx.conditions.disk_fault.lock().is_some() {
        return None;
    }
    let service = cx.images.service.clone();
    let listing = tokio::spawn(async move { service.list_images(v1::ListImagesRequest::default()).await });
    let listed = tokio::time::timeout(LISTING_TIME_MAX, listing).await.ok()?.ok()?;
    let mut list = listed.map(|a| a.images).unwrap_or_default();
    list.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
    let largest = list.into_iter().take(cx.config.node_status_max_images).map(|i| {
        let names: Vec<String> =
            i.repo_digests.into_iter().chain(i.repo_tags).take(IMAGE_NAMES_MAX).collect();
        ContainerImage::default()
            .with_or_omit(ContainerImage::NAMES, names)
            .with_or_omit(ContainerImage::SIZE_BYTES, i64::try_from(i.size).ok())
    });
    Some(largest.collect())
}

/// Reports the node status until shutdown. `changed` triggers an early update.
pub(crate) async fn run(cx: Arc<Context>, changed: Arc<Notify>) {
    let api: Api<Node> = Api::all(cx.client.clone());
    let mut written_at: Option<Timestamp> = None;
    let mut cordoned = false;
    let mut unready = Backoff::new(UNREADY_INTERVAL_MIN, UNREADY_INTERVAL_MAX);
    loop {
        let node = cx.node();
        let new = status(&cx, &node).await;
        let now = cx.clock.now();
        let report = SignedDuration::try_from(cx.config.node_status_report).unwrap_or(SignedDuration::MAX);
        let due = written_at.is_none_or(|at| now.duration_since(at) >= report);
        let ready = reports_ready(&new);
        let name = &cx.config.node_name;
        let unschedulable = node.spec().unschedulable();
        if std::mem::replace(&mut cordoned, unschedulable) != unschedulable {
            let reason = if unschedulable { "NodeNotSchedulable" } else { "NodeSchedulable" };
            cx.events.node(false, reason, format!("Node {name} status is now: {reason}"));
        }
        register::restore_platform_labels(&api, &node).await;
        if due || differs(node.status(), &new) {
            match write(&api, &cx, &node, &new).await {
                Ok(written) => {
                    written_at = Some(now);
                    // Keep an update that the informer delivered meanwhile: it may be newer, and the informer
                    // converges.
                    cx.node.send_if_modified(|known| {
                        let same = Arc::ptr_eq(known, &node);
                        if same {
                            *known = Arc::new(written);
                        }
                        same
                    });
                    for (warning, reason, text) in events(name, node.status(), &new) {
                        cx.events.node(warning, reason, text);
                    }
                }
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    register::register(&cx).await;
                    let text = "The Node was deleted while its kubelet was running, and has been registered again. To \
                                remove a node, stop it first.";
                    cx.events.node(true, "NodeRegisteredAgain", text.to_owned());
                    written_at = None;
                }
                Err(error) => {
                    tracing::debug!(error = &error as &dyn std::error::Error, "failed to update node status");
                }
            }
        }
        let wait =
            if ready && written_at.is_some() { cx.config.node_status_update } else { unready.next_delay() };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = changed.notified() => unready.reset(),
            () = cx.csi.registry.changed.notified() => {}
        }
    }
}

/// The events for a change of the status: whether each is a warning, its reason and its message.
fn events(name: &str, old: &NodeStatus, new: &NodeStatus) -> Vec<(bool, &'static str, String)> {
    let mut out = Vec::new();
    let [old_boot, boot] = [old, new].map(|status| status.node_info().boot_id());
    if !old_boot.is_empty() && old_boot != boot {
        out.push((true, "Rebooted", format!("Node {name} has been rebooted, boot id: {boot}")));
    }
    for (type_, on, off) in [
        ("MemoryPressure", "NodeHasInsufficientMemory", "NodeHasSufficientMemory"),
        ("DiskPressure", "NodeHasDiskPressure", "NodeHasNoDiskPressure"),
        ("PIDPressure", "NodeHasInsufficientPID", "NodeHasSufficientPID"),
        ("Ready", "NodeReady", "NodeNotReady"),
    ] {
        let [before, after] =
            [old, new].map(|s| s.conditions().iter().find(|c| c.type_() == type_).map(NodeCondition::status));
        if before != after {
            let reason = if after == Some("True") { on } else { off };
            out.push((false, reason, format!("Node {name} status is now: {reason}")));
        }
    }
    out
}

/// Whether anything but heartbeats changed. Free space of the disk is no part of the status.
fn differs(old: &NodeStatus, new: &NodeStatus) -> bool {
    let plain = |s: &NodeStatus| {
        let mut s = s.clone();
        for c in s.conditions_mut() {
            c.remove(NodeCondition::LAST_HEARTBEAT_TIME);
        }
        s
    };
    plain(old) != plain(new)
}

async fn write(api: &Api<Node>, cx: &Context, old: &Node, new: &NodeStatus) -> Result<Node, kube::Error> {
    let is_in_user_namespace = cx.config.is_on_host() && isopod_host::userns::current().is_some();
    let patch = status_patch(old.status(), new, is_in_user_namespace);
    api.patch_status(&cx.config.node_name, &PatchParams::default(), &Patch::Strategic(patch)).await
}

fn status_patch(old: &NodeStatus, new: &NodeStatus, is_in_user_namespace: bool) -> Value {
    let mut patch = json!({"status": difference(old, new)});
    // The typed Node lacks the field, so its stored value is unknown and every patch has it.
    if NODE_REPORTS_USER_NAMESPACE.is_on() && Gate::KubeletInUserNamespace.is_on() {
        let info = Node::of_mut(&mut patch).status_mut().node_info_mut();
        info.set(NodeSystemInfo::RUNNING_IN_USER_NAMESPACE, is_in_user_namespace);
    }
    patch
}

/// A strategic merge patch of the status with added, changed and removed fields. A Node created by someone else may
/// have no status.
fn difference(old: &NodeStatus, new: &NodeStatus) -> Map {
    let (before, after) = (old.json().without_nulls(), new.json().without_nulls());
    let Value::Object(after) = after else { return Map::new() };
    changes(before.as_object().unwrap_or(&Map::new()), after)
}

/// Maps merge by key, so removed keys need an explicit `null`, for example a resource that an operator removed.
fn changes(before: &Map, after: Map) -> Map {
    let gone = before.keys().filter(|key| !after.contains_key(key));
    let mut out: Map = gone.map(|key| (key.clone(), Value::Null)).collect();
    for (key, value) in after {
        let value = match (before.get(&key), value) {
            (Some(known), value) if *known == value => continue,
            (Some(Value::Object(known)), Value::Object(value)) => Value::Object(changes(known, value)),
            // Addresses merge by type, which breaks with two of one type.
            (Some(_), value) if key == "addresses" => replacing_list(&value),
            (_, value) => value,
        };
        out.insert(key, value);
    }
    out
}

#[cfg(test)]
mod tests {

    use isopod_api::view::core::NodePhase;
    use isopod_api::view::{QuantityString, StringMap};

    use super::*;

    #[test]
    fn status_patch_is_complete_for_a_node_without_a_status() {
        let new = NodeStatus::default().with(NodeStatus::PHASE, NodePhase::Running);
        let all = json!({"phase": "Running"});
        assert_eq!(Value::Object(difference(Node::default().status(), &new)), all);
        assert_eq!(Value::Object(difference(&NodeStatus::default(), &new)), all);
        assert!(difference(&new, &new).is_empty());
    }

    #[test]
    fn status_patch_deletes_a_removed_resource() {
        let status = |names: &[&str]| {
            let amounts: StringMap<QuantityString> = names.iter().map(|name| (name, "2")).collect();
            NodeStatus::default().with(NodeStatus::ALLOCATABLE, amounts)
        };
        assert_eq!(
            Value::Object(difference(&status(&["cpu", "example.com/foo"]), &status(&["cpu", "pods"]))),
            json!({"allocatable": {"example.com/foo": null, "pods": "2"}})
        );
    }

    #[test]
    fn reboots_and_changes_of_conditions_are_events() {
        let status = |boot_id: &str, disk: &str| {
            let conditions =
                json!([{"type": "DiskPressure", "status": disk}, {"type": "Ready", "status": "True"}]);
            NodeStatus::from_json(json!({"conditions": conditions, "nodeInfo": {"bootID": boot_id}}))
        };
        let reasons = |new: NodeStatus| {
            events("n", &status("1", "False"), &new)
                .into_iter()
                .map(|(_, reason, _)| reason)
                .collect::<Vec<_>>()
        };
        assert!(reasons(status("1", "False")).is_empty());
        assert_eq!(reasons(status("2", "True")), ["Rebooted", "NodeHasDiskPressure"]);
    }

    #[test]
    fn declared_features_are_sorted_and_depend_on_the_runtime() {
        let [own, other] = ["isopod", "containerd"].map(|runtime| declared_features(runtime).unwrap());
        assert!(own.is_sorted());
        assert_eq!(other, own[1..]);
    }

    #[test]
    fn node_status_has_only_the_fields_of_the_release() {
        use isopod_api::release::{Release, Selection};
        isopod_testkit::own_process!();
        for (release, features, has_user_namespace) in
            [(Release::V1_35, None, false), (Release::V1_36, Some(4), false), (Release::V1_37, Some(4), true)]
        {
            Selection::of(release).apply();
            assert_eq!(declared_features("isopod").map(|names| names.len()), features, "{release}");
            let patch = status_patch(Node::default().status(), &NodeStatus::default(), false);
            assert_eq!(
                patch.pointer("/status/nodeInfo/runningInUserNamespace").is_some(),
                has_user_namespace
            );
        }
        Selection::of(Release::V1_35).with_gate(Gate::NodeDeclaredFeatures, true).apply();
        assert_eq!(declared_features("isopod"), None, "the API server drops an empty list");
    }
}
